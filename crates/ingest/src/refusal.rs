//! Reasons why an event is not committed; each tells the producer whether to change the event, to wait, or to stop.

use fanfare_json_schema::{DataProblem, SchemaProblem};
use fanfare_model::Offset;
use fanfare_partition::AppendError;

/// Reason why an event is not committed. Texts are for the producer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Refusal {
    #[error("{field} {problem}")]
    Invalid { field: String, problem: String },
    #[error(
        "the event has {size_bytes} bytes; at most {limit_bytes} are allowed: send a reference to large data instead"
    )]
    TooLarge { size_bytes: usize, limit_bytes: usize },
    #[error("event type {event_type:?} does not exist in this account: check the spelling, or create it")]
    TypeUnknown { event_type: String },
    #[error("event type {event_type:?} is discontinued and no longer published: use another type")]
    TypeDiscontinued { event_type: String },
    #[error("{problem}")]
    Dataschema { problem: String },
    #[error("{problem} (schema {schema_id} version {version})")]
    Data { schema_id: String, version: u32, problem: DataProblem },
    #[error("schema {schema_id} version {version} cannot be used: {problem}; register a new version")]
    Schema { schema_id: String, version: u32, problem: SchemaProblem },
    #[error(
        "another event with this source and id was committed at partition {partition} offset {offset}: give each event an id of its own"
    )]
    Conflict { partition: u16, offset: Offset },
    /// The node holds as many bytes of unanswered requests as it may.
    #[error("the node is overloaded: retry after the time given")]
    Overloaded,
    /// An earlier event of the same partition on the stream was refused and is to be resent first.
    #[error(
        "an earlier event of this partition on this stream was refused: resend from there with resume = true"
    )]
    Behind,
    #[error("the node is shutting down: retry on another connection")]
    Draining,
    /// The event would be refused by a catalog that may be out of date.
    #[error(
        "the cluster's catalog has no leader at present, and the event may be in order by its newest state: retry"
    )]
    CatalogBehind,
    #[error(transparent)]
    Append(AppendError),
}

impl Refusal {
    pub(crate) const CONFLICT: &str = "conflict";

    /// The reason's name in metrics.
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
            Self::Overloaded | Self::Append(AppendError::Overloaded { .. }) => "overloaded",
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

    /// An event that is wrong at `field`.
    pub fn invalid(field: impl Into<String>, problem: impl Into<String>) -> Self {
        Self::Invalid { field: field.into(), problem: problem.into() }
    }

    /// True if a newer catalog could take the event.
    pub(crate) fn is_by_catalog(&self) -> bool {
        matches!(self, Self::TypeUnknown { .. } | Self::TypeDiscontinued { .. } | Self::Dataschema { .. })
    }

    /// True if the same event may be taken later, unchanged.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Overloaded | Self::Behind | Self::Draining | Self::CatalogBehind => true,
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

impl From<AppendError> for Refusal {
    fn from(error: AppendError) -> Self {
        match error {
            AppendError::EarlierFailed { .. } => Self::Behind,
            error => Self::Append(error),
        }
    }
}
