//! Offline compaction, which replaces a replica's log and checkpoint with a single re-encoded checkpoint.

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
    /// Loads the checkpoint. Returns `None` if it is missing or unreadable. Any damage is reported when the group
    /// opens.
    pub async fn prepare(host: &Host, group: GroupId, log: &'a Log) -> Option<Self> {
        let checkpoints = Checkpoints::new(host.store().clone(), group, host.environment().clone());
        let StoredCheckpoint::Intact(checkpoint) = checkpoints.load().await.ok()? else { return None };
        Some(Self { checkpoints, checkpoint, log })
    }

    /// Returns the encoded state from the checkpoint.
    #[must_use]
    pub fn state(&self) -> &[u8] {
        &self.checkpoint.machine
    }

    /// Clears the log and saves `state`, which must be equivalent to [`Self::state`].
    ///
    /// Returns false and changes nothing if the state machine is anchored or the checkpoint is not at the end of the
    /// log.
    pub async fn run(self, state: Vec<u8>) -> io::Result<bool> {
        let Self { checkpoints, checkpoint, log } = self;
        let bounds = log.bounds();
        if checkpoint.anchor.is_some()
            || bounds.last.or(bounds.purged) != Some(position_of(checkpoint.applied))
        {
            return Ok(false);
        }
        // Clear the log first. After a crash between the two steps, the old encoding makes the caller compact again.
        durable(|done| log.clear(done)).await?;
        checkpoints
            .save(Checkpoint { machine: state.into(), ..checkpoint })
            .await
            .map_err(io::Error::other)?;
        Ok(true)
    }
}
