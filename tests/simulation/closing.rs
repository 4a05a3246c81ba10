//! Events that are published after the faults have stopped, until everything is settled.

use fanfare_node::Node;
use tokio::time::Instant;

use crate::{
    event::{CLOSING_KEY, EventName},
    receiver::is_poison,
    setup::Account,
    world::World,
};

/// Publishes one event that the receiver will accept, and advances `number` past it.
pub(crate) async fn publish(world: &World, node: &Node, account: &Account, number: &mut u32) {
    let mut name = EventName { account: account.number, key: CLOSING_KEY, number: *number };
    while is_poison(&name.id()) {
        name.number += 1;
    }
    *number = name.number + 1;
    let event = name.encode();
    world.oracle.lock().sent(name);
    let began = Instant::now();
    let outcomes = node.ingest.publish(account.tenant, std::iter::once(event.as_slice())).await;
    world.trace.add(format_args!("closing {name} {outcomes:?}"));
    let mut oracle = world.oracle.lock();
    oracle.record_outcome(name, &outcomes[0], began.elapsed());
    if outcomes[0].is_err() {
        oracle.abandon(name);
    }
}
