//! Delivers events from a partition's log to sinks, with fan-out, per-key ordering, retries and dead-lettering.
//!
//! Delivery runs only while this node leads the partition, and a new leader rebuilds it from the replicated state.
//! Sinks make single attempts. This crate controls timing, retries, ordering and each event's final outcome. An event
//! is settled only once that outcome is certain, and every matched event is accounted for at all times: `matched =
//! delivered + dead-lettered + expired + cancelled + pending`.

mod delivery;
mod live_state;
mod metrics;
mod options;

mod context;
mod leader;
mod leadership;
mod partitions;

mod filter;

mod backlog_reader;
mod key_sweep;
mod memory_budget;
mod subscription;

mod attempt;
mod backoff;
mod catch_up_limiter;
mod circuit_breaker;
mod profile;
mod retry;

mod dead_letters;
mod redrive;
mod sink_lease;
mod sink_limiter;
mod sink_permit;
mod sink_pool;

mod attempt_metrics;

pub use self::{
    attempt_metrics::AttemptMetrics,
    dead_letters::{DeadLetter, DeadLetterError, DeadLetterKey, DeadLetterStream},
    delivery::{Delivery, DeliveryParts, ReconcileError},
    filter::{
        AccountIndex, AttachedFilters, Filter, FilterIndex, FilterRecordError, SchemaPin, SlotId, TypeMatch,
    },
    live_state::LiveState,
    metrics::{DeliveryMetrics, SubscriptionBacklog},
    options::{DeliveryOptions, RetryPolicy},
    redrive::{DeadLetterFilter, NewRedrive, RedriveError},
};

// The tests observe deliveries through `fanfare-query`. As a dev-dependency, it would link a second copy of this crate
// with incompatible types, so its sources are compiled into the test build instead.
#[cfg(test)]
extern crate self as fanfare_delivery;
#[cfg(test)]
#[path = "../../query/src/lib.rs"]
#[allow(dead_code, unreachable_pub, unused_imports, reason = "the tests use only part of the crate")]
mod query;
