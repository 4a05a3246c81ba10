//! Tests the REST API with form requests and JSON responses, as Twilio's libraries use it.

use base64::{Engine, engine::general_purpose::STANDARD};
use http::{Method, StatusCode, header};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tonic::body::Body as TonicBody;
use tower::ServiceExt;
use url::form_urlencoded;

use super::*;

const EXAMPLE: &str =
    r#"{"destination": "https://example.com/hook", "method": "POST", "batch_events": true}"#;

/// A caller that uses Basic authentication.
struct User<'a> {
    node: &'a Node,
    credential: String,
}

impl<'a> User<'a> {
    fn new(node: &'a Node, user: &str, password: &str) -> Self {
        Self { node, credential: format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))) }
    }

    fn of(node: &'a Node, caller: &Caller) -> Self {
        Self::new(node, &caller.tenant.account().to_string(), &caller.key)
    }

    async fn send(&self, method: Method, path: &str, form: &[(&str, &str)]) -> (StatusCode, Value) {
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
        let path = path.strip_prefix("https://node.test").unwrap_or(path);
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header(header::AUTHORIZATION, &self.credential)
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(TonicBody::new(http_body_util::Full::<bytes::Bytes>::from(form)))
            .unwrap();
        let response = self.node.channel.clone().oneshot(request).await.unwrap();
        let status = response.status();
        let body = timeout(DEADLINE, response.into_body().collect()).await.unwrap().unwrap().to_bytes();
        (status, if body.is_empty() { Value::Null } else { serde_json::from_slice(&body).unwrap() })
    }

    async fn get(&self, path: &str) -> (StatusCode, Value) {
        self.send(Method::GET, path, &[]).await
    }

    async fn post(&self, path: &str, form: &[(&str, &str)]) -> (StatusCode, Value) {
        self.send(Method::POST, path, form).await
    }

    async fn sink(&self) -> String {
        let form = [("Description", "A sink"), ("SinkConfiguration", EXAMPLE), ("SinkType", "webhook")];
        let (status, sink) = self.post("/v1/Sinks", &form).await;
        assert_eq!(status, StatusCode::CREATED, "{sink}");
        sink["sid"].as_str().unwrap().to_owned()
    }
}

fn error_codes(response: &(StatusCode, Value)) -> (u16, u64) {
    let (status, error) = response;
    assert_eq!(error["status"], status.as_u16(), "{error}");
    assert!(error["message"].is_string() && error["more_info"].is_string(), "{error}");
    assert_eq!(error.as_object().unwrap().len(), 4, "{error}");
    (status.as_u16(), error["code"].as_u64().unwrap())
}

#[tokio::test]
async fn sink_is_created_fetched_renamed_listed_and_deleted() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let user = User::of(&node, &caller);
    let sid = user.sink().await;
    let path = format!("/v1/Sinks/{sid}");
    let (status, sink) = user.get(&path).await;
    assert_eq!(
        (status, &sink["status"], &sink["sink_type"]),
        (StatusCode::OK, &json!("active"), &json!("webhook"))
    );
    let configuration =
        json!({ "destination": "https://example.com/hook", "method": "post", "batch_events": true });
    assert_eq!(sink["sink_configuration"], configuration);
    assert_eq!(sink["url"], format!("https://node.test{path}"));
    assert_eq!(sink["date_created"].as_str().unwrap().len(), "2026-01-01T00:00:00Z".len());

    let (status, renamed) = user.post(&path, &[("Description", "Another name")]).await;
    assert_eq!((status, &renamed["description"]), (StatusCode::OK, &json!("Another name")));
    assert_eq!(renamed["sink_configuration"], configuration);
    for (query, count) in [
        ("", 1),
        ("?InUse=true", 0),
        ("?InUse=True", 0),
        ("?InUse=False", 1),
        ("?InUse=false&Status=active", 1),
        ("?Status=failed", 0),
    ] {
        let (status, page) = user.get(&format!("/v1/Sinks{query}")).await;
        assert_eq!((status, page["sinks"].as_array().unwrap().len()), (StatusCode::OK, count), "{query}");
        assert_eq!(page["meta"]["key"], "sinks");
    }
    assert_eq!(user.send(Method::DELETE, &path, &[]).await, (StatusCode::NO_CONTENT, Value::Null));
    assert_eq!(error_codes(&user.get(&path).await), (404, 91001));
}

