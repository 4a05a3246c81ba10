//! Tests that a sink's limits apply across the cluster when all three nodes deliver to it.

use fanfare_proto::v1::{
    CreateSubscriptionRequest, DeliverySettings, Selector, Sink, Subscription, WebhookSink, sink::Kind,
};
use fanfare_tests::{
    ledger::EventName,
    receivers::{Behaviour, Receivers},
};

use super::*;

const EVENTS_PER_ACCOUNT: u32 = 40;
/// The minimum response time of [`Behaviour::Slow`].
const RESPONSE_TIME: Duration = Duration::from_millis(10);
/// A few overlaps are allowed, because a busy machine may trigger an election and a new leader does not count the
/// requests that are already in flight.
const OVERLAPS_MAX: usize = 3;

/// An account and three subaccounts, each in its own partition. The first node leads two of the partitions, including
/// the parent account's.
struct Family {
    cluster: Cluster,
    accounts: Vec<Client>,
    receivers: Receivers,
}

impl Family {
    async fn start(behaviour: Behaviour, delivery: DeliverySettings) -> anyhow::Result<Self> {
        let (cluster, receivers) =
            (Cluster::start(&SETTINGS).await?, Receivers::start(0, [behaviour]).await?);
        let first_node =
            cluster.nodes.iter().find(|node| node.key().is_ok()).context("a node has the key")?;
        let address = first_node.address().context("the node is not running")?;
        let parent = Client::connect(address, &first_node.key()?).await?;
        let mut accounts = vec![parent.clone()];
        let parent_id = first_node.cli(&["key", "create", "--role", "reader"], "/apiKey/accountId")?;
        for name in ["one", "two", "three"] {
            let id = first_node.cli(&["account", "create", name, "--parent", &parent_id], "/id")?;
            let key = first_node.cli(&["key", "create", "--role", "admin", "--account", &id], "/secret")?;
            accounts.push(Client::connect(address, &key).await?);
        }
        let nodes = parent.cluster().await?.nodes;
        for (index, account) in accounts.iter().enumerate() {
            account.create_type(EVENT_TYPE).await?;
            let (partition, leader) = (format!("events/{index}"), &cluster.addresses[index % 3]);
            let leader = nodes.iter().find(|node| node.address == *leader).context("a known node")?.id;
            let transfer = async || Ok(parent.transfer_leadership(&partition, leader).await?);
            eventually("the chosen node leads", DEADLINE, transfer).await?;
        }
        let kind =
            Some(Kind::Webhook(WebhookSink { destination: receivers.url(0), ..WebhookSink::default() }));
        let subscription = Subscription {
            sink_id: parent.create_sink(Sink { kind, delivery: Some(delivery), ..Sink::default() }).await?,
            selectors: vec![Selector { r#type: EVENT_TYPE.into(), version: None }],
            receive_events_from_subaccounts: true,
            ..Subscription::default()
        };
        let request = CreateSubscriptionRequest { subscription: Some(subscription), ..Default::default() };
        let library = parent.library();
        library.subscriptions().create_subscription(library.request(request)).await?;
        Ok(Self { cluster, accounts, receivers })
    }

    /// Publishes events for every account. An event's sequence number identifies its account.
    async fn publish(&self) -> anyhow::Result<()> {
        for (number, account) in (0..).zip(&self.accounts) {
            let ids = (0..EVENTS_PER_ACCOUNT).map(|key| EventName { key, number }.to_string());
            let events = ids.map(|id| event(EVENT_TYPE, &id, &id, &serde_json::json!({})));
            for stored in account.publish_batch(events.collect()).await? {
                stored?;
            }
        }
        Ok(())
    }

    async fn delivered(&self, count: u32) -> anyhow::Result<()> {
        let is_enough = async || {
            let accepted = self.receivers.ledger(0).accepted().len();
            ensure!(accepted >= count as usize, "{accepted} of {count}");
            Ok(())
        };
        eventually("deliveries", DEADLINE, is_enough).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sink_rate_limit_is_shared_across_nodes() -> anyhow::Result<()> {
    let delivery = DeliverySettings { requests_per_second_max: 50, ..DeliverySettings::default() };
    let family = Family::start(Behaviour::AcceptsAll, delivery).await?;
    let began = family.receivers.now();
    family.publish().await?;
    family.delivered(4 * EVENTS_PER_ACCOUNT).await?;
    // A shared limit takes 3.1 s. A separate limit per node would take 1.5 s.
    let took = family.receivers.now() - began;
    ensure!(took > Duration::from_millis(2_700), "160 requests in {took:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sink_concurrency_is_shared_fairly_and_dead_node_loses_lease() -> anyhow::Result<()> {
    let delivery = DeliverySettings { concurrency_max: 1, ..DeliverySettings::default() };
    let mut family = Family::start(Behaviour::Slow, delivery).await?;
    family.publish().await?;
    family.delivered(EVENTS_PER_ACCOUNT).await?;
    let served = family.receivers.ledger(0).accepted().into_keys().map(|event| event.number);
    let served = std::collections::BTreeSet::from_iter(served);
    ensure!(served.len() == 4, "only the accounts {served:?} had a turn");
    // The node has a backlog, so it is either holding a lease or waiting for one.
    family.cluster.nodes[1].kill()?;
    family.delivered(4 * EVENTS_PER_ACCOUNT).await?;
    let receipts = family.receivers.ledger(0).receipts;
    let overlaps = receipts.windows(2).filter(|pair| pair[1].at < pair[0].at + RESPONSE_TIME).count();
    ensure!(overlaps <= OVERLAPS_MAX, "{overlaps} of {} requests overlapped", receipts.len());
    Ok(())
}
