//! The events of one key are stored in the order in which they were published.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;

use crate::event::{EventName, EventPosition};

/// Checks the order of `name` relative to its neighbors in `positions`. An event that its producer abandoned may be
/// stored after later events.
pub(crate) fn check(
    name: EventName,
    positions: &BTreeMap<EventName, EventPosition>,
    abandoned: &BTreeSet<EventName>,
) -> anyhow::Result<()> {
    let position = positions[&name];
    let is_of_key =
        |(other, _): &(&EventName, &EventPosition)| (other.account, other.key) == (name.account, name.key);
    let before = positions.range(..name).next_back().filter(is_of_key);
    let after = positions.range(name..).nth(1).filter(is_of_key);
    let before = before.filter(|(other, at)| at.1 > position.1 && !abandoned.contains(other));
    let after = after.filter(|(_, at)| at.1 < position.1 && !abandoned.contains(&name));
    match before.or(after) {
        Some((other, at)) => bail!("{name} is stored at {position:?}, and {other} of the same key at {at:?}"),
        None => Ok(()),
    }
}
