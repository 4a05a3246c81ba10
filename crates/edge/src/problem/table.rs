//! The table of error conditions, with each one's gRPC code, HTTP status, Twilio code and retry advice.

use std::{borrow::Cow, time::Duration};

use tonic::Code;

/// An error condition. Clients identify it by its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The request has no API key. Send one in the header `Authorization: Bearer KEY`.
    KeyMissing,
    /// The API key is unknown, revoked or expired. Check the key and the server address, or use another key.
    KeyInvalid,
    /// The key's role does not allow this operation. Use a key with the required role.
    PermissionDenied,

    /// There is no endpoint at this path. Check the path against `/api/v1/openapi.json`.
    RouteUnknown,
    /// The path does not support this HTTP method. Use a method from the `Allow` response header.
    MethodNotAllowed,
    /// The `Content-Type` or `Content-Encoding` is not supported. Use one that the message lists.
    MediaTypeUnsupported,
    /// The request body did not arrive in time. Send the request again.
    RequestTimeout,
    /// A field, parameter or header is missing or invalid. Correct the one that the error names.
    RequestInvalid,
    /// The request body is incomplete or cannot be decoded. Check its encoding and send it again.
    RequestMalformed,
    /// The request has too many bytes or events. Split it into smaller requests.
    RequestTooLarge,
    /// The page token is not valid for this list and filter. Use the previous response's token, or omit it.
    PageTokenInvalid,
    /// The client stopped reading a publish stream. Open a new stream and resend the unacknowledged events.
    ResponsesNotRead,

    /// The event is not a valid CloudEvent. Correct the attribute that the error names.
    EventInvalid,
    /// The event exceeds the size limit. Store large data elsewhere and publish a reference to it.
    EventTooLarge,
    /// The event type is discontinued and no longer accepts events. Use another type.
    EventTypeDiscontinued,
    /// The `dataschema` attribute does not identify a version of the event type's schema. Correct it or omit it.
    DataschemaUnknown,
    /// The event's data does not match its schema. Correct the fields that the error lists.
    SchemaViolation,
    /// The event type's schema version cannot be used for validation. Register a new version.
    SchemaUnusable,
    /// A different event with the same `source` and `id` already exists. Give each event a unique ID.
    EventConflict,
    /// An earlier event for this partition was rejected on this stream. Resend from that event with `resume` set.
    AbortedBehind,
    /// The event may or may not have been stored. Resend it with the same `source` and `id` so it is deduplicated.
    PublishOutcomeUnknown,

    /// The partition does not exist. Check the partition number or name.
    PartitionUnknown,
    /// The offset is beyond the end of the partition. Use an offset no greater than `high_watermark`.
    OffsetAhead,
    /// The events at this offset are no longer retained. Read from `log_start` or later.
    OffsetTruncated,

    /// The node or your account has reached a concurrency or rate limit. Retry after the given delay.
    Overloaded,
    /// Your account exceeded its publish rate limit. Retry after the given delay, or ask for a higher limit.
    PublishRateLimit,
    /// The node's disk is too full to accept events. Retry later, and ask the operator to free some space.
    DiskFull,
    /// Your account has used its storage quota. Retry after older events expire, or ask for a higher limit.
    RetainedBytesLimit,
    /// The node is shutting down. Retry on a new connection, preferably to another node.
    Draining,
    /// The partition or catalog is unavailable on this node, usually during a failover. Retry after the given delay.
    NoLeader,
    /// The partition has stopped on this node and is not accepting events. Contact the operator.
    PartitionStopped,
    /// Stored data that the request needs is damaged and cannot be read. Contact the operator.
    PartitionDamaged,
    /// The node encountered an unexpected error. Ask the operator to check its log.
    Internal,

    /// The resource does not exist or belongs to another account. Check its ID or name.
    Unknown { kind: &'static str },
    /// A resource with this name already exists. Update it, or choose another name.
    Exists { kind: &'static str },
    /// The resource is in use. Change, stop or delete whatever the error says is using it, then retry.
    InUse { kind: &'static str },
    /// Your account has reached its limit for this kind of resource. Delete some, or ask for a higher limit.
    Limit {
        /// The resource kind in the plural, such as `sinks`.
        kind: &'static str,
    },
    /// The change would discard pending events. Wait until they are delivered, or set `discard_pending`.
    EventsPending,
    /// The change would leave no valid operator key. Create another operator key first.
    LastOperatorKey,
    /// The change would leave every node drained. Undrain another node first.
    LastUndrainedNode,
    /// The node cannot lead the partition right now. Undrain it, wait for it to catch up, or choose another node.
    NodeNotReady,
    /// The resource has changed since you read it. Read it again and retry with the new ETag.
    EtagMismatch,
    /// The request ID or `Idempotency-Key` was already used for a different request. Use a new one.
    RequestIdReused,
    /// The change may or may not have been applied. Check the resource before you retry.
    ChangeOutcomeUnknown,
    /// The sink's configuration is invalid. Correct the field that the error names.
    SinkInvalid,
    /// The sink's endpoint did not accept the test event. Fix the endpoint, or update the sink.
    SinkTestFailed,
    /// The document is not a valid JSON Schema. Correct the part that the error names.
    SchemaInvalid,
    /// The schema document exceeds the size limit. Make it smaller.
    SchemaTooLarge,
    /// Compiling the schema or validating the event exceeded a CPU time or memory limit. Simplify the schema or the data.
    SchemaTooCostly,
    /// The schema refers to an external document. Copy the referenced definitions into the schema.
    SchemaRemoteReference,
    /// The new version violates the schema's compatibility setting. Change the document or the setting.
    SchemaIncompatible,
}

/// Whether and when to retry the same request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// A retry would not help, or could do harm.
    Never,
    After(Duration),
}

/// One row of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The stable name of the condition, such as `EVENT_TYPE_UNKNOWN`.
    pub reason: Cow<'static, str>,
    pub code: Code,
    pub http_status: u16,
    /// The equivalent Twilio error code, if there is one.
    pub twilio_code: Option<u32>,
    pub retry: Retry,
}

