//! The test harness for suites that run real node processes: nodes, receivers, clients and checks.

pub mod acknowledged;
pub mod client;
pub mod cluster;
pub mod disk;
pub mod ledger;
#[cfg(target_os = "linux")]
pub mod machine;
pub mod node;
pub mod receiver;
pub mod receivers;
pub mod rng;
pub mod schemas;
pub mod segments;
pub mod variables;
