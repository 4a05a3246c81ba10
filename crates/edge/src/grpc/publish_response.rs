//! The per-event results and request-level errors that the publish methods share.

use fanfare_ingest::PublishOutcome;
use fanfare_proto::v1::{PublishResult, publish_result::Outcome};
use tonic::Status;

use super::{position, status, wire::RequestError};
use crate::{
    batch_limits::{ErrorBudget, too_many_events},
    problem::{Condition, Problem},
};

/// Returns one result per event, in order.
pub(super) fn results(outcomes: impl IntoIterator<Item = PublishOutcome>) -> Vec<PublishResult> {
    let mut errors = ErrorBudget::default();
    let result = |outcome: PublishOutcome| match outcome {
        Ok(committed) => PublishResult {
            outcome: Some(Outcome::Position(position::to_api(committed.partition, committed.offset))),
            duplicate: committed.duplicate,
        },
        Err(rejection) => {
            let error = status::embedded(errors.problem(&rejection));
            PublishResult { outcome: Some(Outcome::Error(error)), duplicate: false }
        }
    };
    outcomes.into_iter().map(result).collect()
}

/// Returns the status for a request that cannot be parsed.
pub(super) fn malformed_request(error: &RequestError) -> Status {
    match error {
        RequestError::Malformed => {
            Problem::request(Condition::RequestMalformed, "events", error.to_string()).into()
        }
        RequestError::TooManyEvents => too_many_events().into(),
    }
}

/// Returns the status for an oversized request. Unlike tonic's own error, it states the limit and the fix.
pub(super) fn request_too_large(limit_bytes: usize) -> Status {
    let message = format!("the request is larger than {limit_bytes} bytes: split it into several requests");
    Problem::request(Condition::RequestTooLarge, "events", message).into()
}

#[cfg(test)]
mod tests {
    use fanfare_ingest::Rejection;
    use prost::Message;
    use tonic::Code;
    use tonic_types::RpcStatusExt;

    use super::*;

    /// The default maximum message size of gRPC clients.
    const CLIENT_BYTES_MAX: usize = 4 << 20;

    #[test]
    fn response_with_only_errors_fits_client_limit() {
        let rejection = || Rejection::invalid("source", "long ".repeat(1000));
        let results = results((0..crate::batch_limits::EVENTS_MAX).map(|_| Err(rejection())));
        let bytes: usize = results.iter().map(Message::encoded_len).sum();
        assert!(bytes < CLIENT_BYTES_MAX, "{bytes} bytes");
        for result in [results.first(), results.last()] {
            let Some(Outcome::Error(error)) = &result.unwrap().outcome else { panic!("{result:?}") };
            assert_eq!(error.code, Code::InvalidArgument as i32);
            assert_eq!(error.get_details_error_info().unwrap().reason, "EVENT_INVALID");
        }
    }
}
