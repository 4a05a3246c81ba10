//! Tests system event types and event types that are restricted to certain sink kinds.

use super::*;

async fn create(caller: &Caller, event_type: v1::EventType) -> Result<(), Status> {
    let request = v1::CreateEventTypeRequest { event_type: Some(event_type), ..Default::default() };
    rpc(caller.event_types.clone().create_event_type(request)).await.map(drop)
}

async fn delete(caller: &Caller) -> Result<(), Status> {
    let request = v1::DeleteEventTypeRequest { name: "paid".to_owned(), ..Default::default() };
    rpc(caller.event_types.clone().delete_event_type(request)).await.map(drop)
}

/// Adds a schema version and returns the affected subscriptions.
async fn add_version(caller: &Caller) -> Result<Vec<String>, Status> {
    let request = v1::CreateSchemaVersionRequest {
        schema_id: "Paid".to_owned(),
        document: "{}".to_owned(),
        ..Default::default()
    };
    rpc(caller.schemas.clone().create_schema_version(request)).await.map(|added| added.subscription_ids)
}

async fn publish(node: &Node, caller: &Caller) -> Result<(), Status> {
    let event =
        CloudEvent { r#type: "paid".to_owned(), data: Some(Data::TextData("7".to_owned())), ..event("1") };
    rpc(node.node.publisher(&caller.key).publish(v1::PublishRequest { event: Some(event) })).await.map(drop)
}

#[tokio::test]
async fn system_type_is_shared_and_only_operator_can_change_it() {
    let node = Node::new().await;
    let (admin, earlier) = (node.caller("first").await, node.caller("earlier").await);
    earlier.event_type("paid").await;
    let operator = node.caller_of(admin.tenant.account(), fanfare_catalog::Role::Operator).await;
    node.catalog.create_schema(admin.tenant, "Paid", "", r#"{"type": "object"}"#).await.unwrap();
    let paid = v1::EventType {
        name: "paid".to_owned(),
        schema_id: "Paid".to_owned(),
        system: true,
        ..Default::default()
    };
    assert_eq!(create(&admin, paid.clone()).await.unwrap_err().code(), Code::PermissionDenied);
    create(&operator, paid).await.unwrap();

    let later = node.caller("later").await;
    assert_eq!(summary(&publish(&node, &later).await.unwrap_err()).1, "SCHEMA_VIOLATION");
    publish(&node, &earlier).await.expect("the account's own type has no schema");
    for other in [&admin, &later] {
        assert_eq!(delete(other).await.unwrap_err().code(), Code::PermissionDenied);
        assert_eq!(add_version(other).await.unwrap_err().code(), Code::PermissionDenied);
    }
    add_version(&operator).await.unwrap();
    publish(&node, &later).await.unwrap();

    let sink = later.sink(webhook("https://example.com/hook")).await.unwrap();
    let mut pinned = choice(&sink, "paid");
    pinned.selectors[0].version = Some(v1::selector::Version::SchemaVersion(2));
    let subscription = later.subscription(pinned).await.unwrap();
    let own = earlier.sink(webhook("https://example.com/hook")).await.unwrap();
    earlier.subscription(choice(&own, "paid")).await.unwrap();
    assert_eq!(add_version(&operator).await.unwrap(), [subscription.id.as_str()]);
    assert!(delete(&operator).await.unwrap_err().message().contains(&subscription.id));
    node.catalog.delete_subscription(later.tenant, subscription.id.parse().unwrap()).await.unwrap();
    delete(&operator).await.unwrap();
    assert_eq!(delete(&later).await.unwrap_err().code(), Code::NotFound);
}

#[tokio::test]
async fn restricted_type_requires_matching_sink_kind() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let only = |kind: &str| v1::EventType {
        name: kind.to_owned(),
        sink_kinds: vec![kind.to_owned()],
        ..Default::default()
    };
    assert_eq!(field(&create(&caller, only("pigeon")).await.unwrap_err()), "event_type.sink_kinds");
    create(&caller, only("kinesis")).await.unwrap();
    create(&caller, only("webhook")).await.unwrap();
    let sink = caller.sink(webhook("https://example.com/hook")).await.unwrap();
    let once = v1::CreateSubscriptionRequest {
        subscription: Some(choice(&sink, "old.*")),
        request_id: "once".to_owned(),
    };
    rpc(caller.subscriptions.clone().create_subscription(once.clone())).await.unwrap();
    let status = v1::EventTypeStatus::Restricted.into();
    create(&caller, v1::EventType { name: "old.paid".to_owned(), status, ..Default::default() })
        .await
        .unwrap();
    rpc(caller.subscriptions.clone().create_subscription(once)).await.expect("a retry succeeds");
    for chosen in ["kinesis", "*", "old.*"] {
        let rejected = caller.subscription(choice(&sink, chosen)).await.unwrap_err();
        assert_eq!(field(&rejected), "subscription.selectors[0].type");
    }
    caller.subscription(choice(&sink, "webhook")).await.unwrap();
}
