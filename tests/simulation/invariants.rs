//! The promises of the product, one file each. The [oracle](crate::oracle) gives them what clients and the receiver saw.
//!
//! An invariant knows no fault and no planted bug. Its error is the broken promise, in words.

pub(crate) mod durability;
pub(crate) mod idempotence;
pub(crate) mod log_order;
pub(crate) mod offsets;
pub(crate) mod refusals;

pub(crate) mod completeness;
pub(crate) mod cursors;
pub(crate) mod delivery_order;
pub(crate) mod repeats;

pub(crate) mod leaders;
pub(crate) mod replicas;
