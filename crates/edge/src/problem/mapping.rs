//! Converts `control` and `ingest` errors to problems. The matches are exhaustive, so a new variant must be mapped.

use std::{ops::Range, time::Duration};

use fanfare_control::{
    ChangeError, ConfigError, ControlError, FieldViolation, ObjectKind, SchemaError, Unreadable,
};
use fanfare_ingest::{AppendError, DataError, ReadError, ReadRejection, Rejection, Violation};
use fanfare_model::{Offset, PartitionId};

use super::{Condition, Detail, FieldProblem, Problem};

/// Clients decide when reads end, so this delay is only a guess.
const READS_RETRY: Duration = Duration::from_secs(5);

impl From<&Rejection> for Problem {
    fn from(rejection: &Rejection) -> Self {
        let problem = |condition| Self::new(condition, rejection.to_string());
        let at = |condition, field: &str| Self::request(condition, field, rejection.to_string());
        match rejection {
            Rejection::Invalid { field, .. } => at(Condition::EventInvalid, field),
            Rejection::TooLarge { .. } => at(Condition::EventTooLarge, "event"),
            Rejection::TypeUnknown { .. } => {
                at(Condition::Unknown { kind: ObjectKind::EventType.name() }, "type")
            }
            Rejection::TypeDiscontinued { .. } => at(Condition::EventTypeDiscontinued, "type"),
            Rejection::Dataschema { .. } => at(Condition::DataschemaUnknown, "dataschema"),
            Rejection::Data { problem: DataError::Violations(violations), .. } => {
                let field = |violation| FieldProblem::new(data_field(violation), &violation.message);
                problem(Condition::SchemaViolation).with_fields(violations.iter().map(field).collect())
            }
            Rejection::Data { problem: DataError::TooCostly(_), .. } => {
                at(Condition::SchemaTooCostly, "data")
            }
            Rejection::Data { .. } => at(Condition::SchemaViolation, "data"),
            Rejection::Schema { .. } => at(Condition::SchemaUnusable, "type"),
            Rejection::SchemaBusy { busy, .. } => Self::overloaded(rejection.to_string(), busy.retry_after()),
            Rejection::Conflict { .. } => at(Condition::EventConflict, "id"),
            Rejection::Overloaded => problem(Condition::Overloaded),
            Rejection::Behind => problem(Condition::AbortedBehind),
            Rejection::Draining => problem(Condition::Draining),
            Rejection::CatalogBehind => problem(Condition::NoLeader),
            Rejection::Append(error) => match error {
                AppendError::Overloaded { retry_after_ms, .. } => {
                    problem(Condition::Overloaded).retry_after(Duration::from_millis(*retry_after_ms))
                }
                AppendError::RateLimited { retry_after_ms, .. } => {
                    problem(Condition::PublishRateLimit).retry_after(Duration::from_millis(*retry_after_ms))
                }
                AppendError::NotLeader { .. } => problem(Condition::NoLeader),
                AppendError::EarlierFailed { .. } => problem(Condition::AbortedBehind),
                AppendError::Unknown { .. } => problem(Condition::PublishOutcomeUnknown),
                AppendError::DiskFull { .. } => problem(Condition::DiskFull),
                AppendError::OverQuota { .. } => problem(Condition::RetainedBytesLimit),
                AppendError::Stopped { .. } => problem(Condition::PartitionStopped),
                AppendError::Damaged { partition, offsets } => {
                    problem(Condition::PartitionDamaged).with_damage(*partition, offsets)
                }
            },
        }
    }
}

impl From<ReadRejection> for Problem {
    fn from(rejection: ReadRejection) -> Self {
        let message = rejection.to_string();
        match rejection {
            ReadRejection::PartitionUnknown { .. } => {
                Self::request(Condition::PartitionUnknown, "partition", message)
            }
            ReadRejection::NotHere { .. } | ReadRejection::Recovering { .. } => {
                Self::new(Condition::NoLeader, message)
            }
            ReadRejection::TooManyReads { .. } => Self::overloaded(message, READS_RETRY),
            ReadRejection::Draining => Self::from(&Rejection::Draining),
            ReadRejection::Read(error) => from_read_error(&error),
        }
    }
}

