//! Assembles one node from the other crates, starts its components in dependency order, and shuts them down in reverse.
//!
//! The `fanfare` binary and the simulation both run a [`Node`]. This crate opens no socket or file and reads no clock
//! of its own. The environment, the file system and the peer transport come in through the [`Host`](fanfare_raft::Host)
//! in [`NodeParts`], and outbound connections go through the sink factory.

mod catalog;
mod drain;
mod error;
mod node;
mod options;

pub use self::{
    catalog::{check_partitions, open_catalog},
    error::StartError,
    node::Node,
    options::{Lifecycle, NodeOptions, NodeParts},
};