#[tokio::test]
async fn subscribed_events_are_separate_resources() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    node.event_type(&caller, "sent", None, EventTypeStatus::Available).await;
    let user = User::of(&node, &caller);
    let sink = user.sink().await;
    let form = [("Description", "Mine"), ("SinkSid", sink.as_str()), ("Types", r#"{"type": "paid"}"#)];
    let (status, subscription) = user.post("/v1/Subscriptions", &form).await;
    assert_eq!((status, &subscription["sink_sid"]), (StatusCode::CREATED, &json!(sink)), "{subscription}");
    let types = subscription["links"]["subscribed_events"].as_str().unwrap();
    assert_eq!(user.post(types, &[("Type", "sent")]).await.0, StatusCode::CREATED);
    assert_eq!(error_codes(&user.post(types, &[("Type", "sent")]).await), (400, 91101));
    assert_eq!(error_codes(&user.post(types, &[("Type", "never")]).await), (400, 91104));
    let (_, page) = user.get(types).await;
    let listed: Vec<_> = page["types"].as_array().unwrap().iter().map(|chosen| &chosen["type"]).collect();
    assert_eq!(listed, ["paid", "sent"]);
    let one = format!("{types}/paid");
    assert_eq!(user.get(&one).await.1["subscription_sid"], subscription["sid"]);
    assert_eq!(user.send(Method::DELETE, &one, &[]).await.0, StatusCode::NO_CONTENT);
    let missing = user.get(&one).await;
    assert_eq!(error_codes(&missing), (404, 20404));
    let resource = one.strip_prefix("https://node.test/v1").unwrap();
    assert_eq!(missing.1["message"], format!("The requested resource {resource} was not found"));
    let last = user.send(Method::DELETE, &format!("{types}/sent"), &[]).await;
    assert_eq!(error_codes(&last), (400, 91103));

    assert_eq!(
        error_codes(&user.send(Method::DELETE, &format!("/v1/Sinks/{sink}"), &[]).await),
        (400, 91007)
    );
    let path = subscription["url"].as_str().unwrap();
    assert_eq!(user.post(path, &[("Description", "Ours")]).await.1["description"], "Ours");
    assert_eq!(user.send(Method::DELETE, path, &[]).await.0, StatusCode::NO_CONTENT);
    assert_eq!(error_codes(&user.get(path).await), (404, 91102));
}

#[tokio::test]
async fn sink_configuration_has_twilios_fields_and_treats_null_as_absent() {
    let node = Node::new().await;
    let user = User::of(&node, &node.caller("acme").await);
    let (arn, role) = ("arn:aws:kinesis:us-east-1:123456789012:stream/a", "arn:aws:iam::123456789012:role/a");
    for (kind, given, shown) in [
        (
            "webhook",
            json!({ "destination": "https://example.com/", "method": null, "batch_events": null }),
            json!({ "destination": "https://example.com/", "method": "post", "batch_events": false }),
        ),
        (
            "kinesis",
            json!({ "arn": arn, "role_arn": role, "external_id": "secret" }),
            json!({ "arn": arn, "role_arn": role, "external_id": "***" }),
        ),
    ] {
        let form = [("Description", "x"), ("SinkType", kind), ("SinkConfiguration", &given.to_string())];
        assert_eq!(user.post("/v1/Sinks", &form).await.1["sink_configuration"], shown);
    }
}

#[tokio::test]
async fn schema_version_is_an_integer_and_changes_only_on_request() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    node.catalog.create_schema(caller.tenant, "Own", "", "{}").await.unwrap();
    node.event_type(&caller, "own", Some("Own"), EventTypeStatus::Available).await;
    node.event_type(&caller, "bare", None, EventTypeStatus::Available).await;
    let user = User::of(&node, &caller);
    let sink = user.sink().await;
    let types = [r#"{"type": "own"}"#, r#"{"type": "bare", "schema_version": 0}"#];
    let form = [("Description", "x"), ("SinkSid", &sink), ("Types", types[0]), ("Types", types[1])];
    let subscription = user.post("/v1/Subscriptions", &form).await.1;
    let types = subscription["links"]["subscribed_events"].as_str().unwrap();
    assert_eq!(user.get(&format!("{types}/bare")).await.1["schema_version"], 0);

    let version = r#"{"document": {"description": "The second version"}}"#.to_owned();
    let added =
        node.http(&caller.key, "POST /api/v1/schemas/Own/versions", &[http_client::JSON], version).await;
    assert_eq!(added.status, 201);
    for (form, pinned) in [(&[][..], 1), (&[("SchemaVersion", "0")], 1), (&[("SchemaVersion", "2")], 2)] {
        assert_eq!(user.post(&format!("{types}/own"), form).await.1["schema_version"], pinned, "{form:?}");
    }
}

#[tokio::test]
async fn each_test_event_has_its_own_id() {
    let node = Node::new().await;
    let user = User::of(&node, &node.caller("acme").await);
    let test = format!("/v1/Sinks/{}/Test", user.sink().await);
    let receiver = node.network.sink("https://example.com/hook");
    for _ in 0..2 {
        assert_eq!(user.post(&test, &[]).await.0, StatusCode::CREATED);
    }
    let events = receiver.delivered();
    let id = |index: usize| fanfare_model::Event::parse(&events[index].bytes).unwrap().id;
    assert_ne!(id(0), id(1));
}

#[tokio::test]
async fn schema_is_linked_from_its_type_and_publicly_readable() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let document = r#"{ "type": "object" }"#;
    node.catalog.create_schema(caller.tenant, "Order.Paid", "", document).await.unwrap();
    node.event_type(&caller, "order.paid", Some("Order.Paid"), EventTypeStatus::Deprecated).await;
    let user = User::of(&node, &caller);
    let (_, page) = user.get("/v1/Types?SchemaId=Order.Paid").await;
    let [event_type] = page["types"].as_array().unwrap().as_slice() else { panic!("{page}") };
    assert_eq!((&event_type["type"], &event_type["status"]), (&json!("order.paid"), &json!("deprecated")));
    assert_eq!(user.get(event_type["url"].as_str().unwrap()).await.1, *event_type);
    let (_, versions) = user.get(event_type["links"]["schema"].as_str().unwrap()).await;
    let version = &versions["schema_versions"][0];
    assert_eq!(user.get(version["url"].as_str().unwrap()).await.1, *version);
    assert_eq!(user.get("/v1/Schemas/Order.Paid").await.1["latest_version"], 1);
    let raw = version["raw"].as_str().unwrap();
    let anonymous = User::new(&node, "nobody", "");
    assert_eq!(anonymous.get(raw).await, (StatusCode::OK, serde_json::from_str(document).unwrap()));
    for wrong in [raw.replace("/1", "/2"), raw.replace("Paid", "Sent"), "/schemas/x".to_owned()] {
        assert_eq!(error_codes(&anonymous.get(&wrong).await), (404, 20404), "{wrong}");
    }
}

