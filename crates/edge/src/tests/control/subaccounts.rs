//! Tests subscriptions that include events from subaccounts.

use std::collections::BTreeSet;

use fanfare_model::{ACCOUNT_ATTRIBUTE, Event};

use super::*;

const FAMILY: &str = "https://example.com/family";

async fn subaccount(node: &Node, parent: &Caller, name: &str) -> Caller {
    node.caller_of(
        node.catalog.create_subaccount(parent.tenant.account(), name).await.unwrap().id,
        fanfare_catalog::Role::Admin,
    )
    .await
}

async fn to_family(caller: &Caller) -> v1::Subscription {
    let sink = caller.sink(webhook(FAMILY)).await.unwrap();
    v1::Subscription { receive_events_from_subaccounts: true, ..choice(&sink, "*") }
}

/// Returns the accounts that these deliveries belong to.
async fn accounts(node: &Node, deliveries: std::ops::Range<usize>) -> BTreeSet<AccountId> {
    let sink = node.network.sink(FAMILY);
    let delivered = timeout(DEADLINE, sink.delivered_when(|all| all.len() >= deliveries.end)).await.unwrap();
    let named = delivered[deliveries.start..].iter().map(|delivery| {
        Event::parse(&delivery.bytes).unwrap().text_attribute(ACCOUNT_ATTRIBUTE).unwrap().parse().unwrap()
    });
    named.collect()
}

#[tokio::test]
async fn parent_receives_only_its_subaccounts_events_live_and_from_log() {
    let catalog = CatalogOptions { partitions: 2, ..CatalogOptions::default() };
    let node = Node::of(crate::tests::Node::start(NodeOptions { catalog, ..NodeOptions::default() }).await);
    let mut parent = node.caller("parent").await;
    let id = parent.subscription(to_family(&parent).await).await.unwrap().id;
    let own = parent.sink(webhook("https://example.com/own")).await.unwrap();
    let own = parent.subscription(choice(&own, "*")).await.unwrap().id;
    let (far, near) = (subaccount(&node, &parent, "far").await, subaccount(&node, &parent, "near").await);
    let stranger = node.caller("stranger").await;
    for caller in [&stranger, &far, &near, &parent] {
        node.publish(caller, "paid", "same").await;
    }
    let family = BTreeSet::from([&far, &near, &parent].map(|caller| caller.tenant.account()));
    assert_eq!(accounts(&node, 0..3).await, family);
    for (id, matched) in [(id.clone(), 3), (own, 1)] {
        let stats = parent.subscriptions.get_subscription_stats(v1::GetSubscriptionStatsRequest { id });
        assert_eq!(rpc(stats).await.unwrap().stats.unwrap().matched, matched);
    }

    node.publish(&far, "paid", "far").await;
    accounts(&node, 3..4).await;
    let status = super::activity::status(&node, &parent, &id, "far").await;
    assert!(matches!(status, v1::EventStatus::Pending | v1::EventStatus::Delivered), "{status:?}");

    let tomorrow = std::time::SystemTime::now() + Duration::from_secs(86_400);
    let start = Some(v1::StartPosition { start: Some(v1::start_position::Start::Time(tomorrow.into())) });
    let seek = v1::SeekSubscriptionRequest { id: id.clone(), start, ..Default::default() };
    assert_eq!(field(&rpc(parent.subscriptions.seek_subscription(seek)).await.unwrap_err()), "start.time");

    node.catalog.delete_account(far.tenant.account()).await.unwrap();
    let start = Some(v1::StartPosition { start: Some(v1::start_position::Start::Earliest(())) });
    let seek = v1::SeekSubscriptionRequest { id: id.clone(), start, ..Default::default() };
    rpc(parent.subscriptions.seek_subscription(seek)).await.unwrap();
    assert_eq!(accounts(&node, 4..8).await, family);

    let delete = v1::DeleteSubscriptionRequest { id: id.clone(), ..Default::default() };
    rpc(parent.subscriptions.delete_subscription(delete)).await.unwrap();
    assert!(node.node.events.iter().all(|partition| partition.attachment(id.parse().unwrap()).is_none()));
}

#[tokio::test]
async fn subaccount_cannot_subscribe_to_parent_or_siblings() {
    let node = Node::new().await;
    let mut child = subaccount(&node, &node.caller("parent").await, "child").await;
    let wanted = to_family(&child).await;
    let rejected = child.subscription(wanted.clone()).await.unwrap_err();
    assert_eq!(field(&rejected), "subscription.receive_events_from_subaccounts");
    let own = v1::Subscription { receive_events_from_subaccounts: false, ..wanted.clone() };
    let (id, subscription) = (child.subscription(own).await.unwrap().id, Some(wanted));
    let update = v1::UpdateSubscriptionRequest { id, subscription, update_mask: None, drain_old_sink: false };
    let rejected = rpc(child.subscriptions.update_subscription(update)).await.unwrap_err();
    assert_eq!(field(&rejected), "subscription.receive_events_from_subaccounts");
}

#[tokio::test]
async fn subaccounts_are_limited_inherit_rates_and_have_scoped_names() {
    use fanfare_catalog::{ChangeError, OwnLimits};
    let node = super::activity::node().await;
    let (acme, other) = (node.caller("acme").await, node.caller("other").await);
    let limits =
        OwnLimits { subaccounts_max: Some(1), events_per_second_max: Some(5), ..OwnLimits::default() };
    node.catalog
        .change_cluster(fanfare_catalog::ClusterChange::OwnLimits {
            account: acme.tenant.account(),
            limits,
            family: OwnLimits::default(),
        })
        .await
        .unwrap();
    let create =
        async |parent: &Caller, name| node.catalog.create_subaccount(parent.tenant.account(), name).await;
    let child = create(&acme, "staging").await.unwrap();
    assert_eq!(node.catalog.view().limits_of(child.id).events_per_second_max, 5);
    assert!(matches!(create(&acme, "second").await, Err(ChangeError::Limit { limit: 1, .. })));
    for name in ["staging", "acme"] {
        create(&other, name).await.expect("a rejection would reveal another tenant's account");
    }
    assert!(matches!(create(&other, "staging").await, Err(ChangeError::Exists { .. })));
}
