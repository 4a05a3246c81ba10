//! Converts positions between API and internal types.

use std::collections::{BTreeMap, btree_map::Entry};

use fanfare_model::{Offset, StartAt};
use fanfare_proto::v1::{Position, Positions, StartPosition, start_position::Start};

use super::time::from_api;
use crate::problem::{Condition, Problem};

pub(super) fn to_api(partition: u16, offset: Offset) -> Position {
    Position { partition: partition.into(), offset: offset.0 }
}

/// Converts the start position of a read or subscription. The default is the next event.
///
/// # Errors
/// If the time is malformed, or a partition is listed twice or is out of range.
pub(super) fn start_from_api(start: Option<StartPosition>) -> Result<StartAt, Problem> {
    match start.and_then(|start| start.start) {
        None | Some(Start::Latest(())) => Ok(StartAt::Next),
        Some(Start::Earliest(())) => Ok(StartAt::Earliest),
        Some(Start::Time(time)) => Ok(StartAt::Time(from_api("start.time", time)?)),
        Some(Start::Positions(positions)) => Ok(StartAt::Offsets(offsets(positions)?)),
    }
}

fn offsets(Positions { positions }: Positions) -> Result<BTreeMap<u16, Offset>, Problem> {
    const FIELD: &str = "start.positions";
    let mut offsets = BTreeMap::new();
    for Position { partition, offset } in positions {
        let index = u16::try_from(partition).map_err(|_| {
            let message = format!("{FIELD}: partition {partition} does not exist");
            Problem::request(Condition::PartitionUnknown, FIELD, message)
        })?;
        match offsets.entry(index) {
            Entry::Vacant(free) => free.insert(Offset(offset)),
            Entry::Occupied(_) => {
                return Err(Problem::field(FIELD, format!("lists partition {partition} more than once")));
            }
        };
    }
    Ok(offsets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_may_be_listed_once() {
        let read = |positions: &[(u32, u64)]| {
            let positions =
                positions.iter().map(|&(partition, offset)| Position { partition, offset }).collect();
            start_from_api(Some(StartPosition { start: Some(Start::Positions(Positions { positions })) }))
        };
        let offsets = BTreeMap::from([(0, Offset(7)), (3, Offset(0))]);
        assert_eq!(read(&[(3, 0), (0, 7)]).unwrap(), StartAt::Offsets(offsets));
        assert!(read(&[(3, 0), (3, 0)]).is_err());
        assert_eq!(read(&[(70_000, 0)]).unwrap_err().condition(), &Condition::PartitionUnknown);
        assert_eq!(start_from_api(None).unwrap(), StartAt::Next);
    }
}