#[tokio::test]
async fn type_links_are_escaped_and_subscription_can_change_sink() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let user = User::of(&node, &caller);
    node.event_type(&caller, "p/q:r", None, EventTypeStatus::Available).await;
    let (old, new) = (user.sink().await, user.sink().await);
    let form = [("Description", "x"), ("SinkSid", &old), ("Types", r#"{"type": "p/q:r"}"#)];
    let created = user.post("/v1/Subscriptions", &form).await.1;
    let path = created["url"].as_str().unwrap();
    assert_eq!(user.post(path, &[("SinkSid", &new)]).await.1["sink_sid"], new);
    for list in ["/v1/Types".to_owned(), format!("{path}/SubscribedEvents")] {
        let page = user.get(&list).await.1;
        let listed = page["types"].as_array().unwrap().iter().find(|one| one["type"] == "p/q:r").unwrap();
        assert_eq!(user.get(listed["url"].as_str().unwrap()).await, (StatusCode::OK, listed.clone()));
    }
}

#[tokio::test]
async fn page_links_are_valid_only_for_their_list() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let user = User::of(&node, &caller);
    for _ in 0..5 {
        user.sink().await;
    }
    let (mut next, mut sids) = (Some("/v1/Sinks?PageSize=2&InUse=false".to_owned()), Vec::new());
    while let Some(path) = next.take() {
        let (status, page) = user.get(&path).await;
        assert_eq!(status, StatusCode::OK, "{page}");
        sids.extend(page["sinks"].as_array().unwrap().iter().map(|sink| sink["sid"].to_string()));
        next = page["meta"]["next_page_url"].as_str().map(str::to_owned);
    }
    let mut different = sids.clone();
    different.dedup();
    assert_eq!((sids.len(), different.len()), (5, 5));
    assert_eq!(user.get("/v1/Sinks?PageSize=2&Page=2").await.1["sinks"][0]["sid"].to_string(), sids[4]);
    let (_, page) = user.get("/v1/Sinks?PageSize=2").await;
    let token = page["meta"]["next_page_url"].as_str().unwrap().rsplit('=').next().unwrap();
    for wrong in
        [format!("Types?PageToken={token}"), "Sinks?PageSize=-1".to_owned(), "Sinks?Page=x".to_owned()]
    {
        assert_eq!(error_codes(&user.get(&format!("/v1/{wrong}")).await), (400, 91002), "{wrong}");
    }
}

