//! Discards a damaged replica's log and state, so that the group's leader rebuilds them.

use std::io;

use fanfare_log::Store;
use tokio::sync::oneshot;

use crate::{
    error::OpenError,
    host::Host,
    id::GroupId,
    storage::{checkpoint, members, vote_floor::VoteFloor},
};

/// Moves the log and checkpoint of this node's replica of `group` into quarantine. The group must not be open.
///
/// The replica keeps its id and its vote. When it is opened again, it is empty and catches up from the leader. Until
/// then, it votes only for candidates that have every entry that it may have acknowledged.
///
/// Returns false and changes nothing if the group has never had another member, or if the journal has no record of
/// the replica's vote.
///
/// # Errors
/// If a file cannot be written or moved. Open the group as usual after an error or a crash. It then either works or
/// reports damage again.
pub async fn reset_replica(host: &Host, group: GroupId) -> Result<bool, OpenError> {
    let failed = |reason: String| OpenError::Group { group, reason: format!("reset the replica: {reason}") };
    let store = host.store().clone();
    let can_rebuild = host.environment().run_blocking(move || {
        let peers = members::evidence_of_peers(&store, group, &[])?;
        Ok(peers.is_some() && store.log_replica(&group.to_string()).is_some())
    });
    if !can_rebuild.await.map_err(|source| OpenError::Log { group, source })? {
        return Ok(false);
    }
    let store = host.store().clone();
    let (on_released, released) = oneshot::channel();
    store.release_log(&group.to_string(), Box::new(move || on_released.send(()).unwrap_or(())));
    released.await.map_err(|_| failed("the store has closed".to_owned()))?;
    let reset = host.environment().run_blocking(move || reset(&store, group));
    reset.await.map_err(|error| failed(error.to_string()))?;
    Ok(true)
}

fn reset(store: &Store, group: GroupId) -> io::Result<()> {
    let log = group.to_string();
    VoteFloor::load(store.clone(), group)?.cover_log()?;
    // Move the checkpoint first, because it must never be ahead of the log.
    store.quarantine_file(&checkpoint::file_name(group), &log).map_err(io::Error::other)?;
    store.reset_log(&log).map_err(io::Error::other)
}
