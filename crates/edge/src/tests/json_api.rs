//! The JSON API, as an HTTP client sees it.

use std::io::Write;

use fanfare_api::{BodyBinding, MethodExt};
use flate2::{Compression, write::GzEncoder};
use serde_json::{Value, json};

use super::{
    http_client::{HttpResponse, JSON},
    *,
};

/// A node and the admin key of one account.
struct Api {
    node: Node,
    caller: Caller,
}

impl Api {
    async fn new() -> Self {
        Self::start(NodeOptions::default()).await
    }

    async fn start(options: NodeOptions) -> Self {
        let node = Node::start(NodeOptions { clock_step_ms: 1, ..options }).await;
        Self { caller: node.caller("acme").await, node }
    }

    /// Sends a request such as `GET sinks`. A `Null` body is omitted.
    async fn send_with(&self, line: &str, headers: &[(&str, &str)], body: &Value) -> HttpResponse {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.node
            .http(&self.caller.key, &line.replacen(' ', " /api/v1/", 1), &[&[JSON], headers].concat(), body)
            .await
    }

    async fn send(&self, line: &str, body: &Value) -> HttpResponse {
        self.send_with(line, &[], body).await
    }

    async fn expect(&self, status: u16, line: &str, body: &Value) -> Value {
        let response = self.send(line, body).await;
        assert_eq!(response.status, status, "{line}: {}", response.body);
        response.body
    }

    async fn get(&self, path: &str) -> Value {
        self.expect(200, &format!("GET {path}"), &Value::Null).await
    }

    /// Creates a resource and returns its path.
    async fn create(&self, collection: &str, body: &Value) -> String {
        let created = self.expect(201, &format!("POST {collection}"), body).await;
        format!("{collection}/{}", created["id"].as_str().unwrap())
    }
}

fn webhook() -> Value {
    json!({ "webhook": { "destination": "https://example.com/hook" } })
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test]
async fn the_main_path_works_from_schema_to_published_event() {
    let api = Api::new().await;
    let document = json!({ "type": "object", "required": ["total"] });
    api.create("schemas", &json!({ "id": "Order", "document": document })).await;
    assert_eq!(api.get("schemas/Order/versions/1").await["document"], document);
    api.expect(201, "POST event-types", &json!({ "name": "order.paid", "schemaId": "Order" })).await;

    let sink = api.expect(201, "POST sinks", &webhook()).await;
    assert!(sink["webhook"]["signingSecret"].as_str().unwrap().starts_with("whsec_"));
    let event = json!({ "specversion": "1.0", "id": "a/1", "source": "/shop", "type": "order.paid", "data": { "total": 5 } });
    let published = api.expect(200, "POST events", &event).await;
    assert_eq!(
        published,
        json!({ "position": { "partition": api.caller.partition, "offset": 0 }, "duplicate": false })
    );
    assert_eq!(api.get("events/a%2F1?source=/shop").await["event"], event);

    let selectors = json!([{ "type": "order.paid" }]);
    let subscription = json!({ "sinkId": sink["id"], "selectors": selectors, "start": { "earliest": {} } });
    let subscription = api.create("subscriptions", &subscription).await;
    let delivered = async || {
        anyhow::ensure!(api.get(&format!("{subscription}/stats")).await["delivered"] == 1, "not delivered");
        Ok(())
    };
    fanfare_testkit::eventually("the delivery", DEADLINE, &delivered).await.unwrap();
    assert_eq!(api.expect(200, &format!("POST {subscription}/pause"), &Value::Null).await["paused"], true);

    let delete_sink = format!("DELETE sinks/{}", sink["id"].as_str().unwrap());
    assert_eq!(api.send(&delete_sink, &Value::Null).await.problem(), (409, "SINK_IN_USE", ""));
    assert_eq!(api.expect(200, &format!("DELETE {subscription}"), &Value::Null).await["cancelled"], 0);
    assert_eq!(api.expect(204, &delete_sink, &Value::Null).await, Value::Null);
    assert_eq!(api.send(&delete_sink, &Value::Null).await.problem(), (404, "SINK_UNKNOWN", ""));
}

