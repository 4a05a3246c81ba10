//! Per-account delivery, error and audit logs. Each log is a stream, like `events`.
//!
//! Logging never blocks delivery. A [`Recorder`] buffers attempts and errors in memory, and the [`ActivityWriter`]
//! appends them twice per second. A crash can lose the most recent records, but does not affect delivery outcomes.
//! Audit records are stored in the catalog until they are written, so they survive a crash.

mod reader;
mod recorder;
mod writer;

mod attempts;
mod error_event;
mod errors;
mod labels;
mod record;

pub use self::{
    attempts::{AttemptBudget, AttemptOutcome, AttemptRecord, AttemptedEvent, DeliveryRoute, SinkRequest},
    errors::{ErrorCode, ErrorRecord},
    labels::{AttemptFilter, labels_of},
    reader::{ActivityError, ActivityPage, ActivityQuery, ActivityReader},
    record::{ActivityRecord, RecordFilter},
    recorder::Recorder,
    writer::{ActivityWriter, audit_request},
};
