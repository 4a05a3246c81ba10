//! Requests with a wrong path, method or media type must never look successful.

use super::{http_client::JSON, *};

const EVENT: &str = r#"{"specversion":"1.0","id":"1","source":"/shop","type":"paid"}"#;
const STRUCTURED: (&str, &str) = ("content-type", "application/cloudevents+json");

#[tokio::test]
async fn an_unknown_path_returns_404_with_or_without_a_key() {
    let node = Node::new().await;
    let key = node.caller("acme").await.key;
    for path in
        ["/", "/events/", "/event", "//events", "/api/events", "/readyz", "/api/v1/sinks/", "/api/v1/Sinks"]
    {
        for (key, method) in [(&*key, "POST"), ("", "POST"), ("wrong", "GET")] {
            let response = node.http(key, &format!("{method} {path}"), &[STRUCTURED], EVENT).await;
            assert_eq!(response.problem(), (404, "ROUTE_UNKNOWN", ""), "{method} {path}");
        }
    }
    for path in ["/v1/Types/", "/v1/types", "/v1/Sinks/1/2", "/v1/Types/%ff"] {
        let response = node.http(&key, &format!("GET {path}"), &[], "").await;
        assert_eq!((response.status, &response.body["code"]), (404, &20404.into()), "{path}");
    }
    assert!(node.events.iter().all(|events| events.positions().borrow().high_watermark.0 == 0));
}

#[tokio::test]
async fn a_wrong_method_returns_405_and_lists_the_allowed_ones() {
    let node = Node::new().await;
    for (line, allowed) in [
        ("PUT /events", "POST,GET,HEAD,OPTIONS"),
        ("PUT /api/v1/sinks/DG1", "GET,HEAD,PATCH,DELETE"),
        ("GET /api/v1/sinks/DG1/test", "POST"),
        ("PUT /v1/Sinks", "GET,HEAD,POST"),
        ("GET /fanfare.v1.SinkService/ListSinks", "POST"),
        ("GET /grpc.health.v1.Health/Check", "POST"),
    ] {
        let response = node.http("", line, &[], "").await;
        assert_eq!((response.status, response.headers["allow"].to_str().unwrap()), (405, allowed), "{line}");
    }
}

#[tokio::test]
async fn a_wrong_media_type_returns_415() {
    let node = Node::new().await;
    let key = node.caller("acme").await.key;
    for (line, headers) in [
        ("POST /api/v1/sinks", &[("content-type", "application/x-www-form-urlencoded")][..]),
        ("POST /api/v1/sinks", &[]),
        ("POST /v1/Sinks", &[JSON]),
        ("POST /fanfare.v1.SinkService/ListSinks", &[JSON]),
        ("POST /fanfare.v1.SinkService/ListSinks", &[("content-type", "application/grpc-web")]),
        ("POST /grpc.health.v1.Health/Check", &[]),
    ] {
        assert_eq!(node.http(&key, line, headers, "{}").await.status, 415, "{line} {headers:?}");
    }
}

#[tokio::test]
async fn reflection_describes_the_error_details() {
    use tonic_reflection::pb::v1::{
        ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
        server_reflection_request::MessageRequest,
    };

    let node = Node::new().await;
    for symbol in ["google.rpc.ErrorInfo", "google.rpc.BadRequest", "google.rpc.RetryInfo"] {
        let message_request = Some(MessageRequest::FileContainingSymbol(symbol.to_owned()));
        let requests = tokio_stream::once(ServerReflectionRequest { message_request, ..Default::default() });
        let responses =
            ServerReflectionClient::new(node.channel.clone()).server_reflection_info(requests).await;
        assert!(responses.unwrap().into_inner().message().await.expect(symbol).is_some());
    }
}