#[tokio::test]
async fn key_identifies_caller_regardless_of_user_name() {
    let node = Node::new().await;
    let (caller, other) = (node.caller("acme").await, node.caller("other").await);
    let (key, secret) = (caller.tenant.key().to_string(), caller.key.rsplit('_').next().unwrap());
    let sid = User::of(&node, &caller).sink().await;
    for (user, password) in [(key.as_str(), secret), (&key, &caller.key)] {
        let (status, sink) = User::new(&node, user, password).get(&format!("/v1/Sinks/{sid}")).await;
        assert_eq!(status, StatusCode::OK, "{sink}");
    }
    let account = caller.tenant.account().to_string();
    for (user, password) in
        [(key.as_str(), other.key.as_str()), (&account, &other.key), (&account, secret), ("", &key)]
    {
        assert_eq!(
            error_codes(&User::new(&node, user, password).get("/v1/Sinks").await),
            (401, 20003),
            "{user}"
        );
    }
    assert_eq!(error_codes(&User::of(&node, &other).get(&format!("/v1/Sinks/{sid}")).await), (404, 91001));
    let reader = new_key(&node.catalog, caller.tenant.account(), fanfare_catalog::Role::Reader).await;
    let reader = User::new(&node, &account, &reader);
    assert_eq!(reader.get("/v1/Sinks").await.0, StatusCode::OK);
    assert_eq!(
        error_codes(&reader.send(Method::DELETE, &format!("/v1/Sinks/{sid}"), &[]).await),
        (403, 20003)
    );
}

