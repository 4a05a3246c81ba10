//! Tests compressed gRPC requests.

use std::io::Write;

use bytes::Bytes;
use fanfare_proto::v1::{ListSinksRequest, PublishRequest};
use flate2::{Compression, write::GzEncoder};
use futures_util::FutureExt;
use http_body_util::{BodyExt, Full};
use prost::Message;
use tower::ServiceExt;

use super::*;

pub(super) const PUBLISH: &str = "/fanfare.v1.PublisherService/Publish";
pub(super) const PUBLISH_STREAM: &str = "/fanfare.v1.PublisherService/PublishStream";

pub(super) fn gzip(content: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

/// Returns a gRPC message with its prefix.
pub(crate) fn framed(is_compressed: bool, content: &[u8]) -> Vec<u8> {
    let content = if is_compressed { gzip(content) } else { content.to_vec() };
    [&[u8::from(is_compressed)][..], &u32::try_from(content.len()).unwrap().to_be_bytes(), &content].concat()
}

/// Makes a gRPC call with the given encoding and body, and returns its status.
pub(super) async fn call(node: &Node, key: &str, path: &str, encoding: &str, body: Vec<u8>) -> Status {
    let request = http::Request::post(path)
        .header("authorization", format!("Bearer {key}"))
        .header("content-type", "application/grpc")
        .header("grpc-encoding", encoding)
        .body(tonic::body::Body::new(Full::new(Bytes::from(body))));
    let response = timeout(DEADLINE, node.channel.clone().oneshot(request.unwrap())).await.unwrap().unwrap();
    let (parts, body) = response.into_parts();
    assert_eq!(parts.headers["grpc-accept-encoding"], "gzip,identity");
    let body = timeout(DEADLINE, body.collect()).await.unwrap().unwrap();
    Status::from_header_map(body.trailers().unwrap_or(&parts.headers)).unwrap()
}

#[tokio::test]
async fn authenticated_services_accept_gzip() {
    let node = Node::new().await;
    let key = node.caller("acme").await.key;
    for (path, message) in [
        (PUBLISH, PublishRequest { event: Some(event("1")) }.encode_to_vec()),
        ("/fanfare.v1.SinkService/ListSinks", ListSinksRequest::default().encode_to_vec()),
    ] {
        assert_eq!(call(&node, &key, path, "gzip", framed(true, &message)).await.code(), Code::Ok, "{path}");
        assert_eq!(call(&node, &key, path, "br", framed(true, &message)).await.code(), Code::Unimplemented);
    }
}

#[tokio::test]
async fn oversized_and_corrupt_messages_are_rejected() {
    let node = Node::new().await;
    let key = node.caller("acme").await.key;
    let bomb = framed(true, &vec![0; 5 << 20]);
    for path in [PUBLISH, PUBLISH_STREAM] {
        for (body, reason) in [
            (bomb.clone(), "REQUEST_TOO_LARGE"),
            (framed(true, &vec![0; 1 << 20]), "REQUEST_TOO_LARGE"),
            (vec![1, 0xff, 0xff, 0xff, 0xff], "REQUEST_TOO_LARGE"),
            (vec![1, 0, 0, 0, 1, 7], "REQUEST_MALFORMED"),
        ] {
            assert_eq!(summary(&call(&node, &key, path, "gzip", body).await).1, reason, "{path}");
        }
    }
}

#[tokio::test]
async fn nothing_is_decompressed_without_a_key() {
    let node = Node::new().await;
    let headers = [("content-type", "application/grpc"), ("grpc-encoding", "gzip")];
    for (path, code) in
        [("/grpc.health.v1.Health/Check", Code::Unimplemented), (PUBLISH, Code::Unauthenticated)]
    {
        let response = node.http("", &format!("POST {path}"), &headers, framed(true, b"")).await;
        assert_eq!(Status::from_header_map(&response.headers).unwrap().code(), code, "{path}");
    }
}

#[tokio::test]
async fn input_that_produces_no_output_yields_to_other_tasks() {
    let compressed = [gzip(b"").repeat(200), gzip(b"end")].concat();
    assert!(crate::body::decompress(&compressed, 3, None).now_or_never().is_none());
    assert_eq!(crate::body::decompress(&compressed, 3, None).await.unwrap(), "end");
}
