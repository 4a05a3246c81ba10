//! Offline repair of a damaged partition: reports the damage and lets the operator accept the loss.
//!
//! Each lost entry is replaced by a filler ([`crate::format::filler`]). The damaged files are quarantined.

use std::{ops::Range, path::PathBuf};

use fanfare_log::Store;
use fanfare_model::{Offset, PartitionId};
use fanfare_raft::{GroupDamage, GroupId, Repair, RepairError};

use crate::{format::filler, state::PartitionState};

/// A report of what is damaged in a partition and what remains readable.
#[derive(Clone, Debug)]
pub struct DamageReport {
    pub ranges: Vec<DamagedRange>,
    /// Why the subscriptions and their progress were lost, or `None` if they are intact.
    pub state_loss: Option<String>,
    /// True if the partition needs repair before it can open, even if nothing else is reported. This happens when a
    /// repair was interrupted or the damaged region contains no entries.
    pub unfinished: bool,
    /// Number of events that stay readable.
    pub kept_events: u64,
    /// The offset of the next event. All lower offsets have been used.
    pub next_offset: Offset,
    /// The directory in which the damaged files are preserved.
    pub quarantine: PathBuf,
    /// Describes the group's members if it has had other replicas. They have the lost data, so this replica must be
    /// rebuilt instead of accepting the loss.
    pub members: Option<String>,
}

/// A damaged part of a file, and the events lost with it.
#[derive(Clone, Debug)]
pub struct DamagedRange {
    pub path: String,
    pub byte: u64,
    pub detail: String,
    /// Empty if the range contains no events.
    pub offsets: Range<u64>,
}

impl DamageReport {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty() && self.state_loss.is_none() && !self.unfinished
    }

    fn new(damage: GroupDamage) -> Self {
        let GroupDamage { log, state, members } = damage;
        let range = |range: fanfare_log::DamagedRange| DamagedRange {
            path: range.path,
            byte: range.byte,
            detail: range.cause,
            offsets: range.offsets,
        };
        Self {
            ranges: log.damaged.into_iter().map(range).collect(),
            state_loss: state,
            unfinished: log.needs_repair,
            kept_events: log.readable_offsets,
            next_offset: Offset(log.next_offset),
            quarantine: log.quarantine,
            members,
        }
    }
}

/// Reports the damage in a partition that is not open. Reads the whole log and changes nothing. Blocking.
///
/// # Errors
/// If there is no such partition, or its files cannot be read at all.
pub fn inspect_damage(store: &Store, id: PartitionId) -> Result<DamageReport, RepairError> {
    let inspection = Repair { store, group: GroupId::Partition(id) }.inspect();
    inspection.map(DamageReport::new)
}

/// Discards the events that [`inspect_damage`] reports as lost. The partition must not be open. Blocking.
///
/// The damaged files are quarantined, not deleted. The repair is durable on return. After an error, run it again.
///
/// # Errors
/// If the partition has had other replicas, which have the lost data, or a file cannot be read or written.
pub fn accept_loss(store: &Store, id: PartitionId) -> Result<DamageReport, RepairError> {
    // State derived from the log is rebuilt at the next start.
    let empty_state = |anchor| PartitionState::empty_at(anchor, id.stream).checkpoint();
    let repair = Repair { store, group: GroupId::Partition(id) };
    let accepted = repair.accept_loss(filler::KIND, empty_state);
    accepted.map(DamageReport::new)
}
