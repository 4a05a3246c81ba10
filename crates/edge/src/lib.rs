//! The public API of a node: the listener and its limits, authentication, permissions, and four protocols on one port.
//!
//! [`router`] selects the protocol. Each protocol converts requests for `control` and `ingest`, and converts the
//! results back. Every request passes the same [`auth::Gate`]. Every error becomes a [`problem::Problem`], so nothing
//! below this crate uses status codes.

mod router;

mod cloud_events;
mod grpc;
mod json_api;
mod twilio;

mod auth;
mod batch_limits;
mod body;
mod change_limits;
mod permission;

mod page;
pub mod problem;
mod test_event;

mod listener;

pub use self::{
    change_limits::ChangeLimits,
    grpc::Readiness,
    listener::{CONNECTION_BYTES_MIN, ListenerLimits, PublicPort},
    router::{ServeError, Services, serve},
};

#[cfg(test)]
mod tests;