const SOON: Retry = Retry::After(Duration::from_millis(100));
/// A full disk or log takes a while to free up.
const FULL: Retry = Retry::After(Duration::from_secs(5));

const NEVER: Retry = Retry::Never;

impl Condition {
    /// Returns the condition's row in the table.
    #[must_use]
    pub fn row(&self) -> Row {
        use Code::{
            Aborted, AlreadyExists, DataLoss, DeadlineExceeded, FailedPrecondition, InvalidArgument,
            NotFound, OutOfRange, ResourceExhausted, Unauthenticated, Unavailable,
        };
        let row = match self {
            Self::KeyMissing => fixed("KEY_MISSING", Unauthenticated, 401, NEVER),
            Self::KeyInvalid => fixed("KEY_INVALID", Unauthenticated, 401, NEVER),
            Self::PermissionDenied => fixed("PERMISSION_DENIED", Code::PermissionDenied, 403, NEVER),

            Self::RouteUnknown => fixed("ROUTE_UNKNOWN", Code::Unimplemented, 404, NEVER),
            Self::MethodNotAllowed => fixed("METHOD_NOT_ALLOWED", Code::Unimplemented, 405, NEVER),
            Self::MediaTypeUnsupported => fixed("MEDIA_TYPE_UNSUPPORTED", InvalidArgument, 415, NEVER),
            Self::RequestTimeout => fixed("REQUEST_TIMEOUT", DeadlineExceeded, 408, SOON),
            Self::RequestInvalid => fixed("REQUEST_INVALID", InvalidArgument, 400, NEVER),
            Self::RequestMalformed => fixed("REQUEST_MALFORMED", InvalidArgument, 400, NEVER),
            Self::RequestTooLarge => fixed("REQUEST_TOO_LARGE", InvalidArgument, 413, NEVER),
            Self::PageTokenInvalid => fixed("PAGE_TOKEN_INVALID", InvalidArgument, 400, NEVER),
            Self::ResponsesNotRead => fixed("RESPONSES_NOT_READ", DeadlineExceeded, 504, NEVER),

            Self::EventInvalid => fixed("EVENT_INVALID", InvalidArgument, 400, NEVER),
            Self::EventTooLarge => fixed("EVENT_TOO_LARGE", InvalidArgument, 413, NEVER),
            Self::EventTypeDiscontinued => fixed("EVENT_TYPE_DISCONTINUED", FailedPrecondition, 400, NEVER),
            Self::DataschemaUnknown => fixed("DATASCHEMA_UNKNOWN", InvalidArgument, 400, NEVER),
            Self::SchemaViolation => fixed("SCHEMA_VIOLATION", InvalidArgument, 400, NEVER),
            Self::SchemaUnusable => fixed("SCHEMA_UNUSABLE", FailedPrecondition, 400, NEVER),
            Self::EventConflict => fixed("EVENT_CONFLICT", AlreadyExists, 409, NEVER),
            Self::AbortedBehind => fixed("ABORTED_BEHIND", Aborted, 409, Retry::After(Duration::ZERO)),
            Self::PublishOutcomeUnknown => fixed("OUTCOME_UNKNOWN", DeadlineExceeded, 504, SOON),

            Self::PartitionUnknown => fixed("PARTITION_UNKNOWN", InvalidArgument, 400, NEVER),
            Self::OffsetAhead => fixed("OFFSET_AHEAD", OutOfRange, 400, NEVER),
            Self::OffsetTruncated => fixed("OFFSET_TRUNCATED", OutOfRange, 400, NEVER),

            Self::Overloaded => fixed("OVERLOADED", ResourceExhausted, 429, SOON),
            Self::PublishRateLimit => fixed("PUBLISH_RATE_LIMIT", ResourceExhausted, 429, SOON),
            Self::DiskFull => fixed("DISK_FULL", ResourceExhausted, 503, FULL),
            Self::RetainedBytesLimit => fixed("RETAINED_BYTES_LIMIT", ResourceExhausted, 429, FULL),
            Self::Draining => fixed("DRAINING", Unavailable, 503, SOON),
            Self::NoLeader => fixed("NO_LEADER", Unavailable, 503, SOON),
            Self::PartitionStopped => fixed("PARTITION_STOPPED", Unavailable, 503, NEVER),
            Self::PartitionDamaged => fixed("PARTITION_DAMAGED", DataLoss, 500, NEVER),
            Self::Internal => fixed("INTERNAL", Code::Internal, 500, NEVER),

            Self::Unknown { kind } => for_kind(kind, "UNKNOWN", NotFound, 404),
            Self::Exists { kind } => for_kind(kind, "EXISTS", AlreadyExists, 409),
            Self::InUse { kind } => for_kind(kind, "IN_USE", FailedPrecondition, 409),
            // Unlike a rate limit, this fails until something is deleted, so a retry does not help.
            Self::Limit { kind } => for_kind(kind, "LIMIT", ResourceExhausted, 409),
            Self::EventsPending => fixed("EVENTS_PENDING", FailedPrecondition, 409, NEVER),
            Self::LastOperatorKey => fixed("LAST_OPERATOR_KEY", FailedPrecondition, 409, NEVER),
            Self::LastUndrainedNode => fixed("LAST_UNDRAINED_NODE", FailedPrecondition, 409, NEVER),
            Self::NodeNotReady => fixed("NODE_NOT_READY", FailedPrecondition, 409, NEVER),
            Self::EtagMismatch => fixed("ETAG_MISMATCH", Aborted, 412, NEVER),
            Self::RequestIdReused => fixed("REQUEST_ID_REUSED", AlreadyExists, 409, NEVER),
            Self::ChangeOutcomeUnknown => fixed("OUTCOME_UNKNOWN", DeadlineExceeded, 504, NEVER),
            Self::SinkInvalid => fixed("SINK_INVALID", InvalidArgument, 400, NEVER),
            Self::SinkTestFailed => fixed("SINK_TEST_FAILED", FailedPrecondition, 400, NEVER),
            Self::SchemaInvalid => fixed("SCHEMA_INVALID", InvalidArgument, 400, NEVER),
            Self::SchemaTooLarge => fixed("SCHEMA_TOO_LARGE", InvalidArgument, 400, NEVER),
            Self::SchemaTooCostly => fixed("SCHEMA_TOO_COSTLY", InvalidArgument, 400, NEVER),
            Self::SchemaRemoteReference => fixed("SCHEMA_REMOTE_REFERENCE", InvalidArgument, 400, NEVER),
            Self::SchemaIncompatible => fixed("SCHEMA_INCOMPATIBLE", FailedPrecondition, 409, NEVER),
        };
        Row { twilio_code: self.twilio_code(), ..row }
    }

