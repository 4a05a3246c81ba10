//! Checkpoints: a state machine's accumulated state and its log position, stored in one file per replica.
//!
//! The checkpoint is the durable form of the state machine, and snapshots are built from the latest one.
//!
//! Invariant: a checkpoint is written only after the log has flushed its applied entry. The exception is an installed
//! snapshot, after which the log starts just above that entry.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use fanfare_environment::{Bug, Environment, planted};
use fanfare_log::{Fatal, Log, OpenError, Position, Store};
use parking_lot::Mutex;

use crate::{
    codec::{self, Malformed},
    engine::entry::{LogId, Snapshot, SnapshotMeta, StoredMembership, encoding, log_id_of, position_of},
    id::GroupId,
    machine::Anchor,
};

pub(crate) const CHECKPOINT_VERSION: u8 = 1;

/// A state machine's encoded state and its log position.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Checkpoint {
    /// The last entry applied to the derived state.
    pub(crate) applied: LogId,
    /// The offset that follows `applied`.
    pub(crate) next_offset: u64,
    /// The first index not included in the accumulated state. It exceeds `applied.index + 1` only after a snapshot
    /// install.
    pub(crate) live_from: u64,
    /// Memberships in log order, from the one in effect at the base to the one in effect at `applied`.
    pub(crate) memberships: Vec<StoredMembership>,
    pub(crate) anchor: Option<Anchor>,
    /// True if this was installed from a snapshot. Local log entries up to `applied` must then be discarded.
    pub(crate) installed: bool,
    pub(crate) machine: Bytes,
}

impl Checkpoint {
    /// Returns the position of a snapshot built from this checkpoint, or `None` if an anchored state machine has not
    /// trimmed anything yet.
    pub(crate) fn base(&self) -> Option<Anchor> {
        match self.anchor {
            None => Some(Anchor { position: position_of(self.applied), next_offset: self.next_offset }),
            Some(anchor) if anchor.position.index == 0 => None,
            Some(anchor) => Some(anchor),
        }
    }

    /// Returns the membership in effect at `index`.
    pub(crate) fn membership_at(&self, index: u64) -> StoredMembership {
        let at = effective_at(&self.memberships, index);
        at.and_then(|at| self.memberships.get(at)).cloned().unwrap_or_default()
    }

    pub(crate) fn to_snapshot(&self) -> Option<Snapshot> {
        let base = self.base()?.position;
        let last_membership = self.membership_at(base.index);
        let meta = SnapshotMeta { last_log_id: Some(log_id_of(base)), last_membership };
        Some(Snapshot { meta, snapshot: self.encode().into() })
    }