/// Converts a log read error. File details are logged for the operator, and the caller sees only the partition.
fn from_read_error(error: &ReadError) -> Problem {
    match error {
        ReadError::OutOfRange { offset, log_start } => {
            let message = format!(
                "offset {offset} is no longer retained: read from offset {log_start}, where the log now starts"
            );
            Problem::new(Condition::OffsetTruncated, message).with_metadata("log_start", log_start)
        }
        ReadError::Ahead { high_watermark, .. } => Problem::new(Condition::OffsetAhead, error.to_string())
            .with_metadata("high_watermark", high_watermark),
        ReadError::DataLoss { partition, detail, offsets } => {
            tracing::error!(%partition, detail, "failed to read committed events; ending the read");
            let range = if offsets.is_empty() {
                String::new()
            } else {
                format!(" at offsets {}..{}", offsets.start, offsets.end)
            };
            let message = format!(
                "committed events in partition {partition}{range} cannot be read: contact the operator"
            );
            Problem::new(Condition::PartitionDamaged, message).with_damage(*partition, offsets)
        }
    }
}

impl From<ControlError> for Problem {
    fn from(error: ControlError) -> Self {
        match error {
            ControlError::Field(violation) => violation.into(),
            ControlError::AccountGone => Self::key_missing(),
            ControlError::SystemType => Self::new(Condition::PermissionDenied, error.to_string()),
            ControlError::RoleExceeded { wanted, .. } => {
                let message = format!("{error}: use a key with the {} role", wanted.name());
                Self::new(Condition::PermissionDenied, message)
            }
            ControlError::Catalog(error) => error.into(),
            ControlError::EtagMismatch { ref current, .. } => {
                Self::new(Condition::EtagMismatch, error.to_string()).with_metadata("current", current)
            }
            ControlError::Document(problem) => from_schema_error(&problem),
            ControlError::SchemaBusy(busy) => Self::overloaded(error.to_string(), busy.retry_after()),
            ControlError::BreaksPins { .. } => {
                Self::request(Condition::SchemaIncompatible, "document", error.to_string())
            }
            ControlError::Incompatible { .. } => {
                let message = format!(
                    "{error}: change the document, create a separate schema, or change this schema's \
                         compatibility setting"
                );
                Self::request(Condition::SchemaIncompatible, "document", message)
            }
            ControlError::Sink(ConfigError { field, problem }) => {
                let field = format!("sink.{field}");
                Self::new(Condition::SinkInvalid, format!("{field}: {problem}"))
                    .with_fields(vec![FieldProblem::new(field, problem)])
            }
            ControlError::SinkTest { .. } => {
                let message = format!("{error}: fix the endpoint, or update the sink");
                Self::new(Condition::SinkTestFailed, message)
            }
            ControlError::DeadLetterUnknown { id } => {
                let message = format!(
                    "dead letter {id:?} was not found: list the dead letters to see which are still retained"
                );
                Self::new(Condition::Unknown { kind: "dead letter" }, message)
            }
            ControlError::RedriveUnknown { id } => {
                let message =
                    format!("redrive {id} was not found: list the redrives to see which are still retained");
                Self::new(Condition::Unknown { kind: "redrive" }, message)
            }
            ControlError::RedriveRejected { subscription } => {
                let message = format!("{error}: wait for it to finish, or cancel it");
                let subject = subscription.to_string();
                Self::new(Condition::InUse { kind: "dead letters" }, message.clone())
                    .with_detail(Detail::Precondition { subject, description: message })
            }
            ControlError::EventsPending { pending } => {
                Self::new(Condition::EventsPending, error.to_string()).with_metadata("pending", pending)
            }
            ControlError::NotHere(error) => Self::new(Condition::NoLeader, format!("{error}: retry")),
            ControlError::Start(error) => from_read_error(&error),
            ControlError::Damaged { damage, consequence } => from_damage(&damage, consequence),
        }
    }
}

impl From<FieldViolation> for Problem {
    fn from(FieldViolation { field, problem }: FieldViolation) -> Self {
        Self::field(&field, problem)
    }
}