#[tokio::test]
async fn invalid_requests_explain_the_error_and_change_nothing() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let user = User::of(&node, &caller);
    let sink = user.sink().await;
    let sinks = [
        ("", EXAMPLE, "webhook", 20001),
        ("x", "", "webhook", 91000),
        ("x", r#"["https://example.com", "POST", true]"#, "webhook", 91000),
        ("x", r#"{"destination": "https://example.com", "batch_event": true}"#, "webhook", 91000),
        ("x", EXAMPLE, "email", 91000),
        ("x", EXAMPLE, "kinesis", 91000),
        ("x", "no JSON", "webhook", 91000),
        ("x", r#"{"destination": ""}"#, "webhook", 91000),
        ("x", r#"{"destination": "http://10.0.0.1/"}"#, "webhook", 91000),
        ("x", r#"{"destination": "https://example.com", "method": "HEAD"}"#, "webhook", 91000),
    ];
    for (description, configuration, kind, code) in sinks {
        let form = [("Description", description), ("SinkConfiguration", configuration), ("SinkType", kind)];
        assert_eq!(error_codes(&user.post("/v1/Sinks", &form).await), (400, code), "{configuration} {kind}");
    }
    let subscriptions = [
        (sink.as_str(), "", 91103),
        (&sink, r#"[{"type": "paid"}]"#, 20001),
        (&sink, r#"{"type": "paid", "filter": "total > 1"}"#, 20001),
        (&sink, r#"{"type": "never"}"#, 91104),
        (&sink, r#"{"type": "old"}"#, 91101),
        ("DG1", r#"{"type": "paid"}"#, 91006),
    ];
    for (sink, types, code) in subscriptions {
        let form = [("Description", "x"), ("SinkSid", sink), ("Types", types)];
        assert_eq!(error_codes(&user.post("/v1/Subscriptions", &form).await), (400, code), "{sink} {types}");
    }
    assert_eq!(error_codes(&user.post("/v1/Subscriptions", &[("Description", "")]).await), (400, 91101));
    let filtered =
        [("Description", "x"), ("SinkSid", &sink), ("Types", r#"{"type": "paid"}"#), ("Filter", "x")];
    assert_eq!(error_codes(&user.post("/v1/Subscriptions", &filtered).await), (400, 20001));
    assert_eq!(error_codes(&user.get("/v1/Sinks/x").await), (400, 91006));
    assert_eq!(error_codes(&user.get("/v1/Nothing").await), (404, 20404));
    assert_eq!(error_codes(&user.send(Method::PUT, "/v1/Sinks", &[]).await), (405, 20004));
    let too_long = "x".repeat(5_000);
    assert_eq!(
        error_codes(&user.post(&format!("/v1/Sinks/{sink}"), &[("Description", &too_long)]).await),
        (400, 20001)
    );
    let long = "x".repeat(2 << 20);
    assert_eq!(error_codes(&user.post("/v1/Sinks", &[("Description", &long)]).await), (400, 20001));
    let view = node.catalog.view();
    let account = view.account(caller.tenant.account()).unwrap();
    assert_eq!((account.sinks.len(), account.subscriptions.len()), (1, 0));
}

#[tokio::test]
async fn operations_reject_unauthorized_roles_and_other_accounts() {
    use fanfare_catalog::Role::{Admin, Operator, Publisher, Reader};
    let node = Node::new().await;
    let (owner, other) = (node.caller("acme").await, node.caller("other").await);
    node.catalog.create_schema(owner.tenant, "Own", "", "{}").await.unwrap();
    node.event_type(&owner, "own", Some("Own"), EventTypeStatus::Available).await;
    let sink = User::of(&node, &owner).sink().await;
    let form = [
        ("Description", "x"),
        ("SinkSid", &sink),
        ("Types", r#"{"type": "own"}"#),
        ("Type", "paid"),
        ("SchemaVersion", "1"),
        ("TestId", "x"),
    ];
    let (_, subscription) = User::of(&node, &owner).post("/v1/Subscriptions", &form).await;
    let document: Value = include_str!("../twilio/openapi.json").parse().unwrap();
    let paths = document["paths"].as_object().unwrap().iter().filter(|(path, _)| path.starts_with("/v1/"));
    let mut operations = Vec::new();
    for (template, item) in paths {
        let sid = if template.contains("Sinks") { &sink } else { subscription["sid"].as_str().unwrap() };
        let path = template
            .replace("{Sid}", sid)
            .replace("{Type}", "own")
            .replace("{Id}", "Own")
            .replace("{Version}", "1");
        let methods = [Method::GET, Method::POST, Method::DELETE]
            .into_iter()
            .filter(|method| item.get(method.as_str().to_lowercase()).is_some());
        operations.extend(methods.map(|method| (method, path.clone(), template.contains('{'))));
    }
    assert_eq!(operations.len(), 22);
    for (caller, role) in [
        (&owner, Publisher),
        (&owner, Reader),
        (&other, Operator),
        (&other, Admin),
        (&other, Publisher),
        (&other, Reader),
    ] {
        let account = caller.tenant.account();
        let user = User::new(&node, &account.to_string(), &new_key(&node.catalog, account, role).await);
        let (revision, is_owner) = (node.catalog.view().revision, account == owner.tenant.account());
        for (method, path, names_object) in &operations {
            let expected = match (role, *method == Method::GET) {
                (Publisher, _) | (Reader, false) => 403,
                _ if *names_object && !is_owner => 404,
                (_, true) => 200,
                (_, false) => 400,
            };
            let (status, response) = user.send(method.clone(), path, &form).await;
            assert_eq!(
                (status.as_u16(), node.catalog.view().revision),
                (expected, revision),
                "{method} {path} by {role:?}: {response}"
            );
            assert!(
                is_owner || expected != 200 || !response.to_string().contains(&format!("{sink:?}")),
                "{response}"
            );
        }
    }
}

#[tokio::test]
async fn change_rate_limit_returns_twilio_code() {
    let change_limits = ChangeLimits { per_second: 1, burst: 1, running_max: 8 };
    let node = Node::start(NodeOptions { change_limits, ..NodeOptions::default() }).await;
    let user = User::of(&node, &node.caller("acme").await);
    let responses = futures_util::future::join_all((0..20).map(|_| user.post("/v1/Sinks", &[]))).await;
    assert!(responses.iter().any(|response| error_codes(response) == (429, 20429)));
}

#[tokio::test]
async fn updates_preserve_the_sink_name() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let user = User::of(&node, &caller);
    let sid = user.sink().await;
    let line = format!("PATCH /api/v1/sinks/{sid}");
    let named = node.http(&caller.key, &line, &[http_client::JSON], r#"{"name": "orders"}"#.to_owned()).await;
    assert_eq!(named.status, 200);
    assert_eq!(user.post(&format!("/v1/Sinks/{sid}"), &[("Description", "New")]).await.0, StatusCode::OK);
    assert_eq!(user.get("/v1/Sinks/orders").await.1["sid"], sid);
}
