//! The calls of producers: which wait for their answer, and how the others have ended.

use fanfare_ingest::{Committed, Refusal};
use fanfare_partition::AppendError;
use fanfare_raft::Timing;
use parking_lot::Mutex;
use tokio::time::{Duration, Instant};

use crate::{invariants::refusals::is_certain, producer::PRODUCERS};

#[derive(Clone, Copy, Default)]
pub(crate) struct CallCounts {
    /// By producer.
    pub(crate) under_way: [u32; PRODUCERS as usize],
    pub(crate) begun: u64,
    /// Calls that told of each event whether it is stored.
    pub(crate) certain: u64,
    pub(crate) refused_for_full_disk: u64,
    /// The begin of the newest call whose acknowledgement took longer than a heartbeat.
    pub(crate) late_ack: Option<Instant>,
}

/// A call that waits for its answer. Its outcome is unknown if it is dropped without one.
pub(crate) struct Call<'a> {
    counts: &'a Mutex<CallCounts>,
    producer: usize,
    began: Instant,
}

impl<'a> Call<'a> {
    pub(crate) fn begin(counts: &'a Mutex<CallCounts>, producer: usize) -> Self {
        let mut locked = counts.lock();
        locked.under_way[producer] += 1;
        locked.begun += 1;
        Self { counts, producer, began: Instant::now() }
    }

    /// Gives the time that the call has waited.
    pub(crate) fn answer(self, outcomes: &[Result<Committed, Refusal>]) -> Duration {
        let (mut counts, waited) = (self.counts.lock(), self.began.elapsed());
        let refusals = || outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
        counts.certain += u64::from(refusals().all(is_certain));
        let is_full = |refusal: &Refusal| matches!(refusal, Refusal::Append(AppendError::DiskFull { .. }));
        counts.refused_for_full_disk += u64::from(refusals().any(is_full));
        let is_late = waited > Duration::from_millis(Timing::default().heartbeat_ms);
        if is_late && outcomes.iter().any(Result::is_ok) {
            counts.late_ack = counts.late_ack.max(Some(self.began));
        }
        waited
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.counts.lock().under_way[self.producer] -= 1;
    }
}
