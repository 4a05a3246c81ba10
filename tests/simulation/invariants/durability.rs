//! An acknowledged event can be read at its offset, with its bytes, until retention takes it.

use std::{collections::BTreeSet, ops::Range};

use anyhow::{bail, ensure};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    event::{Place, SeenEvent},
    retention::Retention,
};

pub(crate) fn check_bytes(event: &SeenEvent, place: Place) -> anyhow::Result<()> {
    let name = event.name;
    ensure!(event.hash == xxh3_64(&name.encode()), "{place:?} has other bytes than {name}");
    Ok(())
}

/// `events` are those of all accounts of the partition, and lack no offset of `promised`.
pub(crate) fn check_whole(partition: u16, promised: Range<u64>, events: &[SeenEvent]) -> anyhow::Result<()> {
    let offsets: BTreeSet<u64> = events.iter().map(|event| event.offset).collect();
    match promised.clone().find(|offset| !offsets.contains(offset)) {
        Some(missing) => bail!("({partition}, {missing}) is missing among {promised:?}"),
        None => Ok(()),
    }
}

pub(crate) fn check_trim(partition: u16, log_start: u64, retention: Retention) -> anyhow::Result<()> {
    let may_be_old = retention == Retention::Short;
    ensure!(
        log_start == 0 || may_be_old,
        "partition {partition} was trimmed to {log_start}, and nothing was old"
    );
    Ok(())
}
