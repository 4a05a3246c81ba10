//! A node's report on its own replicas, from which the cluster status is assembled.

use std::collections::BTreeMap;

use fanfare_catalog::Catalog;
use fanfare_codec::{Malformed, Reader, Writer};
use fanfare_model::{PartitionId, ReplicaId, Stream};
use fanfare_partition::{Partition, Role};

use crate::Directory;

/// The state of one replica, according to its own node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum ReportedState {
    Leader = 0,
    Voter = 1,
    /// The replica is running, but is not a voter yet or needs to be rebuilt.
    Joining = 2,
    /// The replica is damaged or has stopped.
    Failed = 3,
}

/// The state of all replicas on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaReport {
    pub(crate) is_catalog_failed: bool,
    pub(crate) partitions: BTreeMap<PartitionId, ReportedState>,
}

const FORMAT: &str = "replica report";

impl ReplicaReport {
    /// Returns this node's report.
    pub(crate) fn local(catalog: &Catalog, directory: &Directory) -> Self {
        let view = catalog.view();
        let mut partitions = BTreeMap::new();
        for partition in directory.all_local() {
            let replica = view.cluster.replica(partition.id(), catalog.broker());
            partitions.insert(partition.id(), state_of(&partition, replica));
        }
        let is_catalog_failed = *catalog.role().borrow() == Role::Failed;
        Self { is_catalog_failed, partitions }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Writer::new();
        out.bool(self.is_catalog_failed);
        for (partition, state) in &self.partitions {
            out.u8(partition.stream.number()).u16(partition.index).u8(*state as u8);
        }
        out.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut fields = Reader::new(bytes, FORMAT);
        let is_catalog_failed = fields.bool()?;
        let mut partitions = BTreeMap::new();
        while fields.remaining() > 0 {
            let (number, index) = (fields.u8()?, fields.u16()?);
            let stream =
                Stream::ALL.into_iter().find(|stream| stream.number() == number).ok_or(Malformed(FORMAT))?;
            let state = match fields.u8()? {
                0 => ReportedState::Leader,
                1 => ReportedState::Voter,
                2 => ReportedState::Joining,
                3 => ReportedState::Failed,
                _ => return Err(Malformed(FORMAT)),
            };
            partitions.insert(PartitionId { stream, index }, state);
        }
        Ok(Self { is_catalog_failed, partitions })
    }
}

/// Returns the state of a local partition. `replica` is the id that the catalog has assigned to it.
fn state_of(partition: &Partition, replica: Option<ReplicaId>) -> ReportedState {
    let role = *partition.role().borrow();
    if partition.damage().is_some() {
        ReportedState::Failed
    } else if matches!(role, Role::Leader { .. }) {
        ReportedState::Leader
    } else if partition.is_intact()
        && replica.is_some_and(|replica| partition.members().voters.contains(&replica))
    {
        ReportedState::Voter
    } else {
        ReportedState::Joining
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_round_trips() {
        let states =
            [ReportedState::Leader, ReportedState::Voter, ReportedState::Joining, ReportedState::Failed];
        let partitions = (0..).map(PartitionId::dead_letters).zip(states).collect();
        let report = ReplicaReport { is_catalog_failed: true, partitions };
        let bytes = report.encode();
        assert_eq!(ReplicaReport::decode(&bytes), Ok(report));
        assert!(ReplicaReport::decode(&bytes[..bytes.len() - 1]).is_err());
    }
}
