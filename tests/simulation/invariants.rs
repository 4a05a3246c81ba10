//! Fanfare's guarantees, one per module. The [oracle](crate::oracle) passes them what the clients and the receiver
//! observed.
//!
//! Invariants are independent of the injected faults and planted bugs. Their errors describe the violation.

pub(crate) mod durability;
pub(crate) mod idempotence;
pub(crate) mod log_order;
pub(crate) mod offsets;
pub(crate) mod rejections;

pub(crate) mod completeness;
pub(crate) mod cursors;
pub(crate) mod delivery_order;
pub(crate) mod repeats;
pub(crate) mod replay;
pub(crate) mod sink_limits;

pub(crate) mod leaders;
pub(crate) mod replicas;
