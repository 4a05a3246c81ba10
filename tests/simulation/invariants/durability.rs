//! An acknowledged event can be read unchanged at its offset until retention deletes it.

use std::{collections::BTreeSet, ops::Range};

use anyhow::{bail, ensure};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    event::{EventPosition, SeenEvent},
    retention::Retention,
};

pub(crate) fn check_bytes(event: &SeenEvent, position: EventPosition) -> anyhow::Result<()> {
    let name = event.name;
    ensure!(event.hash == xxh3_64(&name.encode()), "the content at {position:?} does not match {name}");
    Ok(())
}

/// Checks that `events`, which holds the partition's events for all accounts, covers every offset in `promised`.
pub(crate) fn check_whole(partition: u16, promised: Range<u64>, events: &[SeenEvent]) -> anyhow::Result<()> {
    let offsets: BTreeSet<u64> = events.iter().map(|event| event.offset).collect();
    match promised.clone().find(|offset| !offsets.contains(offset)) {
        Some(missing) => bail!("({partition}, {missing}) is missing from {promised:?}"),
        None => Ok(()),
    }
}

pub(crate) fn check_trim(partition: u16, log_start: u64, retention: Retention) -> anyhow::Result<()> {
    let may_be_old = retention == Retention::Short;
    ensure!(
        log_start == 0 || may_be_old,
        "partition {partition} was trimmed to {log_start} before any event expired"
    );
    Ok(())
}
