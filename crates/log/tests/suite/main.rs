//! Integration tests for the log. Most use tiny segments on an in-memory file system.
mod crash;
mod damage;
mod descriptors;
mod faults;
mod golden;
mod header_scan;
mod isolation;
mod log;
mod model;
mod pages;
mod pool;
mod property;
mod repair;
mod secondary_index;
mod store;
mod support;
mod watched;
