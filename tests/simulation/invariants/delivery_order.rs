//! The events of a key are first delivered in order, across all crashes and failovers. A single leader also preserves
//! that order for redeliveries and for redriven dead letters.

use anyhow::ensure;

use crate::ledger::{Arrival, DeliveryStatus};

pub(crate) fn check(arrival: &Arrival) -> anyhow::Result<()> {
    let Arrival { path, name, newest_of_key, first_of_key, before, .. } = *arrival;
    let is_overtaken = newest_of_key.is_some_and(|newest| newest > name.number);
    if before.is_redriven {
        ensure!(!is_overtaken, "{path} got the dead letter {name} after {newest_of_key:?} of the same key");
        return Ok(());
    }
    let is_in_order =
        !is_overtaken && name.number >= first_of_key && before.status != DeliveryStatus::Skipped;
    ensure!(is_in_order, "{path} got {name} after {newest_of_key:?} of the same key");
    Ok(())
}
