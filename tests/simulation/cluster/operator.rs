//! Changes subscriptions during the faults: redrives dead letters, moves subscriptions to new sinks, and seeks.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fanfare_control::{ControlError, SubscriptionSettings};
use fanfare_model::{Offset, StartAt};
use fanfare_node::Node;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{Cluster, clients::CALL_TIMEOUT};
use crate::{
    accounting::Accounting,
    retention::Retention,
    setup::{Account, RoutedSubscription, sink_settings},
};

/// A seek goes to at most this many events before the end of the log. It skips events if the backlog is longer.
const SEEK_EVENTS_MAX: u64 = 150;

impl Cluster {
    /// Makes random changes through random nodes until `is_ending` is cancelled. Failed changes may still take effect.
    pub(super) async fn operate(self: Arc<Self>, is_ending: CancellationToken) {
        let (world, rng) = (&self.world, &self.world.rng);
        // Seek at most once, because a request that timed out could otherwise override a later seek. With short
        // retention, the position could be trimmed before the seek succeeds.
        let mut may_seek = world.retention == Retention::Long;
        let pause = || sleep(Duration::from_millis(rng.between(200, 2_000)));
        for number in 1.. {
            if is_ending.run_until_cancelled(pause()).await.is_none() {
                return;
            }
            let Some(incarnation) = self.any_member().running() else { continue };
            let account = rng.choose(self.accounts());
            let subscription = rng.choose(&account.subscriptions);
            match rng.below(5) {
                0 if may_seek => {
                    may_seek = false;
                    self.seek(account, subscription).await;
                }
                0..3 => {
                    let repointed = repoint(&incarnation.node, account, subscription, number);
                    let repointed = timeout(CALL_TIMEOUT, repointed).await;
                    world.trace.add(format_args!("{}: repoint: {repointed:?}", subscription.route.path));
                    if matches!(repointed, Ok(Ok(()))) {
                        world.count("a subscription moved to another sink");
                    }
                }
                _ => drop(
                    timeout(CALL_TIMEOUT, Accounting::new(world, &incarnation.node, account).redrive()).await,
                ),
            }
        }
    }

    /// Seeks to a recent offset, retrying through random nodes until the seek is acknowledged.
    async fn seek(&self, account: &Account, subscription: &RoutedSubscription) {
        let world = &self.world;
        let end = world.oracle.lock().promised_end(account.partition);
        let offset = end.saturating_sub(world.rng.below(SEEK_EVENTS_MAX));
        world.oracle.lock().begin_seek(subscription.route, offset);
        world.trace.add(format_args!("{}: seek to {offset}", subscription.route.path));
        loop {
            if let Some(incarnation) = self.any_member().running() {
                let start = StartAt::Offsets(BTreeMap::from([(account.partition, Offset(offset))]));
                let seek = incarnation.node.control.seek_subscription(
                    account.tenant,
                    &subscription.id,
                    start,
                    "",
                    true,
                );
                if matches!(timeout(CALL_TIMEOUT, seek).await, Ok(Ok(_))) && !incarnation.power.is_off() {
                    return world.count("a subscription was moved by a seek");
                }
            }
            sleep(Duration::from_millis(200)).await;
        }
    }
}

/// Moves the subscription to a new sink with the same URL path, so that the delivery invariants span both sinks.
///
/// The old sink is not drained. Its last events could all be rejected, which would block the new sink.
async fn repoint(
    node: &Node,
    account: &Account,
    subscription: &RoutedSubscription,
    sink_number: u32,
) -> Result<(), ControlError> {
    let sink =
        node.control.create_sink(account.tenant, sink_settings(subscription.route, sink_number)).await?;
    let updated = node.control.update_subscription(account.tenant, &subscription.id, "", |stored| {
        Ok(SubscriptionSettings { sink_id: sink.id.to_string(), ..SubscriptionSettings::of(stored) })
    });
    updated.await.map(drop)
}
