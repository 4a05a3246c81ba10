//! End-to-end tests that run the release binary and use it over the network.
//!
//! `cargo build --release && FANFARE_BINARY=$PWD/target/release/fanfare cargo test -p fanfare-tests --features e2e`

mod crash;
mod damage;
mod descriptors;
mod full_disk;
mod hostile_schemas;
mod metrics;
mod real_input;
mod start;
mod stop;
mod unusable_entry;
