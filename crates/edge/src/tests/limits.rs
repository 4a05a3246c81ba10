//! Tests that the HTTP entry points apply the same limits as gRPC.

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use serde_json::json;
use tower::ServiceExt;

use super::{http_client::JSON, *};
use crate::batch_limits::EVENTS_MAX;

const BATCH: (&str, &str) = ("content-type", "application/cloudevents-batch+json");
const STRUCTURED: (&str, &str) = ("content-type", "application/cloudevents+json");
const FORM: (&str, &str) = ("content-type", "application/x-www-form-urlencoded");

#[tokio::test]
async fn http_batch_has_a_limited_number_of_events_and_a_bounded_response() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let post = async |events| {
        node.http(&caller.key, "POST /events", &[BATCH], json!(vec![json!({}); events]).to_string()).await
    };
    assert_eq!(post(EVENTS_MAX + 1).await.problem(), (413, "REQUEST_TOO_LARGE", "events"));
    let response = post(EVENTS_MAX).await;
    assert_eq!(response.status, 400);
    assert!(response.body.to_string().len() < 4 << 20);
}

#[tokio::test]
async fn errors_do_not_repeat_long_input() {
    let node = Node::new().await;
    let (caller, long) = (node.caller("acme").await, "x".repeat(20_000));
    let event = json!({ "specversion": "1.0", "id": "a", "source": "/shop", "type": "paid", &long: {} });
    for (line, content_type, body) in [
        ("GET /v1/Sinks", FORM, format!("InUse={long}")),
        ("POST /v1/Sinks", FORM, format!("Description=a&SinkConfiguration={{}}&SinkType={long}")),
        ("POST /events", STRUCTURED, event.to_string()),
        ("POST /api/v1/sinks", JSON, json!({ &long: 1 }).to_string()),
    ] {
        let response = node.http(&caller.key, line, &[content_type], body).await;
        let bytes = response.body.to_string().len();
        assert!(response.status == 400 && bytes < 8 << 10, "{line}: {} with {bytes} bytes", response.status);
    }
}

#[tokio::test]
async fn key_that_is_revoked_while_the_body_arrives_is_rejected() {
    let node = Node::new().await;
    let account = node.caller("acme").await.tenant.account();
    for (path, content_type, body) in [
        ("/events", STRUCTURED, r#"{"specversion":"1.0","id":"a","source":"/shop","type":"paid"}"#),
        ("/api/v1/event-types", JSON, r#"{"name":"late"}"#),
        ("/v1/Sinks", FORM, "Description=late"),
    ] {
        let key = new_key(&node.catalog, account, fanfare_catalog::Role::Admin).await;
        let (catalog, id) = (node.catalog.clone(), node.catalog.authenticate(&key).unwrap().key());
        // The handler first polls the body after it has authenticated the request.
        let revoke = async move { catalog.revoke_key(account, id).await.unwrap() };
        let frames = stream::once(revoke).map(move |_| Ok::<_, Infallible>(Frame::data(Bytes::from(body))));
        let request = http::Request::post(path)
            .header("host", "node")
            .header("authorization", format!("Bearer {key}"))
            .header(content_type.0, content_type.1);
        let request = request.body(StreamBody::new(frames)).unwrap();
        let response = timeout(DEADLINE, node.router.clone().oneshot(request)).await.unwrap().unwrap();
        assert_eq!(response.status(), 401, "{path}");
    }
}
