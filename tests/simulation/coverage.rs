//! Measures whether a cluster seed exercised enough behavior for a pass to be meaningful.

use std::collections::BTreeSet;

use crate::{event::CLOSING_KEY, world::World};

const ACKNOWLEDGED_MIN: usize = 500;
const KEYS_MIN: usize = 20;
const EFFECTIVE_FAULTS_MIN: usize = 3;

/// Returns `true` if enough events and keys were acknowledged, enough faults took effect, and an event partition
/// changed its leader.
pub(crate) fn counts(world: &World) -> bool {
    let oracle = world.oracle.lock();
    let published = oracle.acknowledged.iter().filter(|name| name.key != CLOSING_KEY);
    let keys: BTreeSet<_> = published.map(|name| (name.account, name.key)).collect();
    oracle.acknowledged.len() >= ACKNOWLEDGED_MIN
        && keys.len() >= KEYS_MIN
        && world.faults.lock().effective_faults() >= EFFECTIVE_FAULTS_MIN
        && oracle.leaders.has_changed()
}
