//! Restores a replica's state at startup: from its checkpoint if that is consistent with the log, and otherwise by
//! replaying the log.
//!
//! If the state were ahead of the log, openraft would treat the gap as a hole and purge the whole log. A checkpoint
//! beyond the last entry is therefore discarded. The exception is an installed snapshot, for which the log is purged
//! here so that it starts after the snapshot.

use std::{io, sync::Arc};

use fanfare_environment::{Bug, Environment, planted};
use fanfare_log::{Log, Position};

use crate::{
    engine::entry::position_of,
    error::OpenError,
    failure::{GroupFailure, MachineError, RecoveryError},
    id::GroupId,
    machine::Machine,
    storage::{
        apply::Progress,
        checkpoint::{Checkpoint, Checkpoints, StoredCheckpoint},
        log_storage::durable,
    },
};

pub(crate) struct Recovery<'a> {
    pub(crate) group: GroupId,
    pub(crate) checkpoints: &'a Checkpoints,
    pub(crate) log: &'a Log,
    pub(crate) machine: &'a Arc<dyn Machine>,
    pub(crate) environment: &'a Environment,
}

impl Recovery<'_> {
    /// Restores the state machine and returns its applied position.
    pub(crate) async fn run(&self) -> Result<Progress, OpenError> {
        let group = self.group;
        let stored = self.checkpoints.load().await;
        match stored.map_err(|error| self.unloadable(error))? {
            StoredCheckpoint::Missing => self.replay_all("there is no checkpoint"),
            StoredCheckpoint::Damaged(reason) => {
                tracing::warn!(%group, reason, "checkpoint is damaged; replaying the retained log instead");
                self.replay_all(&format!("its checkpoint is damaged ({reason})"))
            }
            StoredCheckpoint::Intact(checkpoint) if checkpoint.installed => {
                self.finish_install(&checkpoint).await.map_err(|e| self.open_error(e.to_string()))?;
                self.restore(checkpoint).await
            }
            StoredCheckpoint::Intact(checkpoint)
                if self.is_above_log(&checkpoint) && !planted(Bug::AppliedAheadOfFlush) =>
            {
                let (applied, bounds) = (checkpoint.applied.index, self.log.bounds());
                let last = bounds.last.or(bounds.purged).map(|last| last.index);
                tracing::warn!(
                    %group, applied, last,
                    "checkpoint is ahead of the log; discarding it and replaying the retained log"
                );
                self.replay_all("its checkpoint is ahead of the log")
            }
            StoredCheckpoint::Intact(checkpoint) => self.restore(checkpoint).await,
        }
    }

    fn is_above_log(&self, checkpoint: &Checkpoint) -> bool {
        let bounds = self.log.bounds();
        bounds.last.max(bounds.purged).is_none_or(|last| last.index < checkpoint.applied.index)
    }

    /// Completes a snapshot install that was interrupted after saving the state but before purging the log.
    async fn finish_install(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        let start = position_of(checkpoint.applied);
        if self.log.bounds().purged.is_some_and(|purged| purged.index >= start.index) {
            return Ok(());
        }
        // The state is saved before the purge starts, so only the purge is missing. The old entries predate the
        // snapshot and must not be replayed into it.
        durable(|done| self.log.purge(start, checkpoint.next_offset, done)).await
    }

    async fn restore(&self, checkpoint: Checkpoint) -> Result<Progress, OpenError> {
        let applied = position_of(checkpoint.applied);
        if let Some(purged) = self.log.bounds().purged.filter(|purged| purged.index > applied.index) {
            let (applied, purged) = (applied.index, purged.index);
            return Err(self.checkpoint_gap_error(&format!(
                "the checkpoint is at index {applied}, but the log was purged up to {purged}"
            )));
        }
        self.machine.restore(&checkpoint.machine).map_err(|error| {
            self.unusable(GroupFailure::State { file: self.checkpoints.file().to_owned(), error })
        })?;
        // This must follow `restore`, which resets the derived state.
        self.rebuild_derived(applied).await.map_err(|error| match error {
            RecoveryError::Log(error) => self.unusable(GroupFailure::damaged(error)),
            RecoveryError::Entry { index, source: error } => {
                self.unusable(GroupFailure::Entry { index, error })
            }
        })?;
        let progress = Progress::at(&checkpoint);
        // Adopt only after a successful restore, because openraft snapshots the adopted checkpoint and purges up to its
        // base.
        self.checkpoints.adopt(checkpoint);
        self.machine.publish(applied);
        Ok(progress)
    }

    async fn rebuild_derived(&self, applied: Position) -> Result<(), RecoveryError> {
        let (machine, log) = (self.machine.clone(), self.log.clone());
        self.environment.run_blocking(move || machine.recover(&log, applied)).await
    }

    fn replay_all(&self, reason: &str) -> Result<Progress, OpenError> {
        match self.log.bounds().purged {
            None => Ok(Progress::default()),
            Some(purged) => Err(self.checkpoint_gap_error(&format!(
                "{reason}, and the log was purged up to index {}, so the earlier state is lost",
                purged.index
            ))),
        }
    }

    /// Returns the error for a checkpoint that does not cover the purged part of the log.
    fn checkpoint_gap_error(&self, reason: &str) -> OpenError {
        self.unusable(GroupFailure::damaged(format!("{}: {reason}", self.checkpoints.file())))
    }

    fn unloadable(&self, error: fanfare_log::OpenError) -> OpenError {
        match error {
            fanfare_log::OpenError::Newer { path: file, version } => {
                let error = MachineError::Newer { detail: format!("it has format version {version}") };
                self.unusable(GroupFailure::State { file, error })
            }
            source => OpenError::Log { group: self.group, source },
        }
    }

    fn unusable(&self, failure: GroupFailure) -> OpenError {
        OpenError::unusable(self.group, failure, &self.log.bounds())
    }

    fn open_error(&self, reason: String) -> OpenError {
        OpenError::Group { group: self.group, reason }
    }
}
