//! The inputs and outputs of the subscription state machine.

use fanfare_model::{KeyHash, Offset, Timestamp};
use fanfare_partition::Reason;
use fanfare_sinks::{Capabilities, Outcome};

use super::buffered_event::{AttemptItem, BufferedEvent, DeadLetterRequest, EventSummary, SchemaCheck};
use crate::{
    RetryPolicy,
    backoff::Timing,
    circuit_breaker::{CircuitBreaker, StartedAttempt},
};

/// An input to the state machine.
#[derive(Debug)]
pub(crate) enum SubscriptionEvent {
    /// The fan-out matched an event and handed it over. See [`super::state::SubscriptionState::takes`].
    Matched(BufferedEvent),
    /// The fan-out matched an event but had no memory for it. The subscription reads it from the log later.
    MatchedWithoutMemory {
        offset: Offset,
        summary: EventSummary,
    },
    /// The fan-out matched an event that the lagging subscription reads from the log itself.
    MatchedBehind(Offset),
    /// The sink has capacity for one attempt.
    PermitGranted(Capabilities),
    /// An attempt ended, with one outcome for each event, in order.
    AttemptFinished {
        attempt: StartedAttempt,
        results: Vec<AttemptResult>,
        atomic: bool,
    },
    /// [`ReadAction::Backlog`] is done: matching events up to `end`.
    BacklogRead {
        events: Vec<BufferedEvent>,
        end: Offset,
    },
    /// [`ReadAction::Reload`] is done.
    EventsReloaded(Vec<ReloadedEvent>),
    /// [`ReadAction::ScanKeys`] is done.
    KeysScanned(Vec<ScannedKey>),
    /// [`Action::CheckSchemas`] is done.
    SchemasChecked(Vec<CheckedEvent>),
    /// A read failed, and its result is discarded.
    ReadFailed(ReadAction),
    /// A read stopped early because it ran out of memory.
    MemoryDenied,
    /// Memory is available for the next read.
    MemoryFreed,
    /// The dead letter is committed.
    DeadLetterWritten(DeadLetterRequest),
    /// The dead letter could not be written. A retry may succeed.
    DeadLetterFailed {
        request: DeadLetterRequest,
        why: DeadLetterFailure,
    },
    PauseChanged {
        paused: bool,
    },
    /// The sink was replaced or reconfigured.
    SinkChanged,
    /// The current sink receives only events below this offset. `None` means no limit.
    SinkEnds(Option<Offset>),
    /// Events below this offset are past retention. Unsettled ones must be dead-lettered.
    ExpireBelow(Offset),
    /// The append time of the oldest unsettled event, which an earlier leader matched, was read.
    OldestRead {
        offset: Offset,
        append_time: Timestamp,
    },
    /// The subscription was deleted or replaced by a new epoch, so no new work starts.
    Detached,
    /// The last proposed progress was applied.
    Advanced,
    /// Time has passed, or an earlier input may have unblocked work.
    Tick,
}

impl SubscriptionEvent {
    /// Returns true if the input changes the replicated state.
    pub(super) fn is_progress(&self) -> bool {
        match self {
            Self::Matched(_)
            | Self::MatchedWithoutMemory { .. }
            | Self::MatchedBehind(_)
            | Self::AttemptFinished { .. }
            | Self::BacklogRead { .. }
            | Self::EventsReloaded(_)
            | Self::KeysScanned(_)
            | Self::ReadFailed(_)
            | Self::DeadLetterWritten(_)
            | Self::DeadLetterFailed { .. } => true,
            Self::PermitGranted(_)
            | Self::SchemasChecked(_)
            | Self::MemoryDenied
            | Self::MemoryFreed
            | Self::PauseChanged { .. }
            | Self::SinkChanged
            | Self::SinkEnds(_)
            | Self::ExpireBelow(_)
            | Self::OldestRead { .. }
            | Self::Detached
            | Self::Advanced
            | Self::Tick => false,
        }
    }
}

/// An event of an attempt and its outcome.
#[derive(Debug)]
pub(crate) struct AttemptResult {
    pub(crate) item: AttemptItem,
    pub(crate) outcome: Outcome,
}

/// The reason a dead letter write failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeadLetterFailure {
    /// The account or the whole stream has reached its dead letter quota.
    OverQuota,
    DiskFull,
    /// There is no leader, the node is overloaded, or the outcome is unknown.
    Unavailable,
}

