//! Tests CloudEvents over HTTP.

use fanfare_proto::v1::GetEventRequest;
use http::{StatusCode, header};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tonic::body::Body as TonicBody;
use tower::ServiceExt;

use super::*;

const STRUCTURED: (&str, &str) = ("content-type", "application/cloudevents+json");
const BATCH: (&str, &str) = ("content-type", "application/cloudevents-batch+json");

async fn post(
    node: &Node,
    key: &str,
    headers: &[(&str, &str)],
    body: impl Into<bytes::Bytes>,
) -> (StatusCode, Value) {
    let mut request = http::Request::post("/events").header(header::AUTHORIZATION, format!("Bearer {key}"));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request =
        request.body(TonicBody::new(http_body_util::Full::<bytes::Bytes>::from(body.into()))).unwrap();
    let response = timeout(DEADLINE, node.channel.clone().oneshot(request)).await.unwrap().unwrap();
    let (status, content_type) = (response.status(), response.headers()[header::CONTENT_TYPE].clone());
    let expected = if status.is_success() { "application/json" } else { "application/problem+json" };
    assert_eq!(content_type, expected);
    let body = timeout(DEADLINE, response.into_body().collect()).await.unwrap().unwrap().to_bytes();
    (status, serde_json::from_slice(&body).unwrap())
}

/// Reads the stored event over gRPC.
async fn stored(caller: &Caller, id: &str) -> CloudEvent {
    let request = GetEventRequest { id: id.to_owned(), source: "/shop".to_owned() };
    let found = timeout(DEADLINE, caller.reader.clone().get_event(request)).await.unwrap().unwrap();
    found.into_inner().event.unwrap().event.unwrap()
}

fn text(event: &CloudEvent, name: &str) -> String {
    match event.attributes.get(name).and_then(|value| value.attr.clone()) {
        Some(Attr::CeString(text)) => text,
        other => panic!("{name}: {other:?}"),
    }
}