#[tokio::test]
async fn patch_changes_exactly_the_members_that_it_contains() {
    let api = Api::new().await;
    let headers = json!([{ "name": "x-key", "value": "secret" }]);
    let webhook =
        json!({ "destination": "https://example.com/?token=1", "batchEvents": true, "headers": headers });
    let path = api
        .create("sinks", &json!({ "description": "a", "webhook": webhook, "delivery": { "attemptsMax": 3 } }))
        .await;
    let patch = async |body: Value| api.expect(200, &format!("PATCH {path}"), &body).await;

    let mut expected = api.get(&path).await;
    expected["description"] = "b".into();
    let without_versions = |mut sink: Value| {
        sink.as_object_mut().unwrap().retain(|name, _| name != "etag" && name != "updateTime");
        sink
    };
    assert_eq!(
        without_versions(patch(expected.clone()).await),
        without_versions(expected),
        "read, edit, write"
    );

    let sink = patch(json!({ "description": "", "webhook": { "batchEvents": false } })).await;
    assert_eq!((&sink["description"], &sink["webhook"]["batchEvents"]), (&json!(""), &json!(false)));
    assert_eq!(
        (&sink["webhook"]["headers"], &sink["delivery"]["attemptsMax"]),
        (&json!([{ "name": "x-key" }]), &json!(3))
    );
    let sink = patch(json!({ "webhook": { "headers": [] }, "delivery": null })).await;
    assert_eq!((&sink["webhook"]["headers"], &sink["delivery"]["attemptsMax"]), (&json!([]), &json!(0)));
}

#[tokio::test]
async fn if_match_rejects_a_change_to_a_resource_that_changed_since_it_was_read() {
    let api = Api::new().await;
    let path = api.create("sinks", &webhook()).await;
    let read = api.send(&format!("GET {path}"), &Value::Null).await;
    let etag = read.headers["etag"].to_str().unwrap();
    assert_eq!(etag, format!("\"{}\"", read.body["etag"].as_str().unwrap()));

    let (patch, change) = (format!("PATCH {path}"), json!({ "description": "new" }));
    assert_eq!(api.send_with(&patch, &[("if-match", &format!("W/{etag}"))], &change).await.status, 200);
    for (line, body) in [(&patch, &change), (&format!("DELETE {path}"), &Value::Null)] {
        assert_eq!(
            api.send_with(line, &[("if-match", etag)], body).await.problem(),
            (412, "ETAG_MISMATCH", "")
        );
    }
    let negated = api.send_with(&patch, &[("if-none-match", "*")], &change).await;
    assert_eq!(negated.problem(), (400, "REQUEST_INVALID", "If-None-Match"));
    let unconditional =
        api.send_with(&format!("POST {path}/test"), &[("if-match", etag)], &Value::Null).await;
    assert_eq!(unconditional.problem(), (400, "REQUEST_INVALID", "If-Match"));
}

#[tokio::test]
async fn a_repeated_idempotency_key_creates_nothing_and_lists_are_paged() {
    let api = Api::new().await;
    let create =
        async |key, body: &Value| api.send_with("POST sinks", &[("idempotency-key", key)], body).await;
    let first = create("1", &webhook()).await.body;
    assert_eq!(create("1", &webhook()).await.body["id"], first["id"]);
    let other = json!({ "webhook": { "destination": "https://example.com/other" } });
    assert_eq!(create("1", &other).await.problem(), (409, "REQUEST_ID_REUSED", "Idempotency-Key"));
    create("2", &other).await;

    let page = api.get("sinks?pageSize=1").await;
    let last =
        api.get(&format!("sinks?page_size=1&pageToken={}", page["nextPageToken"].as_str().unwrap())).await;
    assert_ne!(page["sinks"][0]["id"], last["sinks"][0]["id"]);
    assert_eq!((last["sinks"].as_array().unwrap().len(), &last["nextPageToken"]), (1, &json!("")));
}

