//! Answers: positions of stored events, and problems in the form of RFC 9457.

use fanfare_ingest::PublishOutcome;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::Full;
use serde_json::{Value, json};
use tonic::body::Body as TonicBody;

use crate::problem::{Detail, Problem, Retry};

pub(super) fn of_one(outcome: &PublishOutcome) -> Response<TonicBody> {
    match outcome {
        Ok(_) => response(StatusCode::OK, "application/json", &result(outcome)),
        Err(refused) => refusal(&refused.into()),
    }
}

/// Success if every event is stored. Else the status is that of the first event that is not: the whole batch may be sent again,
/// as stored events are recognised by their ids.
pub(super) fn of_batch(outcomes: &[PublishOutcome]) -> Response<TonicBody> {
    let results: Vec<_> = outcomes.iter().map(result).collect();
    let Some(refused) = outcomes.iter().find_map(|outcome| outcome.as_ref().err()) else {
        return response(StatusCode::OK, "application/json", &json!({ "results": results }));
    };
    let problem = Problem::from(refused);
    let mut document = document(&problem);
    document["results"] = results.into();
    with_retry(&problem, response(status(&problem), "application/problem+json", &document))
}

/// The answer to a request that is refused as a whole.
pub(crate) fn refusal(problem: &Problem) -> Response<TonicBody> {
    with_retry(problem, response(status(problem), "application/problem+json", &document(problem)))
}

fn result(outcome: &PublishOutcome) -> Value {
    match outcome {
        Ok(stored) => {
            json!({ "partition": stored.partition, "offset": stored.offset.0, "duplicate": stored.duplicate })
        }
        Err(refused) => document(&refused.into()),
    }
}

pub(super) fn document(problem: &Problem) -> Value {
    let row = problem.row();
    let mut document = json!({ "title": row.reason, "status": row.http_status, "detail": problem.message() });
    if let Detail::Fields(fields) = problem.detail() {
        let field = |field: &crate::problem::FieldProblem| json!({ "field": field.field, "detail": field.description });
        document["errors"] = fields.iter().map(field).collect();
    }
    document
}

fn status(problem: &Problem) -> StatusCode {
    StatusCode::from_u16(problem.row().http_status).expect("the table has statuses of HTTP")
}

fn with_retry(problem: &Problem, mut response: Response<TonicBody>) -> Response<TonicBody> {
    if let Retry::After(after) = problem.row().retry {
        let seconds = after.as_secs() + u64::from(after.subsec_nanos() > 0);
        response.headers_mut().insert(header::RETRY_AFTER, seconds.into());
    }
    if response.status() == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

fn response(status: StatusCode, content_type: &'static str, document: &Value) -> Response<TonicBody> {
    let mut response = Response::new(TonicBody::new(Full::<bytes::Bytes>::from(document.to_string())));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