#[tokio::test]
async fn events_are_stored_unchanged_in_every_mode() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let structured = r#"{"specversion":"1.0","id":"s","source":"/shop","type":"paid","time":"2026-01-31T12:00:00.5Z",
        "subject":"o-1","urgent":true,"tries":3,"nothing":null,"data":{"total": 1.50}}"#;
    let first = json!({ "partition": caller.partition, "offset": 0, "duplicate": false });
    assert_eq!(post(&node, &caller.key, &[STRUCTURED], structured).await, (StatusCode::OK, first));
    let event = stored(&caller, "s").await;
    assert_eq!(event.data, Some(Data::TextData(r#"{"total": 1.50}"#.to_owned())), "the bytes are unchanged");
    assert_eq!(text(&event, "subject"), "o-1");
    assert_eq!(event.attributes["urgent"].attr, Some(Attr::CeBoolean(true)));
    assert_eq!(event.attributes["tries"].attr, Some(Attr::CeInteger(3)));
    let time = prost_types::Timestamp { seconds: 1_769_860_800, nanos: 500_000_000 };
    assert_eq!(event.attributes["time"].attr, Some(Attr::CeTimestamp(time)));
    assert!(!event.attributes.contains_key("nothing"));

    let headers = [
        ("content-type", "image/png"),
        ("ce-specversion", "1.0"),
        ("ce-id", "b"),
        ("ce-source", "/shop"),
        ("ce-type", "paid"),
        ("ce-subject", "caf%C3%A9"),
        ("x-other", "not an event attribute"),
    ];
    let (status, response) = post(&node, &caller.key, &headers, vec![0xff, 0]).await;
    assert_eq!((status, &response["offset"]), (StatusCode::OK, &json!(1)), "{response}");
    let event = stored(&caller, "b").await;
    assert_eq!(event.data, Some(Data::BinaryData(vec![0xff, 0].into())));
    assert_eq!(
        (text(&event, "subject"), text(&event, "datacontenttype")),
        ("café".into(), "image/png".into())
    );
    assert_eq!(event.attributes.len(), 2);
}

#[tokio::test]
async fn batch_reports_every_outcome_and_can_be_resent() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let event = |id: &str, event_type: &str| json!({ "specversion": "1.0", "id": id, "source": "/shop", "type": event_type, "data_base64": "AAE=" });
    let batch = json!([event("a", "paid"), event("b", "unknown"), event("c", "paid")]).to_string();
    let (status, response) = post(&node, &caller.key, &[BATCH], batch).await;
    assert_eq!((status, &response["reason"]), (StatusCode::NOT_FOUND, &json!("EVENT_TYPE_UNKNOWN")));
    let results = response["results"].as_array().unwrap();
    assert_eq!((&results[0]["offset"], &results[2]["offset"]), (&json!(0), &json!(1)));
    assert_eq!(results[1]["errors"][0]["field"], "type");

    let batch = json!([event("a", "paid"), event("c", "paid"), event("d", "paid")]).to_string();
    let (status, response) = post(&node, &caller.key, &[BATCH], batch).await;
    let duplicates: Vec<_> =
        response["results"].as_array().unwrap().iter().map(|result| result["duplicate"] == true).collect();
    assert_eq!((status, duplicates), (StatusCode::OK, vec![true, true, false]));
    assert_eq!(post(&node, &caller.key, &[BATCH], "[]").await, (StatusCode::OK, json!({ "results": [] })));
}

#[tokio::test]
async fn a_retry_of_an_event_with_many_attributes_is_a_duplicate() {
    let node = Node::new().await;
    let key = node.caller("acme").await.key;
    let event =
        r#"{"specversion":"1.0","id":"1","source":"/shop","type":"paid","a":1,"b":2,"c":3,"d":4,"e":5}"#;
    for attempt in 0..5 {
        for line in ["POST /events", "POST /api/v1/events"] {
            let response = node.http(&key, line, &[STRUCTURED], event).await;
            assert_eq!(response.status, 200, "attempt {attempt}: {response:?}");
        }
    }
}

#[tokio::test]
async fn the_webhook_handshake_allows_any_sender() {
    let node = Node::new().await;
    let response =
        node.http("", "OPTIONS /events", &[("webhook-request-origin", "sender.example")], "").await;
    assert_eq!((response.status, response.headers["webhook-allowed-origin"].as_bytes()), (200, &b"*"[..]));
}

#[tokio::test]
async fn invalid_request_names_field_and_stores_nothing() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let with = |name: &str, value: Value| {
        let mut event = json!({ "specversion": "1.0", "id": "1", "source": "/shop", "type": "paid" });
        event[name] = value;
        event.to_string()
    };
    let structured = [
        (with("id", json!(7)), "id"),
        (with("id", json!("")), "id"),
        (with("time", json!("yesterday")), "time"),
        (with("n", json!(1.5)), "n"),
        (with("list", json!([1])), "list"),
        (with("data_base64", json!("?")), "data_base64"),
        (with("Upper", json!("x")), r#"attributes["Upper"]"#),
    ];
    for (body, field) in structured {
        let (status, response) = post(&node, &caller.key, &[STRUCTURED], body).await;
        assert_eq!(
            (status, &response["errors"][0]["field"]),
            (StatusCode::BAD_REQUEST, &json!(field)),
            "{response}"
        );
    }
    let json = ("content-type", "application/json");
    let others = [
        (vec![STRUCTURED], "{", 400, "REQUEST_INVALID"),
        (vec![BATCH], "{}", 400, "REQUEST_INVALID"),
        (vec![json], "{}", 400, "REQUEST_INVALID"),
        (vec![("content-type", "application/cloudevents+avro")], "{}", 415, "MEDIA_TYPE_UNSUPPORTED"),
        (vec![STRUCTURED, ("content-encoding", "gzip")], "{}", 400, "REQUEST_MALFORMED"),
        (vec![STRUCTURED, ("content-encoding", "br")], "{}", 415, "MEDIA_TYPE_UNSUPPORTED"),
    ];
    for (headers, body, status, reason) in others {
        let response = post(&node, &caller.key, &headers, body).await;
        assert_eq!((response.0.as_u16(), &response.1["reason"]), (status, &json!(reason)), "{headers:?}");
    }
    let large = with("data", json!("x".repeat(LIMITS.request_bytes_max)));
    let (status, response) = post(&node, &caller.key, &[STRUCTURED], large).await;
    assert_eq!((status, &response["reason"]), (StatusCode::PAYLOAD_TOO_LARGE, &json!("REQUEST_TOO_LARGE")));
    let reader = new_key(&node.catalog, caller.tenant.account(), fanfare_catalog::Role::Reader).await;
    for (key, status) in [("nonsense", StatusCode::UNAUTHORIZED), (&reader, StatusCode::FORBIDDEN)] {
        assert_eq!(post(&node, key, &[STRUCTURED], with("data", json!(1))).await.0, status);
    }
    let high = node.events.iter().map(|events| events.positions().borrow().high_watermark.0).sum::<u64>();
    assert_eq!(high, 0);
}

#[tokio::test]
async fn server_sent_events_resume_after_last_id_and_end_on_revocation() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    for id in ["1", "2"] {
        let event =
            json!({ "specversion": "1.0", "id": id, "source": "/shop", "type": "paid", "data": { "a": 1 } });
        assert_eq!(post(&node, &caller.key, &[STRUCTURED], format!("{event:#}")).await.0, StatusCode::OK);
    }
    let open = async |key: &str, query: &str| {
        let request = http::Request::get(format!("/events?{query}"))
            .header(header::AUTHORIZATION, format!("Bearer {key}"))
            .header("last-event-id", "0@1");
        node.channel.clone().oneshot(request.body(TonicBody::empty()).unwrap()).await.unwrap()
    };
    let text = async |response: http::Response<TonicBody>| {
        let body = timeout(DEADLINE, response.into_body().collect()).await.unwrap().unwrap().to_bytes();
        String::from_utf8(body.into()).unwrap()
    };
    let read = text(open(&caller.key, "from=earliest&follow=false").await).await;
    let events: Vec<Value> = read
        .lines()
        .filter_map(|line| line.strip_prefix("data: "))
        .map(|json| json.parse().unwrap())
        .collect();
    assert!(events.len() == 1 && events[0]["id"] == "2" && read.ends_with("id: 0@2\n\n"), "{read}");
    assert_eq!(open(&caller.key, "from=soon").await.status(), StatusCode::BAD_REQUEST);
    assert_eq!(open(&caller.key, "type=never").await.status(), StatusCode::NOT_FOUND);
    assert_eq!(open(&caller.key, "type=pa*").await.status(), StatusCode::BAD_REQUEST);
    for (wildcard, count) in [("*", 1), ("order.*", 0)] {
        let response = open(&caller.key, &format!("type={wildcard}&follow=false")).await;
        assert_eq!(response.headers()["x-accel-buffering"], "no");
        assert_eq!(text(response).await.matches("data: ").count(), count);
    }
    let publisher = new_key(&node.catalog, caller.tenant.account(), fanfare_catalog::Role::Publisher).await;
    assert_eq!(open(&publisher, "").await.status(), StatusCode::FORBIDDEN);
    let following = open(&caller.key, "").await;
    node.catalog.revoke_key(caller.tenant.account(), caller.tenant.key()).await.unwrap();
    assert!(text(following).await.contains("KEY_INVALID"));
}
