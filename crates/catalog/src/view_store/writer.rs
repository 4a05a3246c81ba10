//! A background task that writes the state to the view store, one batch at a time.
//!
//! The task has no queue. It takes the latest state, writes the diff from the stored state, and flushes. It never
//! writes a position that the log has not flushed.

use std::time::Duration;

use fanfare_environment::Environment;
use fanfare_log::{Identity, Log, Position};
use tokio::{sync::watch, time};
use tokio_util::sync::CancellationToken;

use super::{OpenedView, Operation, ViewStore, ViewStoreError, key::HEADER, stored::StoredView};
use crate::machine::Applied;

/// Larger diffs, such as after a rebuild, are split into several batches.
const BATCH_OPERATIONS_MAX: usize = 4096;
/// How often to check whether the log has flushed the applied entries. A follower can apply a committed entry before
/// flushing it locally.
const FLUSH_POLL: Duration = Duration::from_millis(5);
const FLUSH_POLLS_MAX: u32 = 1000;

pub(crate) struct ViewWriter {
    pub(crate) view: OpenedView,
    pub(crate) environment: Environment,
    pub(crate) identity: Identity,
    pub(crate) log: Log,
    pub(crate) applied: watch::Receiver<Applied>,
    /// The log index of the stored state.
    pub(crate) stored_index: watch::Sender<u64>,
    pub(crate) stop: CancellationToken,
}

impl ViewWriter {
    /// Runs until shutdown, when it writes the final state, or until the store fails. A store failure does not affect
    /// the running catalog. It only leaves an older view for the next startup.
    pub(crate) async fn run(mut self) {
        loop {
            let stopping = tokio::select! {
                biased;
                changed = self.applied.changed() => changed.is_err(),
                () = self.stop.cancelled() => true,
            };
            if let Err(error) = self.store_newest().await {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "failed to write the catalog's view; it will no longer be updated, so the next startup will replay more of the log"
                );
                return;
            }
            if stopping {
                return;
            }
        }
    }

    async fn store_newest(&mut self) -> Result<(), ViewStoreError> {
        let applied = self.applied.borrow_and_update().clone();
        let position = applied.position;
        if self.view.stored.position.unwrap_or_default() == position || !self.flushed(position).await {
            return Ok(());
        }
        let (store, identity, stored) = (self.view.store.clone(), self.identity, self.view.stored.clone());
        let written =
            self.environment.run_blocking(move || store_applied(&*store, &stored, &applied, identity));
        self.view.stored = written.await?;
        self.stored_index.send_replace(position.index);
        Ok(())
    }

    async fn flushed(&self, position: Position) -> bool {
        for _ in 0..FLUSH_POLLS_MAX {
            let bounds = self.log.bounds();
            let flushed_index = bounds.purged.map_or(0, |purged| purged.index).max(bounds.synced_index);
            if position.index <= flushed_index {
                return true;
            }
            time::sleep(FLUSH_POLL).await;
        }
        false
    }
}

/// Updates `store` from `stored` to `applied`.
pub(super) fn store_applied(
    store: &dyn ViewStore,
    stored: &StoredView,
    applied: &Applied,
    identity: Identity,
) -> Result<StoredView, ViewStoreError> {
    let (mut operations, next) = stored.advance(applied, identity);
    if operations.len() > BATCH_OPERATIONS_MAX {
        // Multiple batches are not atomic. Delete the header first, so that a partially written store is treated as
        // missing.
        store.write(vec![Operation::Delete { key: HEADER.to_vec() }])?;
        store.flush()?;
    }
    while !operations.is_empty() {
        let rest = operations.split_off(operations.len().min(BATCH_OPERATIONS_MAX));
        store.write(operations)?;
        operations = rest;
    }
    store.flush()?;
    Ok(next)
}
