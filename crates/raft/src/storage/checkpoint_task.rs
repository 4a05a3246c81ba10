//! Writes checkpoints in the background, and triggers a snapshot and log purge when a durable checkpoint has a new
//! base.

use std::{sync::Arc, time::Duration};

use fanfare_environment::{Bug, planted};
use fanfare_log::Fatal;
use tokio::time;
use tokio_util::sync::CancellationToken;

use crate::{
    engine::entry::{Types, log_id_of, position_of},
    group::options::GroupOptions,
    storage::{
        apply::{Adapter, Applier},
        checkpoint::is_flushed,
    },
};

/// Polling interval and limit while waiting for the log to flush the applied entries. A replica can apply entries that
/// a quorum has flushed before its own disk has.
const FLUSH_POLL: Duration = Duration::from_millis(2);
const FLUSH_POLLS_MAX: u32 = 500;

pub(crate) struct CheckpointTask {
    applier: Arc<Applier>,
    raft: openraft::Raft<Types, Adapter>,
    interval: Duration,
    snapshot_entries: u64,
    /// The base index of the last snapshot requested from openraft.
    snapshot_index: u64,
    stop: CancellationToken,
}

impl CheckpointTask {
    pub(crate) fn new(
        options: GroupOptions,
        applier: Arc<Applier>,
        raft: openraft::Raft<Types, Adapter>,
        stop: CancellationToken,
    ) -> Self {
        let snapshot_index = applier.log.bounds().purged.map_or(0, |purged| purged.index);
        let interval = Duration::from_millis(options.checkpoint_interval_ms.max(1));
        Self { applier, raft, interval, snapshot_entries: options.snapshot_entries, snapshot_index, stop }
    }

    pub(crate) async fn run(mut self) {
        if let Some(base) = self.due_base() {
            // openraft treats the startup checkpoint as an existing snapshot and does not purge for it unless asked.
            self.snapshot_index = base;
            drop(self.raft.trigger().purge_log(base).await);
        }
        loop {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                () = time::sleep(self.interval) => (),
            }
            if let Err(error) = save(&self.applier).await {
                tracing::error!(%error, "failed to save a checkpoint; stopping the group");
                drop(self.raft.shutdown().await);
                return;
            }
            if let Some(base) = self.due_base() {
                self.snapshot_index = base;
                // A stopped engine has nothing to snapshot.
                drop(self.raft.trigger().snapshot().await);
            }
        }
    }

    /// Returns the base index of the latest durable checkpoint if a purge up to it is due.
    fn due_base(&self) -> Option<u64> {
        let checkpoint = self.applier.checkpoints.latest()?;
        let base = checkpoint.base()?.position.index;
        // A snapshot makes an unanchored state machine's entries unnecessary, including any damaged ones.
        let is_urgent = checkpoint.anchor.is_some() || self.applier.log.damage().is_some();
        let step = if is_urgent { 1 } else { self.snapshot_entries.max(1) };
        (base >= self.snapshot_index + step).then_some(base)
    }
}

/// Saves a checkpoint if anything was applied since the last one and the log has flushed it.
pub(crate) async fn save(applier: &Applier) -> Result<(), Fatal> {
    let _saving = applier.checkpoints.saving.lock().await;
    let saved = applier.checkpoints.latest().map(|latest| latest.applied);
    if applier.progress.lock().applied == saved {
        return Ok(());
    }
    // Capture before waiting for the flush, so that the position to wait for is fixed. Entries applied in the meantime
    // go into the next checkpoint.
    let Some(mut checkpoint) = applier.capture() else { return Ok(()) };
    if planted(Bug::AppliedAheadOfFlush) {
        checkpoint.applied = applier.log.bounds().last.map_or(checkpoint.applied, log_id_of);
        return applier.checkpoints.save(checkpoint).await;
    }
    // The checkpoint must not get ahead of the log. At startup, openraft purges a log that ends below the applied
    // index.
    let position = position_of(checkpoint.applied);
    for _ in 0..FLUSH_POLLS_MAX {
        if is_flushed(&applier.log, position) {
            return applier.checkpoints.save(checkpoint).await;
        }
        time::sleep(FLUSH_POLL).await;
    }
    Ok(())
}
