//! Protocol-independent event publishing and reading.
//!
//! [`Ingest`] admits events by size, validates them, routes them by key and appends them. It acknowledges an event only
//! after the partition has committed it. A [`PublishSession`] preserves a producer's order across requests, and
//! [`EventReader`] reads committed events.
//!
//! The event encoding is the only wire format that this crate handles. A producer's bytes are scanned in place, copied
//! once, and never re-encoded.

mod ingest;
mod session;

mod admission;
mod batch;
mod metrics;
mod order;
mod outcome;
mod rejection;
mod validation;

mod read;

pub use fanfare_catalog::Tenant;
pub use fanfare_json_schema::{DataError, Violation};
pub use fanfare_partition::{AppendError, ReadError, StoredEvent};

pub use self::{
    admission::InflightPermit,
    batch::{BatchSize, InflightBatch, PublishBatch},
    ingest::{Ingest, IngestLimits, IngestParts},
    metrics::PublishMetrics,
    outcome::{BatchOutcome, Committed, PublishOutcome},
    read::{EventPage, EventPages, EventReader, ReadLimits, ReadQuery, ReadRejection},
    rejection::Rejection,
    session::PublishSession,
};
