//! Offline repair of a damaged group after an operator accepts the data loss. The store is open, but the group is not.
//!
//! Only a group that has never had another member may discard entries. In any other group, the peers have the lost
//! data. A replica with fillers in place of committed entries could vote, or even become leader, with a log that
//! differs from theirs, so it must be reset instead.

use std::collections::{BTreeMap, BTreeSet};

use fanfare_log::{DamageReport, Position, RepairHints, Store};

use crate::{
    engine::entry::{Membership, NodeAddress, StoredMembership, log_id_of, position_of},
    error::OpenError,
    id::GroupId,
    machine::Anchor,
    storage::{
        checkpoint::{CHECKPOINT_VERSION, Checkpoint, StoredCheckpoint, file_name, load},
        members,
    },
};

/// The damage found in a group's log and checkpoint.
#[derive(Clone, Debug, Default)]
pub struct GroupDamage {
    /// The damage found in the log.
    pub log: DamageReport,
    /// Why the state before the log start is lost, or `None` if it is intact or can be replayed.
    pub state: Option<String>,
    /// Describes the group's members if it has had other replicas. The loss cannot be accepted in that case.
    pub members: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The group has had the replicas listed in `members`. Nothing was changed.
    #[error(
        "group {group} has had other members ({members}), so the loss cannot be accepted: start the node, and it \
         rebuilds the replica from them"
    )]
    HasPeers { group: GroupId, members: String },
}

/// Repair operations on a group that is not open.
pub struct Repair<'a> {
    pub store: &'a Store,
    pub group: GroupId,
}

/// What can be determined about a group without reading its log entries.
struct Known {
    /// Hints from the checkpoint for repairing the log.
    hints: RepairHints,
    /// What is wrong with the checkpoint, if the group cannot do without it.
    state: Option<String>,
    members: Option<String>,
}

impl Repair<'_> {
    /// Reports all damage without changing anything. Blocking.
    ///
    /// # Errors
    /// If there is no such group, or its files cannot be read at all.
    pub fn inspect(&self) -> Result<GroupDamage, RepairError> {
        let Known { hints: known, state, members } = self.known()?;
        let log =
            self.store.inspect_damage(&self.log_name(), &known).map_err(|source| self.unreadable(source))?;
        Ok(GroupDamage { log, state, members })
    }

    /// Discards the damage reported by [`Repair::inspect`], so that the group can open. Blocking.
    ///
    /// Lost entries are replaced by entries of `filler_kind` with the same indexes and offsets. Lost state is replaced
    /// by `empty_state`, which returns the state for a log that starts at the given anchor. The repair is durable on
    /// return. After an error or crash, run it again.
    ///
    /// # Errors
    /// If the group has had other members, or a file cannot be read or written.
    pub fn accept_loss(
        &self,
        filler_kind: u8,
        empty_state: impl Fn(Anchor) -> Vec<u8>,
    ) -> Result<GroupDamage, RepairError> {
        let Known { hints: known, state, members } = self.known()?;
        if let Some(members) = members {
            return Err(RepairError::HasPeers { group: self.group, members });
        }
        // Repair the checkpoint first. After a crash here, the log is still damaged, so the loss is detected again.
        if let Some((position, next_offset)) =
            state.as_ref().and_then(|_| self.store.log_start(&self.log_name()))
        {
            self.save_empty_state(position, Anchor { position, next_offset }, next_offset, &empty_state)?;
        } else if let Some(next_offset) = self.lost_voters(&known)? {
            let start = Anchor { position: Position::default(), next_offset: 0 };
            self.save_empty_state(start.position, start, next_offset, &empty_state)?;
        }
        let accepted = self.store.repair_log(&self.log_name(), &known, filler_kind);
        let log = accepted.map_err(|source| self.unreadable(source))?;
        Ok(GroupDamage { log, state, members: None })
    }

    /// Without a checkpoint, only the first entry records the voters. If that entry is lost, returns the offset after
    /// the damaged range that contains it.
    fn lost_voters(&self, known: &RepairHints) -> Result<Option<u64>, OpenError> {
        if !known.positions.is_empty() {
            return Ok(None);
        }
        let log =
            self.store.inspect_damage(&self.log_name(), known).map_err(|source| self.unreadable(source))?;
        let first = log.damaged.first().filter(|lost| lost.indexes.start == 0);
        Ok(first.map(|lost| lost.offsets.end))
    }

    fn known(&self) -> Result<Known, OpenError> {
        let purged = self.store.log_start(&self.log_name());
        let file = file_name(self.group);
        let stored = load(self.store, &file).map_err(|source| self.unreadable(source))?;
        let (hints, state, memberships) = match stored {
            StoredCheckpoint::Intact(checkpoint)
                if purged.is_some_and(|(purged, _)| purged.index > checkpoint.applied.index) =>
            {
                let applied = checkpoint.applied.index;
                let state = format!("{file} is at index {applied}, below the start of the log");
                (RepairHints::default(), Some(state), checkpoint.memberships)
            }
            StoredCheckpoint::Intact(checkpoint) => {
                let anchor = checkpoint.anchor.map(|anchor| anchor.position);
                let members = checkpoint.memberships.iter().filter_map(|stored| *stored.log_id());
                let positions = members.chain([checkpoint.applied]).map(position_of).chain(anchor).collect();
                let hints = RepairHints { positions, next_offset: checkpoint.next_offset };
                (hints, None, checkpoint.memberships)
            }
            StoredCheckpoint::Damaged(reason) => (RepairHints::default(), Some(reason), Vec::new()),
            StoredCheckpoint::Missing => {
                (RepairHints::default(), Some(format!("{file} is missing")), Vec::new())
            }
        };
        let members = members::evidence_of_peers(self.store, self.group, &memberships);
        let members = members.map_err(|source| self.unreadable(source))?;
        // If the log was never purged, the whole state can be rebuilt from it.
        Ok(Known { hints, state: state.filter(|_| purged.is_some()), members })
    }

    /// Replaces the checkpoint with an empty one at `applied`, with this replica as the only voter.
    fn save_empty_state(
        &self,
        applied: Position,
        anchor: Anchor,
        next_offset: u64,
        empty_state: &impl Fn(Anchor) -> Vec<u8>,
    ) -> Result<(), OpenError> {
        let replica = self.store.log_replica(&self.log_name()).unwrap_or_default();
        let node = NodeAddress { node: self.store.identity().node, address: String::new() };
        let voters = BTreeSet::from([replica]);
        let membership = Membership::new(vec![voters], BTreeMap::from([(replica, node)]))
            .map_err(|error| OpenError::Group { group: self.group, reason: error.to_string() })?;
        let applied = log_id_of(applied);
        let checkpoint = Checkpoint {
            applied,
            next_offset,
            live_from: applied.index + 1,
            memberships: vec![StoredMembership::new(Some(applied), membership)],
            anchor: Some(anchor),
            installed: false,
            machine: empty_state(anchor).into(),
        };
        let file = file_name(self.group);
        self.store.quarantine_file(&file, &self.log_name()).map_err(|error| self.unreadable(error.into()))?;
        self.store
            .save_file(&file, u32::from(CHECKPOINT_VERSION), &checkpoint.encode())
            .map_err(|error| self.unreadable(error.into()))
    }

    fn log_name(&self) -> String {
        self.group.to_string()
    }

    fn unreadable(&self, source: fanfare_log::OpenError) -> OpenError {
        OpenError::Log { group: self.group, source }
    }
}
