//! A plain HTTP client for the test node.

use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, Full};
use serde_json::Value;
use tokio::time::timeout;
use tower::ServiceExt;

use super::{DEADLINE, Node};

pub(super) const JSON: (&str, &str) = ("content-type", "application/json");

#[derive(Debug)]
pub(super) struct HttpResponse {
    pub(super) status: u16,
    pub(super) headers: HeaderMap,
    /// `Null` if the body is empty.
    pub(super) body: Value,
}

impl Node {
    /// Sends a request such as `GET /path` with an API key, unless `key` is empty.
    pub(super) async fn http(
        &self,
        key: &str,
        line: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> HttpResponse {
        let (method, path) = line.split_once(' ').unwrap();
        let mut request = Request::builder().method(method).uri(path);
        if !key.is_empty() {
            request = request.header("authorization", format!("Bearer {key}"));
        }
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let request = request.body(tonic::body::Body::new(Full::new(body.into()))).unwrap();
        let response = timeout(DEADLINE, self.channel.clone().oneshot(request)).await.unwrap().unwrap();
        let (parts, body) = response.into_parts();
        let body = timeout(DEADLINE, body.collect()).await.unwrap().unwrap().to_bytes();
        let body = if body.is_empty() { Value::Null } else { serde_json::from_slice(&body).unwrap() };
        HttpResponse { status: parts.status.as_u16(), headers: parts.headers, body }
    }
}

impl HttpResponse {
    /// Checks that this is an RFC 9457 problem, and returns its status, reason and first invalid field.
    pub(super) fn problem(&self) -> (u16, &str, &str) {
        assert_eq!(self.headers.get("content-type").unwrap(), "application/problem+json", "{self:?}");
        assert_eq!(self.body["status"], self.status);
        let field = self.body["errors"][0]["field"].as_str().unwrap_or_default();
        (self.status, self.body["reason"].as_str().unwrap(), field)
    }
}
