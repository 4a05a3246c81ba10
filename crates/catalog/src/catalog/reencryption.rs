//! Re-encryption at startup. Removes plaintext and data encrypted with old keys from the checkpoint and the log.

use std::io;

use fanfare_log::Log;
use fanfare_raft::{Compaction, GroupId, Host};

use crate::{EncryptionKeys, machine::COMMAND, state::State};

const READ_BYTES: u64 = 1 << 20;

/// The commands that a log retains.
struct RetainedCommands {
    last_index: u64,
    have_current_key: bool,
}

/// Re-encrypts the catalog's files. Skips files that cannot be read or decrypted, which the group reports when it
/// opens.
pub(super) async fn reencrypt(host: &Host, log: &Log, keys: &EncryptionKeys) -> io::Result<()> {
    if keys.is_empty() {
        return Ok(());
    }
    let scanning = {
        let (log, keys) = (log.clone(), keys.clone());
        host.environment().run_blocking(move || scan(&log, &keys))
    };
    let Some(commands) = scanning.await else { return Ok(()) };
    let compaction = Compaction::prepare(host, GroupId::Catalog, log).await;
    if commands.have_current_key && compaction.as_ref().is_none_or(|found| keys.is_current(found.state())) {
        tracing::info!("the catalog's files need only the first encryption key");
        return Ok(());
    }
    if let Some(compaction) = compaction {
        let Ok(text) = keys.decrypt(compaction.state()).map(Vec::from) else { return Ok(()) };
        // If an older binary stopped at a newer command, the checkpoint does not include that command.
        let is_whole = State::decode(&text).is_ok_and(|state| state.applied_index() >= commands.last_index);
        if is_whole && compaction.run(keys.encrypt(text)).await? {
            tracing::info!(
                "the catalog's files were re-encrypted and now need only the first encryption key"
            );
            return Ok(());
        }
    }
    tracing::warn!(
        "the catalog's files contain data that is unencrypted or encrypted with an old key; drain and restart this node to re-encrypt them"
    );
    Ok(())
}

/// Scans the retained commands. Returns `None` if the log is corrupt. Blocking.
fn scan(log: &Log, keys: &EncryptionKeys) -> Option<RetainedCommands> {
    let bounds = log.bounds();
    let [mut next, end] =
        [bounds.purged, bounds.last].map(|bound| bound.map_or(1, |position| position.index + 1));
    let mut commands = RetainedCommands { last_index: 0, have_current_key: true };
    while next < end {
        let frames = log.read(next, end, READ_BYTES).ok()?;
        next = frames.last()?.header.position.index + 1;
        for frame in frames.iter().filter(|frame| frame.header.kind == COMMAND) {
            commands.last_index = frame.header.position.index;
            commands.have_current_key &= keys.is_current(&frame.payload.slice(0..frame.payload.len()));
        }
    }
    Some(commands)
}
