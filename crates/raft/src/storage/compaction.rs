//! Full compaction of a replica whose group is not open: a checkpoint in another encoding takes the place of all its files.

use std::io;

use fanfare_log::Log;

use crate::{
    engine::entry::position_of,
    host::Host,
    id::GroupId,
    storage::{
        checkpoint::{Checkpoint, Checkpoints, StoredCheckpoint},
        log_storage::durable,
    },
};

/// A replica's checkpoint, with the log that the checkpoint may replace.
pub struct Compaction<'a> {
    checkpoints: Checkpoints,
    checkpoint: Checkpoint,
    log: &'a Log,
}

impl<'a> Compaction<'a> {
    /// None without a readable checkpoint; the group reports damage when it opens.
    pub async fn prepare(host: &Host, group: GroupId, log: &'a Log) -> Option<Self> {
        let checkpoints = Checkpoints::new(host.store().clone(), group, host.environment().clone());
        let StoredCheckpoint::Intact(checkpoint) = checkpoints.load().await.ok()? else { return None };
        Some(Self { checkpoints, checkpoint, log })
    }

    /// The machine's state, as the machine encoded it.
    #[must_use]
    pub fn state(&self) -> &[u8] {
        &self.checkpoint.machine
    }

    /// Empties the log and stores `state`, which must mean the same as [`Self::state`]. False, with nothing changed, if the
    /// machine needs its log or the checkpoint does not stand at the log's end.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn run(self, state: Vec<u8>) -> io::Result<bool> {
        let Self { checkpoints, checkpoint, log } = self;
        let bounds = log.bounds();
        if checkpoint.anchor.is_some()
            || bounds.last.or(bounds.purged) != Some(position_of(checkpoint.applied))
        {
            return Ok(false);
        }
        // The log first: after a crash in between, the old encoding tells the caller to compact again.
        durable(|done| log.clear(done)).await?;
        checkpoints
            .save(Checkpoint { machine: state.into(), ..checkpoint })
            .await
            .map_err(io::Error::other)?;
        Ok(true)
    }
}
