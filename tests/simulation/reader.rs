//! Reads all events of an account.

use std::collections::BTreeSet;

use fanfare_ingest::{ReadQuery, ReadRejection};
use fanfare_model::{Event, StartAt};
use fanfare_node::Node;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    event::{EventName, SeenEvent},
    setup::Account,
    world::World,
};

/// Reads the account's events from `node`, starting with the oldest.
pub(crate) async fn read(
    world: &World,
    node: &Node,
    account: &Account,
) -> Result<Vec<SeenEvent>, ReadRejection> {
    read_from(StartAt::Earliest, world, node, account).await
}

/// Reads the account's events from `start` to the current end of the log on `node`. Records a violation for any event
/// that was never published.
pub(crate) async fn read_from(
    start: StartAt,
    world: &World,
    node: &Node,
    account: &Account,
) -> Result<Vec<SeenEvent>, ReadRejection> {
    let query = ReadQuery {
        partition: Some(account.partition.into()),
        start,
        follow: false,
        types: BTreeSet::new(),
        limit: None,
    };
    let mut pages = node.reader.open(account.tenant, query).await?;
    let mut events = Vec::new();
    while let Some(page) = pages.next().await {
        for stored in page?.events {
            let event = Event::parse(&stored.bytes).ok();
            let name = event.and_then(|event| EventName::parse(account.number, event.id));
            let Some(name) = name else {
                let position = (account.partition, stored.offset);
                world.oracle.lock().violate(format!("the event at {position:?} was never published"));
                continue;
            };
            let hash = xxh3_64(&stored.bytes);
            events.push(SeenEvent { offset: stored.offset.0, name, hash });
        }
    }
    Ok(events)
}
