//! Messages between the replicas of a group.
//!
//! - [`peer`] defines the interface to the network, and [`rpc`] the message encoding.
//! - [`network`] sends openraft's messages, and [`peer_calls`] sends reads and forwarded requests. [`throttle`] limits
//!   the rate at which learners receive the log.
//! - [`inbox`] dispatches incoming messages to their group.
//! - [`memory`] is an in-process network for tests. The TCP implementation is in `fanfare-cluster`.

pub(crate) mod peer;
pub(crate) mod rpc;

pub(crate) mod disk_space;
pub(crate) mod network;
pub(crate) mod peer_calls;
pub(crate) mod throttle;

pub(crate) mod inbox;

pub mod memory;
