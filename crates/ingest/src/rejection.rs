//! Publish errors. Each one indicates whether the producer should fix the event, retry or stop.

use fanfare_json_schema::{Busy, DataError, SchemaError, ValidationError};
use fanfare_model::Offset;
use fanfare_partition::AppendError;

/// The reason why an event was not committed. The messages are returned to the producer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Rejection {
    #[error("{field} {problem}")]
    Invalid { field: String, problem: String },
    #[error(
        "the event has {size_bytes} bytes; at most {limit_bytes} are allowed: send a reference to large data instead"
    )]
    TooLarge { size_bytes: usize, limit_bytes: usize },
    #[error("event type {event_type:?} does not exist in this account: check the spelling, or create it")]
    TypeUnknown { event_type: String },
    #[error("event type {event_type:?} is discontinued and can no longer be published: use another type")]
    TypeDiscontinued { event_type: String },
    #[error("{problem}")]
    Dataschema { problem: String },
    #[error("{problem} (schema {schema_id} version {version})")]
    Data { schema_id: String, version: u32, problem: DataError },
    #[error("schema {schema_id} version {version} cannot be used: {problem}; register a new version")]
    Schema { schema_id: String, version: u32, problem: SchemaError },
    #[error(
        "schema {schema_id} version {version} cannot be used right now: {busy}; retry after the suggested delay"
    )]
    SchemaBusy { schema_id: String, version: u32, busy: Busy },
    #[error(
        "another event with this source and id was committed at partition {partition} offset {offset}: \
         give each event a unique id"
    )]
    Conflict { partition: u16, offset: Offset },
    /// The node has reached its limit on in-flight request bytes.
    #[error("the node is overloaded: retry after the suggested delay")]
    Overloaded,
    /// An earlier event for the same partition on this stream was rejected and must be resent first.
    #[error(
        "an earlier event for this partition on this stream was rejected: resend from that event with resume = true"
    )]
    Behind,
    #[error("the node is shutting down: retry on another connection")]
    Draining,
    /// The local catalog view rejects the event, but that view may be stale.
    #[error("cannot validate the event against the latest catalog because the catalog has no leader: retry")]
    CatalogBehind,
    #[error(transparent)]
    Append(AppendError),
}

impl Rejection {
    pub(crate) const CONFLICT: &str = "conflict";

    /// Returns the reason's label for metrics.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Invalid { .. } => "invalid",
            Self::TooLarge { .. } => "too_large",
            Self::TypeUnknown { .. } => "type_unknown",
            Self::TypeDiscontinued { .. } => "type_discontinued",
            Self::Dataschema { .. } => "dataschema",
            Self::Data { .. } => "schema_violation",
            Self::Schema { .. } => "schema_unusable",
            Self::Conflict { .. } => Self::CONFLICT,
            Self::Overloaded | Self::SchemaBusy { .. } | Self::Append(AppendError::Overloaded { .. }) => {
                "overloaded"
            }
            Self::Behind | Self::Append(AppendError::EarlierFailed { .. }) => "behind",
            Self::Draining | Self::Append(AppendError::Stopped { .. }) => "stopping",
            Self::CatalogBehind | Self::Append(AppendError::NotLeader { .. }) => "no_leader",
            Self::Append(AppendError::Unknown { .. }) => "outcome_unknown",
            Self::Append(AppendError::OverQuota { .. }) => "over_quota",
            Self::Append(AppendError::RateLimited { .. }) => "over_rate",
            Self::Append(AppendError::DiskFull { .. }) => "disk_full",
            Self::Append(AppendError::Damaged { .. }) => "damaged",
        }
    }

    /// Creates an error for an invalid `field`.
    pub fn invalid(field: impl Into<String>, problem: impl Into<String>) -> Self {
        Self::Invalid { field: field.into(), problem: problem.into() }
    }

    /// Converts the result of validating an event's data against a schema version.
    pub(crate) fn of_validation(schema_id: &str, version: u32, error: ValidationError) -> Self {
        let schema_id = schema_id.to_owned();
        match error {
            ValidationError::Data(problem) => Self::Data { schema_id, version, problem },
            ValidationError::Schema(problem) => Self::Schema { schema_id, version, problem },
            ValidationError::Busy(busy) => Self::SchemaBusy { schema_id, version, busy },
        }
    }

    /// Returns whether a newer catalog view might accept the event.
    pub(crate) fn depends_on_catalog(&self) -> bool {
        matches!(self, Self::TypeUnknown { .. } | Self::TypeDiscontinued { .. } | Self::Dataschema { .. })
    }

    /// Returns whether a retry of the unchanged event could succeed.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Overloaded
            | Self::SchemaBusy { .. }
            | Self::Behind
            | Self::Draining
            | Self::CatalogBehind => true,
            Self::Append(error) => error.is_retryable(),
            Self::Invalid { .. }
            | Self::TooLarge { .. }
            | Self::TypeUnknown { .. }
            | Self::TypeDiscontinued { .. }
            | Self::Dataschema { .. }
            | Self::Data { .. }
            | Self::Schema { .. }
            | Self::Conflict { .. } => false,
        }
    }
}

impl From<AppendError> for Rejection {
    fn from(error: AppendError) -> Self {
        match error {
            AppendError::EarlierFailed { .. } => Self::Behind,
            error => Self::Append(error),
        }
    }
}
