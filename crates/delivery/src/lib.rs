//! From a partition's log to the sinks: fan-out, per-key order, the window in flight, retries, outages, dead letters.
//!
//! Everything here runs only while this node leads a partition and is rebuilt from what the partition has
//! replicated. Sinks make single attempts; time, retries, order and what finally becomes of an event are decided
//! here alone. Nothing is settled before it is certain, and nothing that was matched is forgotten:
//! `matched = delivered + dead-lettered + expired + cancelled + pending`, at any moment.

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
mod judgement;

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