    /// Converts a checkpoint received as a snapshot at `base` into the checkpoint that the receiver starts from.
    pub(crate) fn rebased(self, base: LogId, membership: StoredMembership) -> Result<Self, Malformed> {
        let own = self.base().ok_or(Malformed("snapshot: it has no base"))?;
        if own.position != position_of(base) || base.index > self.applied.index {
            return Err(Malformed("snapshot: its base does not match its header"));
        }
        let live_from = if planted(Bug::SnapshotAppliedTwice) {
            base.index
        } else {
            self.live_from.max(self.applied.index + 1)
        };
        Ok(Self {
            applied: base,
            next_offset: own.next_offset,
            live_from,
            memberships: vec![membership],
            installed: true,
            ..self
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![CHECKPOINT_VERSION, u8::from(self.installed)];
        encoding::put_log_id(&mut out, &self.applied);
        out.put_u64_le(self.next_offset);
        out.put_u64_le(self.live_from);
        let anchor = self.anchor.map(|anchor| log_id_of(anchor.position));
        encoding::put_log_id_option(&mut out, anchor.as_ref());
        out.put_u64_le(self.anchor.map_or(0, |anchor| anchor.next_offset));
        out.put_u32_le(u32::try_from(self.memberships.len()).expect("a trim drops old memberships"));
        self.memberships.iter().for_each(|stored| encoding::put_stored_membership(&mut out, stored));
        out.extend_from_slice(&self.machine);
        out
    }

    pub(crate) fn decode(mut from: Bytes) -> Result<Self, Malformed> {
        codec::expect_version(&mut from, CHECKPOINT_VERSION, "checkpoint version")?;
        let installed = codec::take_bool(&mut from)?;
        let applied = encoding::take_log_id(&mut from)?;
        let next_offset = codec::take_u64(&mut from)?;
        let live_from = codec::take_u64(&mut from)?;
        let position = encoding::take_log_id_option(&mut from)?.map(position_of);
        let anchor_offset = codec::take_u64(&mut from)?;
        let anchor = position.map(|position| Anchor { position, next_offset: anchor_offset });
        let memberships =
            (0..codec::take_u32(&mut from)?).map(|_| encoding::take_stored_membership(&mut from));
        let memberships = memberships.collect::<Result<Vec<_>, _>>()?;
        let machine = from.copy_to_bytes(from.remaining());
        Ok(Self { applied, next_offset, live_from, memberships, anchor, installed, machine })
    }
}

/// Returns the position in `memberships` of the one in effect at log index `index`.
pub(crate) fn effective_at(memberships: &[StoredMembership], index: u64) -> Option<usize> {
    memberships.iter().rposition(|stored| stored.log_id().is_none_or(|log_id| log_id.index <= index))
}

/// Manages a replica's checkpoint file and caches the latest durable checkpoint.
pub(crate) struct Checkpoints {
    store: Store,
    environment: Environment,
    file: String,
    latest: Mutex<Option<Arc<Checkpoint>>>,
    /// Held from capturing the state until it is saved, so that an older state never replaces a newer one.
    pub(crate) saving: tokio::sync::Mutex<()>,
}

/// The result of reading a checkpoint file.
pub(crate) enum StoredCheckpoint {
    Missing,
    Damaged(String),
    Intact(Checkpoint),
}

/// Returns the name of a group's checkpoint file.
pub(crate) fn file_name(group: GroupId) -> String {
    format!("checkpoint-{group}")
}

/// Reads a checkpoint file. Blocking.
pub(crate) fn load(store: &Store, file: &str) -> Result<StoredCheckpoint, OpenError> {
    match store.load_file(file) {
        Ok(None) => Ok(StoredCheckpoint::Missing),
        Ok(Some((version, bytes))) if version == u32::from(CHECKPOINT_VERSION) => {
            Ok(Checkpoint::decode(bytes.into())
                .map_or_else(|e| StoredCheckpoint::Damaged(e.to_string()), StoredCheckpoint::Intact))
        }
        Ok(Some((version, _))) => Err(OpenError::Newer { path: file.to_owned(), version }),
        Err(corrupt @ OpenError::Corrupt { .. }) => Ok(StoredCheckpoint::Damaged(corrupt.to_string())),
        // Treat an unreadable file as damaged. It affects only this group.
        Err(OpenError::Io(fatal)) if matches!(fatal.operation, "read" | "measure") => {
            Ok(StoredCheckpoint::Damaged(fatal.to_string()))
        }
        Err(other) => Err(other),
    }
}

impl Checkpoints {
    pub(crate) fn new(store: Store, group: GroupId, environment: Environment) -> Self {
        let file = file_name(group);
        Self { store, environment, file, latest: Mutex::default(), saving: tokio::sync::Mutex::default() }
    }

    pub(crate) fn file(&self) -> &str {
        &self.file
    }

    /// Reads the checkpoint file on a blocking thread.
    pub(crate) async fn load(&self) -> Result<StoredCheckpoint, OpenError> {
        let (store, file) = (self.store.clone(), self.file.clone());
        self.environment.run_blocking(move || load(&store, &file)).await
    }

    pub(crate) fn latest(&self) -> Option<Arc<Checkpoint>> {
        self.latest.lock().clone()
    }

    /// Makes `checkpoint` the latest without saving it. It must already be durable, or describe a state that has no
    /// log.
    pub(crate) fn adopt(&self, checkpoint: Checkpoint) {
        *self.latest.lock() = Some(Arc::new(checkpoint));
    }

    /// Saves a checkpoint durably and makes it the latest. The caller must hold `saving`.
    pub(crate) async fn save(&self, checkpoint: Checkpoint) -> Result<(), Fatal> {
        if planted(Bug::PurgeAheadOfCheckpoint) {
            self.adopt(checkpoint);
            return Ok(());
        }
        let (store, file) = (self.store.clone(), self.file.clone());
        let saved = self.environment.run_blocking(move || {
            store.save_file(&file, u32::from(CHECKPOINT_VERSION), &checkpoint.encode()).map(|()| checkpoint)
        });
        // Adopt it only once it is durable, because openraft purges the log up to the latest checkpoint's base.
        self.adopt(saved.await?);
        Ok(())
    }
}

/// Returns true if every entry up to `position` has been flushed or purged locally.
pub(crate) fn is_flushed(log: &Log, position: Position) -> bool {
    let bounds = log.bounds();
    let purged = bounds.purged.is_some_and(|purged| purged.index >= position.index);
    let appended = bounds.last.is_some_and(|last| last.index >= position.index);
    purged || (appended && bounds.synced_index >= position.index)
}

#[cfg(test)]
mod tests;