/// Converts a failed catalog change or lookup.
impl From<ChangeError> for Problem {
    fn from(error: ChangeError) -> Self {
        let message = error.to_string();
        match error {
            ChangeError::NotFound { kind, name } => {
                let kind = kind.name();
                Problem::new(Condition::Unknown { kind }, message)
                    .with_detail(Detail::Resource { kind, name })
            }
            ChangeError::Exists { kind, name } => {
                let kind = kind.name();
                let message = format!("{message}: update it, or choose another name");
                Problem::new(Condition::Exists { kind }, message).with_detail(Detail::Resource { kind, name })
            }
            ChangeError::NameTaken { kind, .. } => {
                let message = format!("{message}: choose a different name");
                Problem::request(Condition::Exists { kind: kind.name() }, &format!("{kind}.name"), message)
            }
            ChangeError::Invalid { field, problem } => Problem::field(&field, problem),
            ChangeError::Stale { .. } => Problem::new(Condition::EtagMismatch, message),
            ChangeError::RequestReused { .. } => {
                Problem::request(Condition::RequestIdReused, "request_id", message)
            }
            ChangeError::InUse { kind, name, by } => {
                let description = format!("is used by {by}, which you must change or delete first");
                Problem::new(Condition::InUse { kind: kind.name() }, format!("{kind} {name} {description}"))
                    .with_detail(Detail::Precondition { subject: name, description })
            }
            ChangeError::LastOperatorKey { id } => Problem::new(Condition::LastOperatorKey, message.clone())
                .with_detail(Detail::Precondition { subject: id.to_string(), description: message }),
            ChangeError::LastUndrained { broker } => {
                Problem::new(Condition::LastUndrainedNode, message.clone())
                    .with_detail(Detail::Precondition { subject: broker.to_string(), description: message })
            }
            ChangeError::Limit { kind, .. } | ChangeError::FamilyLimit { kind, .. } => {
                let kind = kind.plural();
                let advice = format!(
                    "{message}: delete some that you no longer need, or ask the operator to raise the limit"
                );
                Problem::new(Condition::Limit { kind }, advice)
                    .with_detail(Detail::Quota { subject: kind, description: message })
            }
            ChangeError::Unavailable => Problem::new(Condition::NoLeader, format!("{message}: retry")),
            ChangeError::Unknown => {
                let message =
                    "the change may or may not have been applied: check the resource before you retry";
                Problem::new(Condition::ChangeOutcomeUnknown, message)
            }
        }
    }
}

/// Converts the error for an unusable schema document.
fn from_schema_error(problem: &SchemaError) -> Problem {
    let (condition, field) = match problem {
        SchemaError::TooLarge { .. } => (Condition::SchemaTooLarge, "document".to_owned()),
        SchemaError::TooCostly(_) => (Condition::SchemaTooCostly, "document".to_owned()),
        SchemaError::UnknownDialect { .. } => (Condition::SchemaInvalid, "document#/$schema".to_owned()),
        SchemaError::RemoteReference { .. } => (Condition::SchemaRemoteReference, "document".to_owned()),
        SchemaError::NotJson { .. } | SchemaError::DanglingReference { .. } => {
            (Condition::SchemaInvalid, "document".to_owned())
        }
        SchemaError::Invalid { pointer, .. } if pointer.is_empty() => {
            (Condition::SchemaInvalid, "document".to_owned())
        }
        SchemaError::Invalid { pointer, .. } => (Condition::SchemaInvalid, format!("document#{pointer}")),
    };
    Problem::request(condition, &field, problem.to_string())
}

/// Reports unreadable committed data. File details are logged for the operator, and the caller sees only the partition.
fn from_damage(damage: &ReadError, consequence: Unreadable) -> Problem {
    tracing::error!(error = %damage, ?consequence, "failed to read committed data; rejecting the request");
    match damage {
        ReadError::DataLoss { partition, offsets, .. } => {
            let message = format!("partition {partition} is damaged, so {consequence}: contact the operator");
            Problem::new(Condition::PartitionDamaged, message).with_damage(*partition, offsets)
        }
        ReadError::OutOfRange { .. } | ReadError::Ahead { .. } => {
            let message = format!("a partition is damaged, so {consequence}: contact the operator");
            Problem::new(Condition::PartitionDamaged, message)
        }
    }
}

impl Problem {
    /// Adds the damaged partition and offset range, without revealing node internals.
    fn with_damage(self, partition: PartitionId, offsets: &Range<Offset>) -> Self {
        let problem = self.with_metadata("partition", partition);
        if offsets.is_empty() {
            return problem;
        }
        problem.with_metadata("first_offset", offsets.start).with_metadata("end_offset", offsets.end)
    }
}

/// Returns the field name for a violation: `data`, followed by a JSON pointer if there is one.
fn data_field(violation: &Violation) -> String {
    match violation.pointer.as_str() {
        "" => "data".to_owned(),
        pointer => format!("data#{pointer}"),
    }
}
