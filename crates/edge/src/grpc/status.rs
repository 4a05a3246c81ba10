//! Converts problems to gRPC statuses with `google.rpc` details, for a whole call or for one event.

use std::{collections::HashMap, sync::Arc, time::Duration};

use fanfare_api::truncate;
use prost::Message;
use tonic::Status;
use tonic_types::{ErrorDetails, PreconditionViolation, QuotaViolation, StatusExt, pb};

use crate::problem::{Detail, FieldProblem, Problem, Retry};

/// The domain of every `ErrorInfo`.
const DOMAIN: &str = "fanfare.dev";
/// A status is sent in HTTP headers, which clients limit to 8 KiB, so its parts are truncated to these lengths. The
/// message appears twice, and percent-encoding can triple its size.
const MESSAGE_BYTES_MAX: usize = 768;
const NAME_BYTES_MAX: usize = 256;
const DESCRIPTION_BYTES_MAX: usize = 512;
const FIELDS_BYTES_MAX: usize = 2 << 10;

impl From<Problem> for Status {
    fn from(problem: Problem) -> Self {
        let row = problem.row();
        let metadata: HashMap<String, String> =
            problem.metadata().iter().map(|(name, value)| ((*name).to_owned(), short(value))).collect();
        let mut details = ErrorDetails::with_error_info(row.reason.clone(), DOMAIN, metadata);
        match problem.detail() {
            Detail::None => {}
            Detail::Fields(fields) => add_fields(&mut details, fields),
            Detail::Resource { kind, name } => {
                details.set_resource_info(*kind, short(name), "", "");
            }
            Detail::Precondition { subject, description } => {
                let violation =
                    PreconditionViolation::new(row.reason, short(subject), description_of(description));
                details.set_precondition_failure(vec![violation]);
            }
            Detail::Quota { subject, description } => {
                details.set_quota_failure(vec![QuotaViolation::new(*subject, description_of(description))]);
            }
        }
        if let Some(after) = retry_after(row.retry) {
            details.set_retry_info(Some(after));
        }
        let mut status =
            Status::with_error_details(row.code, truncate(problem.message(), MESSAGE_BYTES_MAX), details);
        // The JSON API calls the services in process and recovers the problem from here.
        status.set_source(Arc::new(problem));
        status
    }
}

/// Returns the status as a message that can be embedded in a response.
pub(super) fn embedded(problem: Problem) -> pb::Status {
    // The details of a tonic status are an encoded `google.rpc.Status`.
    pb::Status::decode(Status::from(problem).details()).expect("the status details were just encoded")
}

/// Adds as many field violations as fit in [`FIELDS_BYTES_MAX`].
fn add_fields(details: &mut ErrorDetails, fields: &[FieldProblem]) {
    let mut remaining = FIELDS_BYTES_MAX;
    for problem in fields {
        let field = truncate(&problem.field, NAME_BYTES_MAX);
        let description = truncate(&problem.description, DESCRIPTION_BYTES_MAX);
        let Some(left) = remaining.checked_sub(field.len() + description.len()) else { break };
        remaining = left;
        details.add_bad_request_violation(field, description);
    }
}

fn retry_after(retry: Retry) -> Option<Duration> {
    match retry {
        Retry::Never => None,
        Retry::After(after) => Some(after),
    }
}

/// Truncates a name or value that may come from the client.
fn short(text: &str) -> String {
    truncate(text, NAME_BYTES_MAX).to_owned()
}

fn description_of(text: &str) -> String {
    truncate(text, DESCRIPTION_BYTES_MAX).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::Condition;

    /// The header size that clients accept, minus an allowance for the standard HTTP headers.
    const HEADERS_BYTES_MAX: usize = (8 << 10) - 256;

    #[test]
    fn status_fits_client_header_limit_for_any_input() {
        for long in ["x".repeat(2 << 20), "\u{1}".repeat(2 << 20), "ä".repeat(1 << 20)] {
            let fields = (0..100).map(|_| FieldProblem::new(long.clone(), long.clone())).collect();
            let details = [
                Detail::Fields(fields),
                Detail::Resource { kind: "event type", name: long.clone() },
                Detail::Precondition { subject: long.clone(), description: long.clone() },
            ];
            for detail in details {
                let problem = Problem::new(Condition::Unknown { kind: "event type" }, long.clone());
                let problem =
                    problem.with_detail(detail).with_metadata("first", &long).with_metadata("other", &long);
                let response = Status::from(problem).into_http::<()>();
                let headers = response.headers().iter();
                let bytes: usize = headers.map(|(name, value)| name.as_str().len() + value.len() + 32).sum();
                assert!(bytes <= HEADERS_BYTES_MAX, "{bytes} bytes");
            }
        }
    }
}
