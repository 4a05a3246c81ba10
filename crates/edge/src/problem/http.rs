//! Problems as HTTP responses, in the format of RFC 9457.

use std::collections::BTreeMap;

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};
use serde_json::{Value, json};

use super::{Detail, Problem, Retry};

impl Problem {
    pub(crate) fn http_status(&self) -> StatusCode {
        StatusCode::from_u16(self.row().http_status).expect("the table contains valid HTTP statuses")
    }

    /// Returns the value of the `Retry-After` header, in whole seconds, if a retry can succeed.
    pub(crate) fn retry_after_header(&self) -> Option<HeaderValue> {
        let Retry::After(after) = self.row().retry else { return None };
        Some((after.as_secs() + u64::from(after.subsec_nanos() > 0)).into())
    }

    /// Returns the problem details object. Clients identify the problem by the extension member `reason`.
    pub(crate) fn to_json(&self) -> Value {
        let status = self.http_status();
        let mut document = json!({
            "type": "about:blank",
            "title": status.canonical_reason(),
            "status": status.as_u16(),
            "reason": self.row().reason,
            "detail": self.message,
        });
        if let Detail::Fields(fields) = &self.detail {
            let errors =
                fields.iter().map(|error| json!({ "field": error.field, "detail": error.description }));
            document["errors"] = errors.collect();
        }
        if !self.metadata.is_empty() {
            document["metadata"] = json!(BTreeMap::from_iter(self.metadata.iter().cloned()));
        }
        document
    }

    /// Returns a response with this problem's status and headers, and with `document` as its body.
    pub(crate) fn respond_with(&self, document: &Value) -> Response {
        let content_type = [(header::CONTENT_TYPE, "application/problem+json")];
        let mut response = (self.http_status(), content_type, document.to_string()).into_response();
        response.headers_mut().extend(self.retry_after_header().map(|after| (header::RETRY_AFTER, after)));
        if response.status() == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        self.respond_with(&self.to_json())
    }
}
