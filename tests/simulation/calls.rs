//! Tracks in-flight publish calls and the outcomes of completed ones.

use fanfare_ingest::{Committed, Rejection};
use fanfare_partition::AppendError;
use fanfare_raft::Timing;
use parking_lot::Mutex;
use tokio::time::{Duration, Instant};

use crate::{invariants::rejections::is_definite, producer::PRODUCERS};

#[derive(Clone, Copy, Default)]
pub(crate) struct CallCounts {
    /// The number of in-flight calls per producer.
    pub(crate) in_flight: [u32; PRODUCERS as usize],
    pub(crate) begun: u64,
    /// The number of calls that reported a definite outcome for every event.
    pub(crate) certain: u64,
    pub(crate) rejected_for_full_disk: u64,
    /// The start time of the most recent call whose acknowledgement took longer than a heartbeat interval.
    pub(crate) late_ack: Option<Instant>,
}

/// An in-flight call. If it is dropped without a response, its outcome counts as unknown.
pub(crate) struct Call<'a> {
    counts: &'a Mutex<CallCounts>,
    producer: usize,
    began: Instant,
}

impl<'a> Call<'a> {
    pub(crate) fn begin(counts: &'a Mutex<CallCounts>, producer: usize) -> Self {
        let mut locked = counts.lock();
        locked.in_flight[producer] += 1;
        locked.begun += 1;
        Self { counts, producer, began: Instant::now() }
    }

    /// Records the response and returns the call's latency.
    pub(crate) fn complete(self, outcomes: &[Result<Committed, Rejection>]) -> Duration {
        let (mut counts, waited) = (self.counts.lock(), self.began.elapsed());
        let rejections = || outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
        counts.certain += u64::from(rejections().all(is_definite));
        let is_full =
            |rejection: &Rejection| matches!(rejection, Rejection::Append(AppendError::DiskFull { .. }));
        counts.rejected_for_full_disk += u64::from(rejections().any(is_full));
        let is_late = waited > Duration::from_millis(Timing::default().heartbeat_ms);
        if is_late && outcomes.iter().any(Result::is_ok) {
            counts.late_ack = counts.late_ack.max(Some(self.began));
        }
        waited
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.counts.lock().in_flight[self.producer] -= 1;
    }
}
