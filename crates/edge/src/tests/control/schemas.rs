use fanfare_proto::v1::*;

use super::*;

async fn create(caller: &Caller, id: &str, document: &str) -> Result<Schema, Status> {
    let schema = Some(Schema { id: id.to_owned(), document: document.to_owned(), ..Schema::default() });
    let request = CreateSchemaRequest { schema, ..Default::default() };
    rpc(caller.schemas.clone().create_schema(request)).await.map(|created| created.schema.unwrap())
}

#[tokio::test]
async fn versions_are_numbered_immutable_and_have_a_dataschema_uri() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let mut client = caller.schemas.clone();
    assert_eq!(create(&caller, "Order", "{ }").await.unwrap().latest_version, 1);
    let request = CreateSchemaVersionRequest {
        schema_id: "Order".to_owned(),
        document: "true".to_owned(),
        ..Default::default()
    };
    let second = rpc(client.create_schema_version(request.clone())).await.unwrap().version.unwrap();
    let repeated = rpc(client.create_schema_version(request)).await.unwrap().version.unwrap();
    assert_eq!(repeated, second, "an identical document creates no version");
    assert_eq!((second.version, second.dataschema.as_str()), (2, "urn:fanfare:schema:Order:2"));
    for (version, document) in [(1, "{ }"), (2, "true"), (0, "true")] {
        let request = GetSchemaVersionRequest { schema_id: "Order".to_owned(), version };
        let found = rpc(client.get_schema_version(request)).await.unwrap().version.unwrap();
        assert_eq!(found.document, document, "the bytes are unchanged");
    }
    let request = GetSchemaVersionRequest { schema_id: "Order".to_owned(), version: 3 };
    let missing = rpc(client.get_schema_version(request)).await.unwrap_err();
    assert_eq!(summary(&missing), (Code::NotFound, "SCHEMA_UNKNOWN".to_owned()));

    let request =
        |page_token| ListSchemaVersionsRequest { schema_id: "Order".to_owned(), page_size: 1, page_token };
    let first = rpc(client.list_schema_versions(request(String::new()))).await.unwrap();
    let second = rpc(client.list_schema_versions(request(first.next_page_token.clone()))).await.unwrap();
    assert_eq!((first.versions[0].version, first.versions[0].document.as_str()), (1, ""));
    assert_eq!((second.versions[0].version, second.next_page_token.as_str()), (2, ""));

    let schema =
        rpc(client.get_schema(GetSchemaRequest { id: "Order".to_owned() })).await.unwrap().schema.unwrap();
    let request = |schema| UpdateSchemaRequest { schema: Some(schema), update_mask: None };
    let change = Schema { description: "orders".to_owned(), ..schema };
    let updated = rpc(client.update_schema(request(change.clone()))).await.unwrap().schema.unwrap();
    assert_eq!((updated.description.as_str(), updated.latest_version), ("orders", 2));
    let stale = rpc(client.update_schema(request(change))).await.unwrap_err();
    assert_eq!(summary(&stale).1, "ETAG_MISMATCH");
}

