//! The search for damage that nobody reads.

use std::time::Duration;

use fanfare_log::{Log, ReadError};
use tokio::time::sleep;

use super::Reader;
use crate::machine::first_index;

/// Payload read at once.
const READ_BYTES: u64 = 1 << 20;

impl Reader {
    /// See [`Partition::scrub`](crate::Partition::scrub).
    pub(crate) async fn scrub(&self, bytes_per_second: u32) {
        let log = self.group.log();
        let mut next = first_index(&log.bounds());
        // The newest segment is read soon after it was written, by followers and deliveries.
        let end = sealed_end(log);
        while next < end && log.damage().is_none() {
            let reading = log.clone();
            let read = move || reading.read(next, end, READ_BYTES);
            let frames = match self.parts.environment.run_blocking(read).await {
                Ok(frames) => frames,
                // Retention was faster.
                Err(ReadError::Purged { purged, .. }) => {
                    next = purged + 1;
                    continue;
                }
                Err(error) => {
                    tracing::error!(
                        partition = %self.parts.id, %error,
                        "found damage in the log; a replica that has whole peers is made again from them"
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

/// Index after the last frame that will not be truncated or extended any more, but for rare cases.
fn sealed_end(log: &Log) -> u64 {
    let sealed = log.segments().into_iter().rev().find(|segment| segment.sealed);
    sealed.map_or(0, |segment| segment.last.index + 1)
}
