//! The [`StateMachine`] trait and its type-erased form.
//!
//! Using a trait object means that openraft is compiled once instead of once per state machine type. The cost is one
//! boxed reply per local proposal.

use std::any::Any;

use fanfare_log::{Frame, Log, Payload, Position};
use parking_lot::{RwLock, RwLockWriteGuard};

use crate::failure::{MachineError, RecoveryError};

/// An entry to append to the group's log.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// Must be in `1..=254`. Kinds 0 and 255 are reserved by this crate.
    pub kind: u8,
    /// The number of offsets that the entry occupies.
    pub count: u32,
    pub time_ms: u64,
    pub payload: Payload,
}

/// Which parts of the state an entry may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyMode {
    /// All state.
    Live,
    /// Only state derived from the retained log. The entry is at or below the state index of a snapshot or checkpoint,
    /// so the accumulated state already includes its effect.
    Replay,
}

/// A log position that a snapshot is anchored at, and the offset that follows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Anchor {
    pub position: Position,
    pub next_offset: u64,
}

/// A deterministic state machine over committed entries. It must not use clocks, I/O or randomness.
pub trait StateMachine: Send + Sync + 'static {
    type Reply: Send + Sync + 'static;
    /// Applies an entry. Called in log order for every entry with a kind in `1..=254`.
    ///
    /// # Errors
    /// An error fails the group at this entry. The state machine may still be read, but is never asked to apply,
    /// publish or checkpoint again.
    fn apply(&mut self, frame: &Frame, mode: ApplyMode) -> Result<Self::Reply, MachineError>;
    /// Publishes positions to watchers. Called outside the write lock after each batch of applied entries (including
    /// blank ones) and after a snapshot is installed.
    ///
    /// The batch's proposers receive their replies first. A proposer can therefore read its entry from the state
    /// machine before it has been published.
    fn publish(&self, applied: Position);
    /// Encodes all accumulated state in a versioned, self-contained format.
    fn checkpoint(&self) -> Vec<u8>;
    /// Replaces all state, including derived state, with the contents of a checkpoint.
    ///
    /// # Errors
    /// If the checkpoint cannot be decoded. The group then fails, or does not open.
    fn restore(&mut self, bytes: &[u8]) -> Result<(), MachineError>;
    /// Returns the position up to which the log may be purged, or `None` to use ordinary snapshots at the applied
    /// position. Index 0 means that nothing has been trimmed yet. A state machine must always return `Some` or always
    /// `None`.
    fn anchor(&self) -> Option<Anchor>;
    /// Rebuilds derived state from the retained log, up to and including `upto`. Called at startup after `restore`. May
    /// block.
    ///
    /// # Errors
    /// If the log cannot be read or contains an unusable entry. The group then does not open.
    fn recover(&mut self, log: &Log, upto: Position) -> Result<(), RecoveryError>;
}

/// A type-erased reply, which the proposer downcasts.
pub(crate) type AnyReply = Box<dyn Any + Send + Sync>;

/// One entry in a batch (a *run*) to apply.
pub(crate) struct Step {
    pub(crate) frame: Frame,
    pub(crate) mode: ApplyMode,
    pub(crate) wants_reply: bool,
    pub(crate) reply: Option<AnyReply>,
}

/// An entry that the state machine failed to apply.
pub(crate) struct FailedEntry {
    /// Its index in the run. All earlier steps were applied.
    pub(crate) step: usize,
    pub(crate) error: MachineError,
}

/// A type-erased [`StateMachine`].
pub(crate) trait Machine: Send + Sync + 'static {
    /// Applies a run under one write lock, stopping at the first failure, then calls `settle` with the applied steps.
    /// If all succeeded, publishes the last position. Both happen after the write lock is downgraded.
    fn apply_run(&self, run: &mut [Step], settle: &mut dyn FnMut(&mut [Step])) -> Result<(), FailedEntry>;
    /// Returns a consistent pair of encoded state and anchor.
    fn capture(&self) -> (Vec<u8>, Option<Anchor>);
    fn restore(&self, bytes: &[u8]) -> Result<(), MachineError>;
    fn recover(&self, log: &Log, upto: Position) -> Result<(), RecoveryError>;
    fn publish(&self, applied: Position);
}

impl<S: StateMachine> Machine for RwLock<S> {
    fn apply_run(&self, run: &mut [Step], settle: &mut dyn FnMut(&mut [Step])) -> Result<(), FailedEntry> {
        let mut machine = self.write();
        let rejected = run.iter_mut().enumerate().find_map(|(at, step)| {
            let error = step.apply_to(&mut *machine).err()?;
            Some(FailedEntry { step: at, error })
        });
        let applied = rejected.as_ref().map_or(run.len(), |rejected| rejected.step);
        let machine = RwLockWriteGuard::downgrade(machine);
        settle(&mut run[..applied]);
        // A failed entry may have been partially applied, so the state must not be published or saved.
        if let Some(rejected) = rejected {
            return Err(rejected);
        }
        if let Some(last) = run.last() {
            machine.publish(last.frame.header.position);
        }
        Ok(())
    }

    fn capture(&self) -> (Vec<u8>, Option<Anchor>) {
        let machine = self.read();
        (machine.checkpoint(), machine.anchor())
    }

    fn restore(&self, bytes: &[u8]) -> Result<(), MachineError> {
        self.write().restore(bytes)
    }

    fn recover(&self, log: &Log, upto: Position) -> Result<(), RecoveryError> {
        self.write().recover(log, upto)
    }

    fn publish(&self, applied: Position) {
        self.read().publish(applied);
    }
}

impl Step {
    fn apply_to(&mut self, machine: &mut impl StateMachine) -> Result<(), MachineError> {
        if !is_application(self.frame.header.kind) {
            return Ok(());
        }
        let reply = machine.apply(&self.frame, self.mode)?;
        if self.wants_reply {
            self.reply = Some(Box::new(reply));
        }
        Ok(())
    }
}

pub(crate) const KIND_BLANK: u8 = 0;
pub(crate) const KIND_MEMBERSHIP: u8 = 255;

pub(crate) fn is_application(kind: u8) -> bool {
    kind != KIND_BLANK && kind != KIND_MEMBERSHIP
}
