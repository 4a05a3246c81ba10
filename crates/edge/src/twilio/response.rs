//! Responses as Twilio's libraries expect them: JSON, and errors with a code from Twilio's dictionary.

use axum::response::{IntoResponse, Response};
use fanfare_control::{ControlError, FieldViolation};
use fanfare_model::Timestamp;
use http::{HeaderValue, StatusCode, header};
use serde_json::{Value, json};

use crate::problem::Problem;

/// A request that is wrong in a way that has no code of its own.
const REQUEST_WRONG: u32 = 20001;
const NOT_FOUND: u32 = 20404;

/// An answer of success.
#[derive(Debug)]
pub(super) struct TwilioResponse {
    status: StatusCode,
    /// None: the answer is empty.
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

    /// A document that is answered as it is stored.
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

/// An answer other than success.
#[derive(Debug)]
pub(crate) struct TwilioError {
    status: StatusCode,
    code: u32,
    message: String,
    retry_after: Option<HeaderValue>,
}

impl TwilioError {
    pub(super) fn new(status: StatusCode, code: u32, message: impl Into<String>) -> Self {
        Self { status, code, message: message.into(), retry_after: None }
    }

    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, REQUEST_WRONG, message)
    }

    pub(super) fn missing(parameter: &str) -> Self {
        Self::invalid(format!("Missing required parameter {parameter}"))
    }

    pub(super) fn not_found(path: &str) -> Self {
        let path = path.strip_prefix("/v1").unwrap_or(path);
        Self::new(StatusCode::NOT_FOUND, NOT_FOUND, format!("The requested resource {path} was not found"))
    }

    /// The same with `code` where Twilio has one for requests like this that are wrong.
    pub(super) fn of_wrong_request(self, code: u32) -> Self {
        let is_wrong = self.code == REQUEST_WRONG;
        Self { code: if is_wrong { code } else { self.code }, ..self }
    }

    /// The same, in the words of this API: `field` of the other one is `parameter` here.
    pub(super) fn naming(mut self, field: &str, parameter: &str) -> Self {
        self.message = self.message.replace(field, parameter);
        self
    }

    /// The same as a refusal of the request, not of its path.
    pub(super) fn of_parameter(self) -> Self {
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

/// Twilio's libraries take a fraction of a second for text.
pub(super) fn date(time: Timestamp) -> Option<String> {
    let time = jiff::Timestamp::from_millisecond(i64::try_from(time.0).ok()?).ok()?;
    Some(time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string())
}