impl DeadLetterFailure {
    /// Returns the reason with which to expire an event that is past retention, or `None` to keep holding it.
    pub(super) fn reason_to_expire(self) -> Option<Reason> {
        match self {
            Self::OverQuota => Some(Reason::DeadLetterBudget),
            Self::DiskFull => Some(Reason::Retention),
            Self::Unavailable => None,
        }
    }
}

/// An unsettled event of the window whose bytes are not in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UnloadedEvent {
    pub(crate) offset: Offset,
    /// None until the event is read for the first time after a restart.
    pub(crate) summary: Option<EventSummary>,
}

/// The result of reloading a window event.
#[derive(Debug)]
pub(crate) struct ReloadedEvent {
    pub(crate) offset: Offset,
    pub(crate) found: Reloaded,
}

#[derive(Debug)]
pub(crate) enum Reloaded {
    Loaded(BufferedEvent),
    /// There was no memory for the event. No later event is loaded either.
    Left(EventSummary),
    /// The event is missing from the log or no longer matches.
    Unmatched,
}

impl Reloaded {
    pub(crate) fn loaded_mut(&mut self) -> Option<&mut BufferedEvent> {
        match self {
            Self::Loaded(event) => Some(event),
            Self::Left(_) | Self::Unmatched => None,
        }
    }
}

/// The scan result for one key.
#[derive(Debug)]
pub(crate) struct ScannedKey {
    pub(crate) key: KeyHash,
    /// The key's next events below `scanned_to`. Empty, with the position unchanged, if the scan did not reach the key.
    pub(crate) events: Vec<BufferedEvent>,
    pub(crate) scanned_to: Offset,
    /// The log could not be read at `scanned_to`.
    pub(crate) failed: bool,
}

#[derive(Debug)]
pub(crate) struct CheckedEvent {
    pub(crate) offset: Offset,
    pub(crate) schema: SchemaCheck,
}

/// External values that the state machine's decisions depend on.
pub(crate) struct Inputs<'a> {
    /// The current time on the monotonic clock.
    pub(crate) now_ms: u64,
    /// Exclusive end of the events that the fan-out has read or is handing over.
    pub(crate) fan_out_offset: Offset,
    pub(crate) random: u64,
    /// Circuit breaker of the sink, shared with its other subscriptions.
    pub(crate) breaker: &'a mut CircuitBreaker,
    /// The sink's retry policy, or the node's if there is no sink.
    pub(crate) retry: &'a RetryPolicy,
}

impl<'a> Inputs<'a> {
    pub(super) fn timing(&self) -> Timing<'a> {
        Timing { now_ms: self.now_ms, policy: self.retry, random: self.random }
    }
}

/// Work for the subscription's worker. Each action completes with a [`SubscriptionEvent`].
#[derive(Debug)]
pub(crate) enum Action {
    /// Send the events to the sink.
    StartAttempt {
        items: Vec<AttemptItem>,
        attempt: StartedAttempt,
    },
    Read(ReadAction),
    /// Check the events against the pinned schema versions.
    CheckSchemas(Vec<BufferedEvent>),
    WriteDeadLetter(DeadLetterRequest),
}

/// A read of the partition's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReadAction {
    /// Read matching events within `from..end`.
    Backlog { from: Offset, end: Offset },
    /// Reload these events in offset order, as far as memory allows. Missing summaries are always filled in.
    Reload(Vec<UnloadedEvent>),
    /// Read the next matching events of these keys below `end`, about `bytes_max` in total. The keys ascend by offset,
    /// possibly wrapping around from the newest to the oldest.
    ScanKeys { keys: Vec<KeyScan>, end: Offset, bytes_max: usize },
}

/// A key to scan for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyScan {
    pub(crate) key: KeyHash,
    pub(crate) from: Offset,
    /// Whether to read only the event at `from`, because later ones cannot be sent until it is delivered.
    pub(crate) first_only: bool,
}

/// Output of the state machine; the caller reuses the buffer.
#[derive(Debug, Default)]
pub(crate) struct Actions {
    pub(crate) work: Vec<Action>,
    /// Whether the worker must run and send [`SubscriptionEvent::Tick`].
    pub(crate) run_worker: bool,
    /// Whether there is progress to replicate.
    pub(crate) progressed: bool,
    /// Whether the next read is waiting for memory. Set by a tick.
    pub(crate) awaits_memory: bool,
    /// The time of the next tick, unless an input arrives first. Set by a tick.
    pub(crate) wake_at_ms: Option<u64>,
}
