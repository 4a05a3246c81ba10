//! Background scrubbing, which detects corruption in data that is rarely read.

use std::time::Duration;

use fanfare_log::{Log, ReadError};
use tokio::time::sleep;

use super::Reader;
use crate::machine::first_index;

/// Payload bytes per read.
const READ_BYTES: u64 = 1 << 20;

impl Reader {
    /// See [`Partition::scrub`](crate::Partition::scrub).
    pub(crate) async fn scrub(&self, bytes_per_second: u32) {
        let log = self.group.log();
        let mut next = first_index(&log.bounds());
        // Skip the active segment, which followers and delivery read soon after it is written.
        let end = sealed_end(log);
        while next < end && log.damage().is_none() {
            let reading = log.clone();
            let read = move || reading.read(next, end, READ_BYTES);
            let frames = match self.parts.environment.run_blocking(read).await {
                Ok(frames) => frames,
                // These entries were purged during the scrub.
                Err(ReadError::Purged { purged, .. }) => {
                    next = purged + 1;
                    continue;
                }
                Err(error) => {
                    tracing::error!(
                        partition = %self.parts.id, %error,
                        "found damage in the log; the replica will be rebuilt if its peers are intact"
                    );
                    return;
                }
            };
            let Some(last) = frames.last() else { return };
            next = last.header.position.index + 1;
            let bytes: u32 = frames.iter().map(|frame| frame.header.payload_bytes).sum();
            sleep(Duration::from_secs(1).mul_f64(f64::from(bytes) / f64::from(bytes_per_second))).await;
        }
    }
}

/// Returns the index after the last sealed segment. Frames below it are only rarely truncated.
fn sealed_end(log: &Log) -> u64 {
    let sealed = log.segments().into_iter().rev().find(|segment| segment.sealed);
    sealed.map_or(0, |segment| segment.last.index + 1)
}
