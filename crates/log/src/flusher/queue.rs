//! The flusher's request queue, which is bounded in bytes. Each log's requests stay in order, but a vote overtakes the
//! requests of other logs.

use std::{
    collections::VecDeque,
    sync::{Arc, OnceLock},
    time::Duration,
};

use fanfare_environment::WorkerHandle;
use fanfare_metrics::Histogram;
use parking_lot::Mutex;

use crate::{
    error::Fatal,
    frame::{Frame, Position},
    log::state::LogShared,
    segment::active::LogEnd,
};

/// The maximum number of bytes written per round, unless a single request is larger. A vote waits for at most one round
/// of other logs' writes, which takes 80 ms at 100 MB/s.
const ROUND_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// The disk is considered stalled when a request has waited this long.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// A callback that runs on the flusher when a request is durable or has failed permanently. Each log's callbacks run in
/// submission order. Must not block.
pub type OnDurable = Box<dyn FnOnce(Result<(), Fatal>) + Send>;

/// A callback that runs when the queue has capacity. May run on any thread and must not block.
pub type OnCapacity = Box<dyn FnOnce() + Send>;

/// A callback that runs when a log's files are no longer in use. May run on any thread and must not block. It is
/// dropped without being called if the store closes first.
pub type OnReleased = Box<dyn FnOnce() + Send>;

pub(crate) enum Work {
    /// Registers a newly opened log and its end. `None` after the flusher has taken the value.
    Open(Option<LogEnd>),
    Append(Vec<Frame>),
    Vote(Vec<u8>),
    /// Keeps the frames up to and including this index. `None` removes all frames.
    Truncate(Option<u64>),
    Purge {
        position: Position,
        start_offset: u64,
    },
    /// Discards all frames and continues after this position.
    Restart {
        position: Position,
        start_offset: u64,
    },
    /// Fails the store, because the caller could not read data that the request needed.
    Fail(Fatal),
    /// The final request for a log. `None` after the flusher has taken the callback.
    Release(Option<OnReleased>),
}

pub(crate) struct Request {
    pub(crate) log: Arc<LogShared>,
    pub(crate) work: Work,
    pub(crate) on_durable: OnDurable,
    /// The monotonic time at which the request was submitted.
    submitted_at: Duration,
    /// The size of the request on disk.
    bytes: u64,
}

impl Request {
    pub(crate) fn new(
        log: Arc<LogShared>,
        work: Work,
        on_durable: OnDurable,
        submitted_at: Duration,
    ) -> Self {
        let bytes = match &work {
            Work::Append(frames) => frames.iter().map(|frame| frame.header.disk_bytes()).sum(),
            _ => 0,
        };
        Self { log, work, on_durable, submitted_at, bytes }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    /// Flush, then record a clean shutdown.
    Clean,
    /// Flush only, because the last handle to the store was dropped.
    Dropped,
}

/// The requests of one round.
pub(crate) struct Batch {
    pub(crate) requests: Vec<Request>,
    pub(crate) bytes: u64,
}

/// What the flusher does after a round.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AfterRound {
    TakeMore,
    Wait,
    Stop(Stop),
}

#[derive(Default)]
struct Waiting {
    requests: VecDeque<Request>,
    /// The IDs of the logs that have a vote in `requests`.
    voting: Vec<u32>,
    /// Bytes that are queued or being written.
    unfinished_bytes: u64,
    /// The submission time of the oldest request that is being written.
    writing_since: Option<Duration>,
    is_stall_reported: bool,
    stop: Option<Stop>,
    waiting_for_capacity: Vec<OnCapacity>,
}

impl Waiting {
    fn oldest_submission(&self) -> Option<Duration> {
        let queued = self.requests.front().map(|request| request.submitted_at);
        match (self.writing_since, queued) {
            (Some(writing), Some(queued)) => Some(writing.min(queued)),
            (writing, queued) => writing.or(queued),
        }
    }

    /// Returns how long the oldest request has waited as of `now`. Logs a warning once per stall.
    fn oldest_wait(&mut self, now: Duration) -> Duration {
        let waited = self.oldest_submission().map_or(Duration::ZERO, |since| now.saturating_sub(since));
        if waited > STALLED_AFTER && !self.is_stall_reported {
            self.is_stall_reported = true;
            let waited_ms = waited.as_millis();
            tracing::warn!(
                waited_ms,
                unfinished_bytes = self.unfinished_bytes,
                "disk is stalled, delaying appends and votes"
            );
        }
        waited
    }
}

pub(crate) struct RequestQueue {
    bytes_max: u64,
    waiting: Mutex<Waiting>,
    flusher: OnceLock<WorkerHandle>,
    /// The durations of the syncs that appends waited for.
    pub(crate) syncs: Histogram,
}

