//! What callers of a running catalog rely on.

use fanfare_log::Payload;
use fanfare_model::{DeliverySettings, SinkConfig, SinkId, StartAt, SubscribedType, SubscriptionId};
use fanfare_raft::{Proposal, Role};

use super::*;
use crate::{NewSink, NewSubscription, ObjectKind, SinkChange, machine::COMMAND};

fn webhook(secret: &str) -> SinkConfig {
    crate::state::tests::webhook(secret, None)
}

fn new_sink(description: &str, config: SinkConfig) -> NewSink {
    NewSink { name: None, description: description.to_owned(), config, delivery: DeliverySettings::default() }
}

fn subscription(sink: SinkId, types: &[(&str, Option<u32>)]) -> NewSubscription {
    let types = types
        .iter()
        .map(|(name, version)| SubscribedType { event_type: (*name).to_owned(), schema_version: *version });
    NewSubscription {
        name: None,
        description: String::new(),
        sink,
        types: types.collect(),
        includes_subaccounts: false,
        drains_old_sink: false,
    }
}

#[tokio::test]
async fn only_the_first_startup_creates_an_account() {
    let node = Node::new().await;
    let key = new_key();
    let account = node.catalog.bootstrap("acme", &key).await.unwrap().expect("the catalog was empty");
    let tenant =
        node.catalog.authenticate(key.text.expose()).expect("the key is valid when the call returns");
    assert_eq!((tenant.account(), tenant.key()), (account.id, key.id));
    let revision = node.catalog.view().revision;
    assert!(node.catalog.bootstrap("acme", &key).await.unwrap().is_none());
    assert!(node.catalog.bootstrap("other", &key).await.unwrap().is_none());
    assert_eq!(node.catalog.view().revision, revision);
    node.stop().await;
}

