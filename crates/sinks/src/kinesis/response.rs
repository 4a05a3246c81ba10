//! Maps a Kinesis response or a request error to delivery outcomes.

use std::error::Error;

use aws_sdk_kinesis::{
    error::{ProvideErrorMetadata, SdkError},
    operation::put_records::{PutRecordsError, PutRecordsOutput},
    types::PutRecordsResultEntry,
};

use crate::{
    Failure, Outcome,
    egress::{BodyVisibility, DialError},
    failure::root_cause,
};

/// Returns one outcome for each of `count` records, in order.
pub(super) fn by_record(output: &PutRecordsOutput, count: usize, text: BodyVisibility) -> Vec<Outcome> {
    let results = output.records();
    if results.len() != count {
        let message = format!("Kinesis returned results for {} of {count} records", results.len());
        return vec![retry(Failure::new(Failure::PROTOCOL, &message)); count];
    }
    results.iter().map(|result| record_outcome(result, text)).collect()
}

fn record_outcome(result: &PutRecordsResultEntry, text: BodyVisibility) -> Outcome {
    let Some(code) = result.error_code() else { return Outcome::OK };
    let message = error_message(code, result.error_message(), text);
    match code {
        "ProvisionedThroughputExceededException" => throttled(Failure::new(Failure::THROTTLED, &message)),
        _ => retry(Failure::new(Failure::SERVICE, &message)),
    }
}

/// Returns the service's error code and message if they may be shown, and a generic message otherwise.
fn error_message(code: &str, message: Option<&str>, text: BodyVisibility) -> String {
    match text {
        BodyVisibility::Shown => format!("{code}: {}", message.unwrap_or("no message")),
        BodyVisibility::Hidden => "the endpoint returned an error".to_owned(),
    }
}

/// Returns the outcome for all `count` records of a request that failed as a whole.
///
/// A validation error does not identify the invalid record, so a record is blamed only if it was the only one.
pub(super) fn for_all(error: &SdkError<PutRecordsError>, count: usize, text: BodyVisibility) -> Outcome {
    let service_error = match error {
        SdkError::ServiceError(service_error) => service_error,
        SdkError::TimeoutError(_) => return retry(Failure::new(Failure::TIMEOUT, "the request timed out")),
        _ => return Outcome::SinkDown { after: None, why: transport_failure(error) },
    };
    let (status, error) = (service_error.raw().status().as_u16(), service_error.err());
    let code = error.code().unwrap_or("error without a code");
    let message = error_message(code, error.message(), text);
    let why = |class| Failure::new(class, &message).with_status(status);
    match code {
        "ProvisionedThroughputExceededException"
        | "LimitExceededException"
        | "KMSThrottlingException"
        | "ThrottlingException" => throttled(why(Failure::THROTTLED)),
        "InvalidArgumentException" | "ValidationException" | "SerializationException" => match count {
            1 => Outcome::Rejected { why: why(Failure::SERVICE) },
            _ => retry(why(Failure::SERVICE)),
        },
        "AccessDeniedException"
        | "ExpiredTokenException"
        | "IncompleteSignature"
        | "InvalidClientTokenId"
        | "InvalidSignatureException"
        | "MissingAuthenticationTokenException"
        | "UnrecognizedClientException" => Outcome::SinkDown { after: None, why: why(Failure::CREDENTIALS) },
        "ResourceNotFoundException" => Outcome::SinkDown { after: None, why: why(Failure::STREAM_UNKNOWN) },
        _ => Outcome::SinkDown { after: None, why: why(Failure::SERVICE) },
    }
}

fn throttled(why: Failure) -> Outcome {
    Outcome::Throttled { after: None, why }
}

fn retry(why: Failure) -> Outcome {
    Outcome::Retry { after: None, why }
}

/// Describes a failure that occurred before a response arrived, without revealing resolved addresses to the tenant.
fn transport_failure(error: &SdkError<PutRecordsError>) -> Failure {
    if let Some(dial) = dial_error(error) {
        return match dial {
            DialError::Forbidden => Failure::new(Failure::ADDRESS_FORBIDDEN, &dial.to_string()),
            _ => Failure::new(Failure::DNS, &dial.to_string()),
        };
    }
    match error {
        SdkError::DispatchFailure(failure) if failure.is_io() || failure.is_timeout() => {
            Failure::new(Failure::CONNECT, "cannot connect to the endpoint")
        }
        SdkError::DispatchFailure(_) | SdkError::ConstructionFailure(_) => Failure::new(
            Failure::CREDENTIALS,
            &format!("cannot obtain credentials for the stream: {}", root_cause(error)),
        ),
        _ => Failure::new(Failure::PROTOCOL, "the response is not a valid Kinesis response"),
    }
}

fn dial_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a DialError> {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(dial) = error.downcast_ref() {
            return Some(dial);
        }
        cause = error.source();
    }
    None
}
