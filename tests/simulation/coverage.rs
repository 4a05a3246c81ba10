//! How much one seed of a cluster has tried. A seed that tried little holds its promises, and proves little.

use std::collections::BTreeSet;

use crate::{event::CLOSING_KEY, world::World};

const ACKNOWLEDGED_MIN: usize = 500;
const KEYS_MIN: usize = 20;
const BITES_MIN: usize = 3;

/// True if enough events of enough keys were acknowledged, enough faults have bitten, and a leader of events has changed.
pub(crate) fn counts(world: &World) -> bool {
    let oracle = world.oracle.lock();
    let published = oracle.acknowledged.iter().filter(|name| name.key != CLOSING_KEY);
    let keys: BTreeSet<_> = published.map(|name| (name.account, name.key)).collect();
    oracle.acknowledged.len() >= ACKNOWLEDGED_MIN
        && keys.len() >= KEYS_MIN
        && world.faults.lock().bites() >= BITES_MIN
        && oracle.leaders.has_changed()
}
