//! JSON responses and errors in the format that Twilio's libraries expect.

use axum::response::{IntoResponse, Response};
use fanfare_control::{ControlError, FieldViolation};
use fanfare_model::Timestamp;
use http::{HeaderValue, StatusCode, header};
use serde_json::{Value, json};

use crate::problem::{Problem, bounded};

/// Twilio's code for an invalid request that has no more specific code.
const INVALID_REQUEST: u32 = 20001;
const NOT_FOUND: u32 = 20404;

/// A successful response.
#[derive(Debug)]
pub(super) struct TwilioResponse {
    status: StatusCode,
    /// `None` if the body is empty.
    document: Option<String>,
}

impl TwilioResponse {
    pub(super) fn found(document: &Value) -> Self {
        Self { status: StatusCode::OK, document: Some(document.to_string()) }
    }

    pub(super) fn created(document: &Value) -> Self {
        Self { status: StatusCode::CREATED, document: Some(document.to_string()) }
    }

    pub(super) fn deleted() -> Self {
        Self { status: StatusCode::NO_CONTENT, document: None }
    }

    /// Returns a response whose body is `document`, unchanged.
    pub(super) fn verbatim(document: &str) -> Self {
        Self { status: StatusCode::OK, document: Some(document.to_owned()) }
    }
}

impl IntoResponse for TwilioResponse {
    fn into_response(self) -> Response {
        match self.document {
            Some(document) => {
                (self.status, [(header::CONTENT_TYPE, "application/json")], document).into_response()
            }
            None => self.status.into_response(),
        }
    }
}

/// An error response.
#[derive(Debug)]
pub(crate) struct TwilioError {
    status: StatusCode,
    code: u32,
    message: String,
    retry_after: Option<HeaderValue>,
}

impl TwilioError {
    pub(super) fn new(status: StatusCode, code: u32, message: impl Into<String>) -> Self {
        Self { status, code, message: bounded(message), retry_after: None }
    }

    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, INVALID_REQUEST, message)
    }

    pub(super) fn missing(parameter: &str) -> Self {
        Self::invalid(format!("Missing required parameter {parameter}"))
    }

    pub(super) fn not_found(path: &str) -> Self {
        let path = path.strip_prefix("/v1").unwrap_or(path);
        Self::new(StatusCode::NOT_FOUND, NOT_FOUND, format!("The requested resource {path} was not found"))
    }

    /// Replaces the generic invalid request code with the more specific `code`.
    pub(super) fn with_specific_code(self, code: u32) -> Self {
        let is_generic = self.code == INVALID_REQUEST;
        Self { code: if is_generic { code } else { self.code }, ..self }
    }

    /// Replaces the gRPC name `field` in the message with this API's name `parameter`.
    pub(super) fn rename_field(mut self, field: &str, parameter: &str) -> Self {
        self.message = self.message.replace(field, parameter);
        self
    }

    /// Changes the status to 400, for an error that concerns a parameter rather than the path.
    pub(super) fn into_bad_request(self) -> Self {
        Self { status: StatusCode::BAD_REQUEST, ..self }
    }
}

impl IntoResponse for TwilioError {
    fn into_response(self) -> Response {
        let Self { status, code, message, retry_after } = self;
        let more_info = format!("https://www.twilio.com/docs/errors/{code}");
        let error =
            json!({ "code": code, "message": message, "more_info": more_info, "status": status.as_u16() });
        let mut response = TwilioResponse { status, document: Some(error.to_string()) }.into_response();
        response.headers_mut().extend(retry_after.map(|after| (header::RETRY_AFTER, after)));
        if status == StatusCode::UNAUTHORIZED {
            let scheme = HeaderValue::from_static("Basic realm=\"fanfare\"");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, scheme);
        }
        response
    }
}

impl From<Problem> for TwilioError {
    fn from(problem: Problem) -> Self {
        let (status, code) = match (problem.http_status(), problem.row().twilio_code) {
            // Twilio reports conflicts and exceeded limits as bad requests.
            (StatusCode::CONFLICT | StatusCode::PAYLOAD_TOO_LARGE, Some(code)) => {
                (StatusCode::BAD_REQUEST, code)
            }
            (status, code) => (status, code.unwrap_or_else(|| status.as_u16().into())),
        };
        Self { retry_after: problem.retry_after_header(), ..Self::new(status, code, problem.message()) }
    }
}

impl From<ControlError> for TwilioError {
    fn from(error: ControlError) -> Self {
        Problem::from(error).into()
    }
}

impl From<FieldViolation> for TwilioError {
    fn from(violation: FieldViolation) -> Self {
        Problem::from(violation).into()
    }
}

/// Formats a time in whole seconds. Twilio's libraries would treat a time with a fraction as a plain string.
pub(super) fn date(time: Timestamp) -> Option<String> {
    let time = jiff::Timestamp::from_millisecond(i64::try_from(time.0).ok()?).ok()?;
    Some(time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string())
}
