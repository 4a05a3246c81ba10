//! Read-only queries about deliveries: subscription statistics, event status, dead letters and redrives.
//!
//! Queries read the replicated state and the logs of this node's replicas. If this node leads a partition, statistics
//! also include the progress that has not been replicated yet.
//!
//! The tests in `crates/delivery/src/delivery/tests` cover this crate. They compile it as a module, so imports within
//! the crate must use `super::` rather than `crate::`.

mod dead_letters;
mod event_status;
mod queries;
mod stats;

pub use self::{
    dead_letters::{DeadLetterOrder, DeadLetterPage, DeadLetterQuery},
    event_status::EventStatus,
    queries::Queries,
    stats::{State, SubscriptionStats, Timestamps},
};