#[tokio::test]
async fn incompatible_version_is_rejected_with_the_change() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let document = |max: u32| format!(r#"{{"type": "string", "maxLength": {max}}}"#);
    let created = create(&caller, "Order", &document(10)).await.unwrap();
    assert_eq!(created.compatibility(), Compatibility::Backward);
    let order = EventType { name: "paid".to_owned(), schema_id: "Order".to_owned(), ..EventType::default() };
    let request = CreateEventTypeRequest { event_type: Some(order), ..Default::default() };
    rpc(caller.event_types.clone().create_event_type(request)).await.unwrap();
    let sink = caller.sink(webhook("https://example.com/hook")).await.unwrap();
    let version = Some(fanfare_proto::v1::selector::Version::SchemaVersion(1));
    let selectors = vec![Selector { r#type: "paid".to_owned(), version }];
    let subscription = Some(Subscription { sink_id: sink.id, selectors, ..Subscription::default() });
    let request = CreateSubscriptionRequest { subscription, ..Default::default() };
    let subscribed = rpc(caller.subscriptions.clone().create_subscription(request)).await.unwrap();

    let add = async |max, force| {
        let (schema_id, document) = ("Order".to_owned(), document(max));
        let request = CreateSchemaVersionRequest { schema_id, document, force, ..Default::default() };
        rpc(caller.schemas.clone().create_schema_version(request)).await
    };
    let before = node.catalog.view();
    let rejected = add(5, true).await.unwrap_err();
    assert_eq!(summary(&rejected), (Code::FailedPrecondition, "SCHEMA_INCOMPATIBLE".to_owned()));
    assert!(rejected.message().contains("sets maxLength to 5 instead of 10"), "{rejected}");
    assert_eq!(node.catalog.view(), before);
    let pinned = subscribed.subscription.unwrap().id;
    let breaking = add(20, false).await.unwrap_err();
    assert!(breaking.message().contains(&pinned), "{breaking}");
    assert_eq!(add(20, true).await.unwrap().subscription_ids, [pinned]);

    let schema = Schema { id: "Order".to_owned(), compatibility: 4, ..Schema::default() };
    let update = |schema| UpdateSchemaRequest { schema: Some(schema), update_mask: None };
    let updated = rpc(caller.schemas.clone().update_schema(update(schema.clone()))).await.unwrap();
    assert_eq!(updated.schema.unwrap().compatibility(), Compatibility::None);
    add(5, false).await.expect("compatibility is no longer checked");
    let unknown =
        rpc(caller.schemas.clone().update_schema(update(Schema { compatibility: 9, ..schema }))).await;
    assert_eq!(summary(&unknown.unwrap_err()).1, "REQUEST_INVALID");
}

#[tokio::test]
async fn unusable_documents_are_rejected_and_not_stored() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let long = format!("{{\"description\": \"{}\"}}", "x".repeat(3000));
    let huge = " ".repeat((1 << 20) + 1);
    let table = [
        ("", "REQUEST_INVALID", "document"),
        ("{", "SCHEMA_INVALID", "document"),
        (r#"{"type": "strnig"}"#, "SCHEMA_INVALID", "document#/type"),
        (
            r#"{"properties": {"a": {"pattern": "(?<!x"}}}"#,
            "SCHEMA_INVALID",
            "document#/properties/a/pattern",
        ),
        (r#"{"$ref": "https://example.com/s.json"}"#, "SCHEMA_REMOTE_REFERENCE", "document"),
        (r#"{"$schema": "https://example.com/dialect"}"#, "SCHEMA_INVALID", "document#/$schema"),
        ("17", "SCHEMA_INVALID", "document"),
        (r##"{"$ref": "#/$defs/none"}"##, "SCHEMA_INVALID", "document"),
        (&huge, "SCHEMA_TOO_LARGE", "document"),
        (&long, "SCHEMA_TOO_LARGE", "document"),
    ];
    for (document, reason, place) in table {
        let status = create(&caller, "Order", document).await.unwrap_err();
        assert_eq!(summary(&status), (Code::InvalidArgument, reason.to_owned()), "{place}: {status}");
        assert_eq!(field(&status), place);
    }
    let too_large = create(&caller, "Order", &huge).await.unwrap_err();
    assert!(
        too_large.message().contains("at most 2000"),
        "the error names the configured limit: {too_large}"
    );
    let remote = create(&caller, "Order", r#"{"$ref": "https://example.com/s.json"}"#).await.unwrap_err();
    assert!(remote.message().contains("https://example.com/s.json"), "the error names the URL");
    assert_eq!(field(&create(&caller, "a b", "{}").await.unwrap_err()), "schema.id");
    let list = rpc(caller.schemas.clone().list_schemas(ListSchemasRequest::default())).await.unwrap();
    assert_eq!(list.schemas, []);
}

#[tokio::test]
async fn a_schema_in_use_is_not_deleted() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    create(&caller, "Order", "{}").await.unwrap();
    let event_type =
        EventType { name: "order".to_owned(), schema_id: "Order".to_owned(), ..EventType::default() };
    let request = CreateEventTypeRequest { event_type: Some(event_type), ..Default::default() };
    rpc(caller.event_types.clone().create_event_type(request)).await.unwrap();
    let delete = || DeleteSchemaRequest { id: "Order".to_owned(), ..Default::default() };
    let mut client = caller.schemas.clone();
    let used = rpc(client.delete_schema(delete())).await.unwrap_err();
    assert_eq!(summary(&used), (Code::FailedPrecondition, "SCHEMA_IN_USE".to_owned()));
    assert!(used.message().contains("order"), "{used}");
    let request = DeleteEventTypeRequest { name: "order".to_owned(), ..Default::default() };
    rpc(caller.event_types.clone().delete_event_type(request)).await.unwrap();
    rpc(client.delete_schema(delete())).await.unwrap();
}