    /// The codes come from Twilio's error dictionary for Event Streams (910xx, 911xx, 91201) and for its REST API
    /// (200xx, 204xx).
    fn twilio_code(&self) -> Option<u32> {
        match self {
            Self::KeyMissing | Self::KeyInvalid | Self::PermissionDenied => Some(20003),
            Self::RequestInvalid
            | Self::RequestMalformed
            | Self::RequestTooLarge
            | Self::RequestTimeout
            | Self::MediaTypeUnsupported => Some(20001),
            Self::MethodNotAllowed => Some(20004),
            Self::PageTokenInvalid => Some(91002),
            Self::Overloaded => Some(20429),
            Self::Unknown { kind: "sink" } => Some(91001),
            Self::Unknown { kind: "subscription" } => Some(91102),
            Self::Unknown { kind: "event type" } => Some(91104),
            Self::Unknown { .. } | Self::RouteUnknown => Some(20404),
            Self::Limit { kind: "sinks" } => Some(91003),
            Self::Limit { kind: "subscriptions" } => Some(91101),
            Self::InUse { kind: "sink" } => Some(91007),
            Self::SinkInvalid => Some(91000),
            Self::SinkTestFailed => Some(93101),
            Self::SchemaInvalid
            | Self::SchemaTooLarge
            | Self::SchemaTooCostly
            | Self::SchemaRemoteReference => Some(91201),
            // The remaining conditions have no equivalent in Twilio's API.
            _ => None,
        }
    }
}

fn fixed(reason: &'static str, code: Code, http_status: u16, retry: Retry) -> Row {
    Row { reason: Cow::Borrowed(reason), code, http_status, twilio_code: None, retry }
}