#[tokio::test]
async fn bad_input_names_the_field_and_changes_nothing() {
    let api = Api::new().await;
    let sink = api.create("sinks", &webhook()).await;
    let before = (api.get("sinks").await, api.get("event-types").await);
    let (patch, rotate) = (format!("PATCH {sink}"), format!("POST {sink}/rotate-secret"));
    for (line, body, field) in [
        ("POST sinks", Value::Null, "body"),
        ("POST sinks", json!([]), "body"),
        ("POST sinks", json!({ "webhok": {} }), "webhok"),
        ("POST sinks", json!({ "id": "DG1" }), "id"),
        ("POST sinks", json!({ "webhook": { "destination": "ftp://example.com" } }), "webhook.destination"),
        ("POST sinks?requestId=1", webhook(), "requestId"),
        ("POST events", json!({ "id": "1", "source": "/shop", "type": "paid" }), "specversion"),
        ("POST schemas", json!({ "id": "A", "document": { "type": 1 } }), "document#/type"),
        ("GET sinks?pageSize=-1", Value::Null, "pageSize"),
        ("GET sinks?pageSize=1&page_size=2", Value::Null, "page_size"),
        ("GET sinks?pageToken=nonsense", Value::Null, "pageToken"),
        ("GET sinks?limit=1", Value::Null, "limit"),
        ("GET sinks", json!({ "pageSize": 1 }), "body"),
        ("GET attempts?outcomes=ok", Value::Null, "outcomes"),
        ("GET attempts?times.startTime=today", Value::Null, "times.startTime"),
        ("GET schemas/A/versions/latest", Value::Null, "version"),
        ("PATCH event-types/paid", json!({ "name": "other" }), "name"),
        (&patch, json!({ "description": "new", "accountId": "AC1" }), "accountId"),
        (
            &patch,
            json!({ "description": "new", "delivery": { "attemptsMax": 5000 } }),
            "delivery.attemptsMax",
        ),
        (&rotate, json!({ "etag": "1" }), "etag"),
    ] {
        let response = api.send(line, &body).await;
        let (status, _, named) = response.problem();
        assert_eq!((status, named), (400, field), "{line} {body}: {}", response.body);
    }
    assert_eq!((api.get("sinks").await, api.get("event-types").await), before);
}

#[tokio::test]
async fn bodies_may_be_gzipped_and_are_limited_after_decompression() {
    let Api { node, caller } = Api::new().await;
    let (json, gzipped) = (webhook().to_string(), [JSON, ("content-encoding", "gzip")]);
    let post = async |headers: &[_], body: Vec<u8>| {
        node.http(&caller.key, "POST /api/v1/sinks", headers, body).await
    };
    assert_eq!(post(&gzipped, gzip(json.as_bytes())).await.status, 201);

    let padded = json.clone() + &" ".repeat(2 << 20);
    assert_eq!(post(&gzipped, gzip(padded.as_bytes())).await.problem(), (413, "REQUEST_TOO_LARGE", "body"));
    assert_eq!(post(&[JSON], padded.into()).await.problem(), (413, "REQUEST_TOO_LARGE", "body"));
    let mut truncated = gzip(json.as_bytes());
    truncated.pop();
    assert_eq!(post(&gzipped, truncated).await.problem(), (400, "REQUEST_MALFORMED", "body"));
}