impl RequestQueue {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { bytes_max, waiting: Mutex::default(), flusher: OnceLock::new(), syncs: Histogram::default() }
    }

    pub(crate) fn start(&self, flusher: WorkerHandle) {
        assert!(self.flusher.set(flusher).is_ok(), "the flusher was started twice");
    }

    pub(crate) fn flusher(&self) -> Option<&WorkerHandle> {
        self.flusher.get()
    }

    /// Calls the callback as soon as the bytes queued or being written are below the limit, or the store is closed.
    pub(crate) fn on_capacity(&self, callback: OnCapacity) {
        let mut waiting = self.waiting.lock();
        if waiting.unfinished_bytes >= self.bytes_max && waiting.stop.is_none() {
            waiting.waiting_for_capacity.push(callback);
            return;
        }
        drop(waiting);
        callback();
    }

    /// Queues a request, or returns it as the error if the store is closed.
    #[expect(clippy::result_large_err, reason = "a rejected request is returned to the caller")]
    pub(crate) fn push(&self, request: Request) -> Result<(), Request> {
        let mut waiting = self.waiting.lock();
        if waiting.stop.is_some() {
            return Err(request);
        }
        waiting.unfinished_bytes += request.bytes;
        if matches!(request.work, Work::Vote(_)) && !waiting.voting.contains(&request.log.id) {
            waiting.voting.push(request.log.id);
        }
        let now = request.submitted_at;
        waiting.requests.push_back(request);
        // Check for a stall here, because the flusher cannot report one while it is blocked on the disk.
        waiting.oldest_wait(now);
        // The flusher keeps running until the queue is empty, so only the first request needs to wake it.
        let is_first = waiting.requests.len() == 1;
        drop(waiting);
        if is_first {
            self.notify();
        }
        Ok(())
    }

    pub(crate) fn stop(&self, stop: Stop) {
        let mut waiting = self.waiting.lock();
        waiting.stop.get_or_insert(stop);
        let ready = std::mem::take(&mut waiting.waiting_for_capacity);
        drop(waiting);
        self.notify();
        ready.into_iter().for_each(|callback| callback());
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.waiting.lock().stop.is_some()
    }

    /// Returns how long the oldest request that is not yet durable has waited as of `now`.
    pub(crate) fn oldest_wait(&self, now: Duration) -> Duration {
        self.waiting.lock().oldest_wait(now)
    }

    /// Takes the requests for the next round, if any. The caller must call `finish` afterwards.
    pub(crate) fn take(&self) -> Batch {
        let mut waiting = self.waiting.lock();
        let requests =
            if waiting.voting.is_empty() { take_oldest(&mut waiting) } else { take_voting(&mut waiting) };
        // These requests leave the queue but are not durable yet, so keep tracking their age to detect stalls.
        waiting.writing_since = requests.iter().map(|request| request.submitted_at).min();
        drop(waiting);
        let bytes = requests.iter().map(|request| request.bytes).sum();
        Batch { requests, bytes }
    }

    /// Releases the capacity that the finished requests occupied.
    pub(crate) fn finish(&self, bytes: u64, now: Duration) -> AfterRound {
        let mut waiting = self.waiting.lock();
        assert!(bytes <= waiting.unfinished_bytes, "invariant violation: more bytes finished than queued");
        waiting.unfinished_bytes -= bytes;
        waiting.writing_since = None;
        if waiting.is_stall_reported && waiting.oldest_wait(now) <= STALLED_AFTER {
            waiting.is_stall_reported = false;
            tracing::info!("disk is no longer stalled");
        }
        let after = match waiting.stop {
            _ if !waiting.requests.is_empty() => AfterRound::TakeMore,
            Some(stop) => AfterRound::Stop(stop),
            None => AfterRound::Wait,
        };
        if waiting.waiting_for_capacity.is_empty() || waiting.unfinished_bytes >= self.bytes_max {
            return after;
        }
        let ready = std::mem::take(&mut waiting.waiting_for_capacity);
        // Release the lock first, because a callback may append immediately.
        drop(waiting);
        ready.into_iter().for_each(|callback| callback());
        after
    }

    fn notify(&self) {
        if let Some(flusher) = self.flusher.get() {
            flusher.notify();
        }
    }
}

/// Takes the oldest requests, up to `ROUND_BYTES_MAX`.
fn take_oldest(waiting: &mut Waiting) -> Vec<Request> {
    let mut bytes = 0;
    let fits = |request: &Request| {
        bytes += request.bytes;
        bytes <= ROUND_BYTES_MAX
    };
    let count = waiting.requests.iter().map(fits).take_while(|fits| *fits).count();
    // A request larger than a round gets a round of its own.
    let count = count.max(1).min(waiting.requests.len());
    waiting.requests.drain(..count).collect()
}

/// Takes the requests of each log that has a pending vote, in order, up to and including that log's last vote.
///
/// A vote never overtakes an earlier append to the same log, because Raft tracks a group's I/O as one sequence and
/// treats an out-of-order callback as a bug.
fn take_voting(waiting: &mut Waiting) -> Vec<Request> {
    let voting = std::mem::take(&mut waiting.voting);
    let (mut taken, mut left) = (Vec::new(), VecDeque::with_capacity(waiting.requests.len()));
    let mut votes: Vec<usize> = voting
        .iter()
        .map(|log| waiting.requests.iter().filter(|request| is_vote_of(request, *log)).count())
        .collect();
    for request in waiting.requests.drain(..) {
        let votes_left = voting.iter().position(|log| *log == request.log.id).map(|at| &mut votes[at]);
        match votes_left.filter(|votes_left| **votes_left > 0) {
            Some(votes_left) => {
                *votes_left -= usize::from(matches!(request.work, Work::Vote(_)));
                taken.push(request);
            }
            None => left.push_back(request),
        }
    }
    waiting.requests = left;
    taken
}

fn is_vote_of(request: &Request, log: u32) -> bool {
    request.log.id == log && matches!(request.work, Work::Vote(_))
}
