//! The catalog's Raft state machine.
//!
//! The machine can start ahead of the group, because it is initialized from the stored view at a position within the
//! log. It therefore skips entries at or below its position, and ignores older checkpoints.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use fanfare_log::{Frame, Log, Position};
use fanfare_raft::{Anchor, ApplyMode, MachineError, RecoveryError, StateMachine};
use tokio::sync::watch;

use crate::{
    ChangeError, EncryptionKeys, View,
    command::CommandError,
    encryption::DecryptionError,
    state::{DocumentError, Reply, State},
};

/// The entry kind of catalog commands.
pub(crate) const COMMAND: u8 = 1;
/// The kinds of Raft's internal entries.
const GROUP_KINDS: [u8; 2] = [0, 255];
/// The size of each log read during recovery.
const RECOVERY_BYTES: u64 = 1 << 20;
/// The number of replies retained for forwarded changes. Each reply is fetched right after its command is applied.
const REPLIES_MAX: usize = 1024;

pub(crate) struct Machine {
    pub(crate) state: State,
    pub(crate) keys: EncryptionKeys,
    views: watch::Sender<Arc<View>>,
    applied: watch::Sender<Applied>,
    applications: Arc<AtomicU64>,
    /// Recent replies by log index, oldest first.
    replies: VecDeque<(u64, Reply)>,
}

/// A state and the position of the last applied entry of any kind.
#[derive(Clone, Debug, Default)]
pub(crate) struct Applied {
    pub(crate) state: State,
    pub(crate) position: Position,
}

/// A read-only handle to a machine that is owned by a group.
pub(crate) struct MachineWatch {
    /// The latest view.
    pub(crate) views: watch::Receiver<Arc<View>>,
    pub(crate) applied: watch::Receiver<Applied>,
    /// The number of commands applied since startup, excluding those already in the initial state.
    pub(crate) applications: Arc<AtomicU64>,
}

impl Machine {
    pub(crate) fn starting_at(first: Applied, keys: EncryptionKeys) -> (Self, MachineWatch) {
        let state = first.state.clone();
        let (views, watched_views) = watch::channel(state.view.clone());
        let (applied, watched_applied) = watch::channel(first);
        let applications = Arc::new(AtomicU64::new(0));
        let watch = MachineWatch {
            views: watched_views,
            applied: watched_applied,
            applications: applications.clone(),
        };
        (Self { state, keys, views, applied, applications, replies: VecDeque::new() }, watch)
    }

    /// Returns the reply to the command at `index`, if it was applied recently.
    pub(crate) fn reply_to(&self, index: u64) -> Option<Reply> {
        let found = self.replies.binary_search_by_key(&index, |(index, _)| *index).ok()?;
        Some(self.replies[found].1.clone())
    }

    fn apply_frame(&mut self, frame: &Frame) -> Result<Reply, MachineError> {
        let position = frame.header.position;
        if position.index <= self.state.applied_index() {
            // No caller is waiting for an entry from before this startup.
            return Ok(Err(ChangeError::Unknown));
        }
        if frame.header.kind != COMMAND {
            return Err(machine_error(CommandError::UnknownKind { kind: frame.header.kind }));
        }
        let stored = frame.payload.slice(0..frame.payload.len());
        let command = self.keys.decrypt(&stored).map_err(|error| undecrypted("the command", &error))?;
        let reply = self.state.apply(position, &command).map_err(machine_error)?;
        self.applications.fetch_add(1, Ordering::Relaxed);
        if self.replies.len() == REPLIES_MAX {
            self.replies.pop_front();
        }
        self.replies.push_back((position.index, reply.clone()));
        Ok(reply)
    }
}

impl StateMachine for Machine {
    type Reply = Reply;

    /// # Errors
    /// Fails if this binary cannot decode the entry. Skipping it would make this replica diverge from those that can.
    fn apply(&mut self, frame: &Frame, _mode: ApplyMode) -> Result<Reply, MachineError> {
        self.apply_frame(frame)
    }

    fn publish(&self, position: Position) {
        self.views.send_if_modified(|shown| {
            let newer = shown.revision < self.state.view.revision;
            if newer {
                *shown = self.state.view.clone();
            }
            newer
        });
        self.applied.send_if_modified(|shown| {
            let newer = shown.position.index < position.index;
            if newer {
                *shown = Applied { state: self.state.clone(), position };
            }
            newer
        });
    }

    fn checkpoint(&self) -> Vec<u8> {
        self.keys.encrypt(self.state.encode())
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), MachineError> {
        let bytes = self.keys.decrypt(bytes).map_err(|error| undecrypted("the catalog's state", &error))?;
        if self.state.contains(&bytes) {
            return Ok(());
        }
        let restored = State::decode(&bytes).map_err(|error| {
            let detail = error.to_string();
            match error {
                DocumentError::Newer => MachineError::Newer { detail },
                DocumentError::Malformed => MachineError::Invalid { detail },
            }
        })?;
        if restored.applied_index() > self.state.applied_index() {
            self.state = restored;
        }
        Ok(())
    }

    fn anchor(&self) -> Option<Anchor> {
        None
    }

    /// Replays entries that the group applied after the checkpoint. These are normally only Raft's internal entries,
    /// but can include commands if an older binary stopped at a newer command.
    fn recover(&mut self, log: &Log, upto: Position) -> Result<(), RecoveryError> {
        let purged = log.bounds().purged.map_or(0, |purged| purged.index);
        let mut next = self.state.applied_index().max(purged) + 1;
        while next <= upto.index {
            let frames = log.read(next, upto.index + 1, RECOVERY_BYTES)?;
            let Some(last) = frames.last() else { break };
            next = last.header.position.index + 1;
            for frame in frames.iter().filter(|frame| !GROUP_KINDS.contains(&frame.header.kind)) {
                let index = frame.header.position.index;
                // No caller is waiting for replies during recovery.
                let applied = self.apply_frame(frame).map(drop);
                applied.map_err(|source| RecoveryError::Entry { index, source })?;
            }
        }
        Ok(())
    }
}

fn undecrypted(what: &str, error: &DecryptionError) -> MachineError {
    let detail = format!("{what} {error}");
    match error {
        DecryptionError::UnknownKey { .. } => MachineError::KeyMissing { detail },
        DecryptionError::Damaged => MachineError::Invalid { detail },
    }
}

fn machine_error(error: CommandError) -> MachineError {
    let detail = format!("the command {error}");
    match error {
        CommandError::Newer { .. } | CommandError::UnknownKind { .. } => MachineError::Newer { detail },
        CommandError::Malformed(_) => MachineError::Invalid { detail },
    }
}

#[cfg(test)]
mod tests;