#[tokio::test]
async fn every_route_checks_the_key_and_role_before_it_reads_the_request() {
    let Api { node, caller } = Api::new().await;
    let reader = new_key(&node.catalog, caller.tenant.account(), fanfare_catalog::Role::Reader).await;
    for route in fanfare_api::routes() {
        let path: Vec<_> =
            route.path.split('/').map(|part| if part.starts_with('{') { "1" } else { part }).collect();
        let line = format!("{} {}?unknown", route.verb.name().to_uppercase(), path.join("/"));
        let body = if route.body == BodyBinding::None { "" } else { "{" };
        let anonymous = node.http("", &line, &[JSON], body).await;
        assert_eq!(anonymous.problem(), (401, "KEY_MISSING", ""), "{line}");
        assert_eq!(anonymous.headers["www-authenticate"], "Bearer");
        let is_allowed = crate::permission::allows(fanfare_catalog::Role::Reader, route.method.permission());
        assert_eq!(
            node.http(&reader, &line, &[JSON], body).await.status,
            if is_allowed { 400 } else { 403 },
            "{line}"
        );
    }
}

#[tokio::test]
async fn changes_over_http_and_grpc_share_one_rate_limit() {
    use fanfare_proto::v1::{DeleteSinkRequest, sink_service_client::SinkServiceClient};
    let change_limits = ChangeLimits { per_second: 1, burst: 3, running_max: 8 };
    let api = Api::start(NodeOptions { change_limits, ..NodeOptions::default() }).await;
    let mut sinks =
        SinkServiceClient::with_interceptor(api.node.channel.clone(), Bearer(api.caller.key.clone()));
    // The bucket can refill between the two calls, so try until one HTTP request follows a rejection closely enough.
    let rejected = async {
        loop {
            while sinks.delete_sink(DeleteSinkRequest::default()).await.unwrap_err().code()
                != Code::ResourceExhausted
            {}
            let response = api.send("DELETE sinks/DG1", &Value::Null).await;
            if response.status == 429 {
                return response;
            }
        }
    };
    assert_eq!(timeout(DEADLINE, rejected).await.unwrap().headers["retry-after"], "1");
}

#[tokio::test]
async fn the_openapi_document_describes_every_route_and_its_references_resolve() {
    fn check_references(document: &Value, value: &Value) {
        if let Some(reference) = value.get("$ref").and_then(Value::as_str) {
            assert!(document.pointer(&reference[1..]).is_some(), "{reference}");
        }
        let children = value.as_object().into_iter().flat_map(|object| object.values());
        children
            .chain(value.as_array().into_iter().flatten())
            .for_each(|child| check_references(document, child));
    }
    let document = Node::new().await.http("", "GET /api/v1/openapi.json", &[], "").await.body;
    check_references(&document, &document);
    for route in fanfare_api::routes() {
        let summary = document["paths"][&route.path][route.verb.name()]["summary"].as_str();
        assert!(summary.is_some_and(|summary| !summary.is_empty()), "{}", route.path);
    }
    let schemas = &document["components"]["schemas"];
    assert_eq!(schemas["SubscriptionInput"]["required"], json!(["sinkId", "selectors"]));
    assert_eq!(schemas["SubscriptionPatch"]["required"], json!([]));
    assert!(schemas["Subscription"]["properties"]["start"].is_null(), "start is input-only");
    assert!(schemas["SubscriptionInput"]["properties"]["paused"].is_null(), "paused is output-only");
}