#[tokio::test]
async fn change_is_visible_when_the_call_returns() {
    let node = Node::new().await;
    let catalog = &node.catalog;
    let tenant = node.tenant().await;
    let view = || catalog.view().account(tenant.account()).unwrap().clone();

    let schema = catalog.create_schema(tenant, "Order", "orders", r#"{"type":"object"}"#).await.unwrap();
    assert_eq!(view().schemas["Order"], schema);
    let schema = catalog.create_schema_version(tenant, "Order", "true").await.unwrap().schema;
    assert_eq!(
        schema.versions.iter().map(|version| &*version.document).collect::<Vec<_>>(),
        [r#"{"type":"object"}"#, "true"]
    );
    let schema = catalog.update_schema(tenant, "Order", "all orders", Some(schema.revision)).await.unwrap();
    assert_eq!((view().schemas["Order"].description.as_str(), schema.latest_version()), ("all orders", 2));

    let paid = NewEventType { schema: Some("Order".to_owned()), ..event_type("order.paid") };
    let created = catalog.create_event_type(tenant, paid.clone()).await.unwrap();
    let deprecated = NewEventType { status: EventTypeStatus::Deprecated, ..paid };
    let updated = catalog.update_event_type(tenant, deprecated, Some(created.revision)).await.unwrap();
    assert_eq!(view().event_types["order.paid"], updated);
    assert!(updated.revision > created.revision && updated.updated > updated.created);

    let sink = catalog.create_sink(tenant, new_sink("hook", webhook(""))).await.unwrap();
    let change = SinkChange {
        sink: new_sink("new hook", webhook("whsec_other")),
        expected_revision: Some(sink.revision),
    };
    let changed = catalog.update_sink(tenant, sink.id, change).await.unwrap();
    assert_eq!(changed.config, webhook("whsec_other"));
    assert_eq!(view().sinks[&sink.id], changed);

    let wanted = subscription(sink.id, &[("order.paid", Some(2))]);
    let subscribed = catalog.create_subscription(tenant, wanted, StartAt::Earliest).await.unwrap();
    assert_eq!((subscribed.epoch, subscribed.revision), (catalog.view().revision, catalog.view().revision));
    let paused = catalog.set_paused(tenant, subscribed.id, true).await.unwrap();
    assert!(paused.paused && view().subscriptions[&subscribed.id].paused);
    assert!(!catalog.set_paused(tenant, subscribed.id, false).await.unwrap().paused);
    let wanted = subscription(sink.id, &[("order.paid", None)]);
    let updated = catalog.update_subscription(tenant, subscribed.id, wanted, None).await.unwrap();
    assert_eq!((updated.epoch, updated.types[0].schema_version), (subscribed.epoch, None));

    catalog.delete_subscription(tenant, subscribed.id).await.unwrap();
    catalog.delete_sink(tenant, sink.id).await.unwrap();
    catalog.delete_event_type(tenant, "order.paid").await.unwrap();
    catalog.delete_schema(tenant, "Order").await.unwrap();
    let empty = view();
    assert!(empty.subscriptions.is_empty() && empty.sinks.is_empty());
    assert!(empty.event_types.is_empty() && empty.schemas.is_empty());
    node.stop().await;
}

#[tokio::test]
async fn a_tenant_reaches_only_its_own_objects() {
    let node = Node::new().await;
    let catalog = &node.catalog;
    let tenant = node.tenant().await;
    let other = catalog.create_account("other").await.unwrap();
    let key = new_key();
    catalog.create_key(other.id, &key).await.unwrap();
    let other_tenant = catalog.authenticate(key.text.expose()).unwrap();
    assert_eq!(other_tenant.account(), other.id);

    let sink = catalog.create_sink(tenant, new_sink("", webhook(""))).await.unwrap();
    catalog.create_event_type(tenant, event_type("order.paid")).await.unwrap();
    let missing = |result: Result<(), ChangeError>| {
        assert!(matches!(result, Err(ChangeError::NotFound { .. })), "{result:?}");
    };
    missing(catalog.delete_sink(other_tenant, sink.id).await);
    missing(catalog.delete_event_type(other_tenant, "order.paid").await);
    let wanted = subscription(sink.id, &[("order.paid", None)]);
    let rejected = catalog.create_subscription(other_tenant, wanted, StartAt::Next).await.unwrap_err();
    assert!(matches!(rejected, ChangeError::Invalid { ref field, .. } if field == "subscription.sink_id"));
    assert_ne!(catalog.view().account(tenant.account()).unwrap().account.shard, other.shard);
    node.stop().await;
}

#[tokio::test]
async fn rejected_change_is_not_logged() {
    let node = Node::new().await;
    let tenant = node.tenant().await;
    let before = node.catalog.shared.changes.group.log().bounds().last;
    let rejected = node.catalog.delete_subscription(tenant, SubscriptionId::from_bytes([1; 16])).await;
    assert!(matches!(rejected, Err(ChangeError::NotFound { .. })));
    let document = "x".repeat(256 * 1024 + 1);
    let rejected = node.catalog.create_schema(tenant, "Huge", "", &document).await.unwrap_err();
    assert_eq!(
        rejected.to_string(),
        "document: is 262145 bytes long, but the limit for a schema is 262144 bytes"
    );
    assert_eq!(node.catalog.shared.changes.group.log().bounds().last, before);
    node.catalog.create_schema(tenant, "Large", "", &document[1..]).await.unwrap();
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_writers_of_the_same_revision_wins() {
    let node = Node::new().await;
    let tenant = node.tenant().await;
    let read = node.catalog.create_event_type(tenant, event_type("order.paid")).await.unwrap();
    let write = || node.catalog.update_event_type(tenant, event_type("order.paid"), Some(read.revision));
    let (one, other) = tokio::join!(write(), write());
    let rejection = match (one, other) {
        (Ok(_), Err(error)) | (Err(error), Ok(_)) => error,
        both => panic!("{both:?}"),
    };
    assert!(matches!(rejection, ChangeError::Stale { kind: ObjectKind::EventType, .. }), "{rejection}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limit_is_enforced_for_concurrent_requests() {
    let node = Node::new().await;
    let tenant = node.tenant().await;
    let limits = OwnLimits { sinks_max: Some(2), ..OwnLimits::default() };
    let own = ClusterChange::OwnLimits { account: tenant.account(), limits, family: OwnLimits::default() };
    node.catalog.change_cluster(own).await.unwrap();
    let create = || node.catalog.create_sink(tenant, new_sink("", webhook("")));
    let results = tokio::join!(create(), create(), create(), create());
    let results = [results.0, results.1, results.2, results.3];
    assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 2);
    for rejection in results.into_iter().filter_map(Result::err) {
        assert_eq!(rejection, ChangeError::Limit { kind: ObjectKind::Sink, limit: 2 });
    }
    assert_eq!(node.catalog.view().account(tenant.account()).unwrap().sinks.len(), 2);
    node.stop().await;
}

#[tokio::test]
async fn a_watcher_sees_the_newest_view() {
    let node = Node::new().await;
    let mut watch = node.catalog.watch();
    let tenant = node.tenant().await;
    node.create_types(tenant, 0..5).await;
    let newest = watch.wait_for(|view| view.revision == SETUP_COMMANDS + 6);
    let newest = timeout(DEADLINE, newest).await.expect("timed out").expect("the catalog runs").clone();
    assert_eq!(newest, node.catalog.view());
    node.stop().await;
}

#[tokio::test]
async fn stopped_catalog_rejects_changes_but_serves_reads() {
    let node = Node::new().await;
    let tenant = node.tenant().await;
    let view = node.catalog.view();
    let catalog = node.catalog.clone();
    node.stop().await;
    let rejected = catalog.create_event_type(tenant, event_type("late")).await;
    assert_eq!(rejected, Err(ChangeError::Unavailable));
    assert_eq!(catalog.view(), view);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_from_a_newer_binary_stops_the_catalog() {
    let node = Node::new().await;
    let tenant = node.tenant().await;
    let (hash, group) = (node.catalog.state().hash(), &node.catalog.shared.changes.group);
    let Role::Leader { term } = *group.role().borrow() else { panic!("the node is the leader") };
    let payload = Payload::new(vec![br#"{"v":1,"change":"unknown_change of"}"#.to_vec().into()]);
    let newer = Proposal { kind: COMMAND, count: 0, time_ms: 0, payload };
    let pending = group.propose(term, newer).await.unwrap();
    assert!(timeout(DEADLINE, pending.applied()).await.expect("timed out").is_err());
    assert!(node.catalog.create_event_type(tenant, event_type("later")).await.is_err());
    assert_eq!(node.catalog.state().hash(), hash);

    let (files, dir) = node.stop().await;
    for _ in 0..2 {
        let store = open_store(&files);
        let host = Host::without_peers(store.clone(), environment());
        let opened = timeout(DEADLINE, Catalog::open(&host, directory(&dir), options())).await;
        assert!(opened.expect("timed out").is_err(), "the catalog opened despite the unsupported command");
        store.close();
    }
}

#[tokio::test]
async fn a_change_above_the_cluster_version_is_rejected_until_the_upgrade() {
    let node = Node::new().await;
    let applied = node.catalog.state().applied_index();
    let error = node.catalog.change(Change::Future).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "request: requires cluster format version 2, but the cluster is at version 1. Upgrade every node, then run \
         `fanfare cluster upgrade`"
    );
    assert_eq!(node.catalog.state().applied_index(), applied, "the command must not reach the log");

    node.catalog
        .change_cluster(ClusterChange::Upgrade { format_version: crate::FORMAT_VERSION })
        .await
        .unwrap();
    node.catalog.change(Change::Future).await.unwrap();
    assert_eq!(node.catalog.state().applied_index(), applied + 2);
    node.stop().await;
}
