//! The interface between delivery and a destination.

use std::{future::Future, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use fanfare_model::{KeyHash, Offset, Timestamp};

use crate::Failure;

/// A destination for events.
///
/// An attempt never retries, and each request ends within the sink's timeout. Dropping the future aborts the attempt,
/// in which case the receiver may or may not have accepted the events.
pub trait Sink: Send + Sync + 'static {
    /// Returns the limits that each attempt must respect.
    fn capabilities(&self) -> Capabilities;

    /// Makes one attempt to deliver `events`, which must respect [`Sink::capabilities`]. Returns one outcome per event,
    /// in order.
    ///
    /// An attempt may wait a long time for a connection, so it calls `may_send` immediately before sending a request.
    /// If that returns false, nothing is sent and the outcome is [`Outcome::Withheld`].
    fn attempt<'a>(&'a self, events: Vec<Delivery>, may_send: &'a MaySend<'a>) -> AttemptFuture<'a>;
}

/// Returns true if a request may be sent now.
pub type MaySend<'a> = dyn Fn() -> bool + Send + Sync + 'a;

pub type AttemptFuture<'a> = Pin<Box<dyn Future<Output = Vec<Outcome>> + Send + 'a>>;

/// One event to be delivered.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The stored CloudEvent, in the format that [`fanfare_model::Event::parse`] reads.
    pub bytes: Bytes,
    pub offset: Offset,
    pub partition: u16,
    pub key: KeyHash,
    /// Used as the event's `time` if the producer did not set one.
    pub append_time: Timestamp,
    /// Replaces the event's own `dataschema`.
    pub dataschema: Option<Arc<str>>,
}

/// The result of one attempt for one event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The receiver accepted the event with this HTTP status.
    Delivered { status: u16 },
    /// The event was not sent, because `may_send` returned false or the event did not fit in the request.
    Withheld,
    /// A later attempt may succeed; `after` is the delay that the receiver asked for.
    Retry { after: Option<Duration>, why: Failure },
    /// The receiver is rate limiting requests, which does not count against the event or the sink. `after` is the delay
    /// that it asked for.
    Throttled { after: Option<Duration>, why: Failure },
    /// The receiver rejected the event permanently.
    Rejected { why: Failure },
    /// No event can be delivered, for example because the connection failed. This pauses the whole sink, so it must
    /// not be used for a failure that one event can cause.
    SinkDown { after: Option<Duration>, why: Failure },
}

impl Outcome {
    /// A successful delivery with status 200.
    pub const OK: Self = Self::Delivered { status: 200 };

    /// Returns the failure, or `None` if the event was delivered or withheld.
    #[must_use]
    pub fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Delivered { .. } | Self::Withheld => None,
            Self::Retry { why, .. }
            | Self::Throttled { why, .. }
            | Self::Rejected { why }
            | Self::SinkDown { why, .. } => Some(why),
        }
    }
}

/// The limits and guarantees of a sink, which delivery uses to plan attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capabilities {
    /// Maximum number of events in one attempt.
    pub batch_events_max: usize,
    /// Maximum total stored size of the events in a batch, in bytes.
    pub batch_bytes_max: usize,
    /// Maximum stored size of one event, in bytes.
    pub event_bytes_max: usize,
    /// Whether events with the same key keep their order when they are sent in one batch.
    pub keeps_key_order_in_batch: bool,
    /// Whether all events that are sent in one attempt share the same outcome.
    pub atomic_batch: bool,
}