#[tokio::test]
async fn names_are_accepted_wherever_ids_are() {
    let api = Api::new().await;
    let named = json!({ "name": "orders", "webhook": webhook()["webhook"] });
    let sink = api.expect(201, "POST sinks", &named).await;
    assert_eq!(api.send("POST sinks", &named).await.problem(), (409, "SINK_EXISTS", "name"));
    assert_eq!(api.get("sinks/orders").await["id"], sink["id"]);
    assert_eq!(api.expect(200, "POST sinks/orders/rotate-secret", &Value::Null).await["name"], "orders");

    let billing = json!({ "name": "billing", "sinkId": "orders", "selectors": [{ "type": "*" }] });
    let subscription = api.expect(201, "POST subscriptions", &billing).await;
    assert_eq!(subscription["sinkId"], sink["id"]);
    assert_eq!(api.get("subscriptions/billing/stats").await["subscriptionId"], subscription["id"]);
    assert_eq!(api.expect(200, "POST subscriptions/billing/pause", &Value::Null).await["name"], "billing");

    api.expect(200, "PATCH sinks/orders", &json!({ "id": sink["id"], "name": "shop" })).await;
    assert_eq!(api.send("GET sinks/orders", &Value::Null).await.problem(), (404, "SINK_UNKNOWN", ""));
    assert_eq!(api.expect(200, "PATCH sinks/shop", &json!({ "description": "new" })).await["name"], "shop");
    api.expect(200, "PATCH sinks/shop", &json!({ "name": "" })).await;
    api.expect(404, "GET sinks/shop", &Value::Null).await;

    api.expect(200, "DELETE subscriptions/billing", &Value::Null).await;
    for path in [
        "subscriptions/billing/stats",
        "attempts?subscriptionId=billing",
        "dead-letters?subscriptionId=billing",
    ] {
        let response = api.send(&format!("GET {path}"), &Value::Null).await;
        assert_eq!(response.problem(), (404, "SUBSCRIPTION_UNKNOWN", ""), "{path}");
    }
}

#[tokio::test]
async fn a_repeated_request_never_reveals_a_later_secret() {
    let api = Api::new().await;
    let secret = async |line: &str, key: &str, body: &Value| {
        let response = api.send_with(line, &[("idempotency-key", key)], body).await;
        assert!(response.body["id"].is_string(), "{line}: {}", response.body);
        response.body["webhook"]["signingSecret"].as_str().map(str::to_owned)
    };
    let named = json!({ "name": "shop", "webhook": webhook()["webhook"] });
    let rotate = "POST sinks/shop/rotate-secret";
    for (line, key, body) in [("POST sinks", "create", &named), (rotate, "rotate", &Value::Null)] {
        let first = secret(line, key, body).await;
        assert!(first.is_some(), "{line}");
        assert_eq!(secret(line, key, body).await, first, "{line}");
        api.expect(200, rotate, &Value::Null).await;
        assert_eq!(secret(line, key, body).await, None, "{line}");
    }
}

#[tokio::test]
async fn patch_rejects_the_id_of_another_resource() {
    let api = Api::new().await;
    let subscription = json!({ "sinkId": "first", "selectors": [{ "type": "*" }] });
    for (collection, mut body) in [("sinks", webhook()), ("subscriptions", subscription)] {
        for name in ["first", "second"] {
            body["name"] = name.into();
            api.create(collection, &body).await;
        }
        let (path, other) = (format!("{collection}/first"), api.get(&format!("{collection}/second")).await);
        let patch = format!("PATCH {path}");
        for body in [json!({ "id": other["id"], "description": "wrong" }), other] {
            assert_eq!(api.send(&patch, &body).await.problem(), (400, "REQUEST_INVALID", "id"), "{patch}");
        }
        let mut edited = api.get(&path).await;
        assert_eq!(edited["description"], "");
        edited["description"] = "new".into();
        assert_eq!(api.expect(200, &patch, &edited).await["description"], "new");
    }
}

#[tokio::test]
async fn limits_can_be_read_edited_and_sent_back() {
    let mut api = Api::new().await;
    let account = api.caller.tenant.account();
    api.caller.key = new_key(&api.node.catalog, account, fanfare_catalog::Role::Operator).await;
    for (path, sinks_max) in [("limits", 7), ("accounts/acme/limits", 8)] {
        let (patch, mut edited) = (format!("PATCH {path}"), api.get(path).await);
        assert_eq!(api.expect(200, &patch, &edited).await, edited, "{path}");
        edited["own"]["sinksMax"] = sinks_max.into();
        let mut updated = api.expect(200, &patch, &edited).await;
        assert_eq!((&updated["own"], &updated["limits"]["sinksMax"]), (&edited["own"], &json!(sinks_max)));
        updated["limits"]["sinksMax"] = 9.into();
        assert_eq!(api.send(&patch, &updated).await.problem(), (400, "REQUEST_INVALID", "limits"));
    }
}
