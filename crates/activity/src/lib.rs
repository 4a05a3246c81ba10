//! The logs that an account reads: attempts to deliver, errors, and the audit of its changes. Each is a stream like `events`.
//!
//! Deliveries never wait for a record: a [`Recorder`] keeps attempts and errors in memory, and the [`ActivityWriter`] appends them
//! twice a second, so a crash loses the last of them and no outcome. Audit records come from the catalog's state and survive.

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
