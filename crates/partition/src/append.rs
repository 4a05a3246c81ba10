//! The write path, from a producer's batch to its acknowledgement.
//!
//! 1. [`admission`] limits the bytes queued for one partition. The producer receives a [`completion`] handle, and
//!    [`order`] keeps its pipelined appends in sequence.
//! 2. [`queue`] routes each [`queued`] append to the local writer, or through [`forwarding`] to the leader.
//! 3. The [`writer`] combines batches into log entries and proposes them. It drops duplicates ([`dedup`]), enforces
//!    [`rate`], [`quota`] and [`disk_condition`] limits, and takes timestamps from [`clock`].
//!
//! Control commands bypass the writer and go through [`command_proposer`].

pub(crate) mod admission;
pub(crate) mod completion;
pub(crate) mod order;

pub(crate) mod queue;
pub(crate) mod queued;

pub(crate) mod forwarding;

pub(crate) mod writer;

pub(crate) mod clock;
pub(crate) mod dedup;
pub(crate) mod disk_condition;
pub(crate) mod quota;
pub(crate) mod rate;

pub(crate) mod command_proposer;