/// Returns the row for a condition whose reason includes the resource kind, such as `EVENT_TYPE_UNKNOWN`.
fn for_kind(kind: &str, suffix: &str, code: Code, http_status: u16) -> Row {
    let reason = format!("{}_{suffix}", kind.to_uppercase().replace(' ', "_"));
    Row { reason: Cow::Owned(reason), code, http_status, twilio_code: None, retry: NEVER }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: &[Condition] = &[
        Condition::KeyMissing,
        Condition::KeyInvalid,
        Condition::PermissionDenied,
        Condition::RouteUnknown,
        Condition::MethodNotAllowed,
        Condition::MediaTypeUnsupported,
        Condition::RequestTimeout,
        Condition::Internal,
        Condition::RequestInvalid,
        Condition::RequestMalformed,
        Condition::RequestTooLarge,
        Condition::PageTokenInvalid,
        Condition::ResponsesNotRead,
        Condition::EventInvalid,
        Condition::EventTooLarge,
        Condition::EventTypeDiscontinued,
        Condition::DataschemaUnknown,
        Condition::SchemaViolation,
        Condition::SchemaUnusable,
        Condition::EventConflict,
        Condition::AbortedBehind,
        Condition::PublishOutcomeUnknown,
        Condition::PartitionUnknown,
        Condition::OffsetAhead,
        Condition::OffsetTruncated,
        Condition::Overloaded,
        Condition::PublishRateLimit,
        Condition::DiskFull,
        Condition::RetainedBytesLimit,
        Condition::Draining,
        Condition::NoLeader,
        Condition::PartitionStopped,
        Condition::PartitionDamaged,
        Condition::Unknown { kind: "sink" },
        Condition::Exists { kind: "schema" },
        Condition::InUse { kind: "sink" },
        Condition::Limit { kind: "event types" },
        Condition::EventsPending,
        Condition::LastOperatorKey,
        Condition::LastUndrainedNode,
        Condition::NodeNotReady,
        Condition::EtagMismatch,
        Condition::RequestIdReused,
        Condition::ChangeOutcomeUnknown,
        Condition::SinkInvalid,
        Condition::SinkTestFailed,
        Condition::SchemaInvalid,
        Condition::SchemaTooLarge,
        Condition::SchemaTooCostly,
        Condition::SchemaRemoteReference,
        Condition::SchemaIncompatible,
    ];

    /// The HTTP status and the gRPC code must agree on who is at fault and whether to retry.
    #[test]
    fn http_status_and_grpc_code_agree() {
        for condition in ALL {
            let Row { code, http_status, retry, .. } = condition.row();
            let is_client_error = match code {
                Code::Unavailable | Code::DataLoss | Code::Internal => false,
                Code::DeadlineExceeded => *condition == Condition::RequestTimeout,
                Code::ResourceExhausted => *condition != Condition::DiskFull,
                _ => true,
            };
            assert_eq!((400..500).contains(&http_status), is_client_error, "{condition:?}");
            let implies_retry = matches!(http_status, 408 | 429 | 503);
            if implies_retry {
                let is_stopped = *condition == Condition::PartitionStopped;
                assert_eq!(retry != Retry::Never, !is_stopped, "{condition:?}");
            }
        }
    }

    #[test]
    fn reasons_include_kind_in_upper_case() {
        let reasons: Vec<_> = [
            Condition::Unknown { kind: "event type" },
            Condition::InUse { kind: "sink" },
            Condition::Limit { kind: "event types" },
        ]
        .iter()
        .map(|condition| condition.row().reason)
        .collect();
        assert_eq!(reasons, ["EVENT_TYPE_UNKNOWN", "SINK_IN_USE", "EVENT_TYPES_LIMIT"]);
    }

    #[test]
    fn sink_and_subscription_errors_have_twilio_codes() {
        let table = [
            (Condition::KeyInvalid, 401, 20003),
            (Condition::RequestInvalid, 400, 20001),
            (Condition::Overloaded, 429, 20429),
            (Condition::PageTokenInvalid, 400, 91002),
            (Condition::SinkInvalid, 400, 91000),
            (Condition::Unknown { kind: "sink" }, 404, 91001),
            (Condition::Limit { kind: "sinks" }, 409, 91003),
            (Condition::InUse { kind: "sink" }, 409, 91007),
            (Condition::Unknown { kind: "subscription" }, 404, 91102),
            (Condition::Unknown { kind: "event type" }, 404, 91104),
            (Condition::Unknown { kind: "schema" }, 404, 20404),
        ];
        for (condition, http_status, code) in table {
            let row = condition.row();
            assert_eq!((row.http_status, row.twilio_code), (http_status, Some(code)), "{condition:?}");
        }
    }
}
