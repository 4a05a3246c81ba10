//! Tests that run real replicas in one process, on an in-memory file system or in a temporary directory.

mod anchored;
mod cluster;
mod crash;
mod failures;
mod full_disk;
mod group_of_one;
mod leadership;
mod ledger;
mod node;
mod rebuild;
mod recovery;
mod repair;
mod store_suite;
mod tails;
mod transport;
