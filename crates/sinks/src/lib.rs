//! Event destinations, with one module for each sink kind. Each call makes one delivery attempt and returns one outcome
//! per event.
//!
//! This crate owns request signing and the egress policy. It never retries, waits only
//! for its own attempt, and retains no events. Scheduling, ordering and dead letters belong to the `delivery` crate.

mod factory;
mod kind;
pub mod settings;
mod sink;

mod cloudevent;
mod egress;
mod failure;
mod http_client;

mod kinesis;
pub mod memory;
mod twilio_segment;
mod webhook;

mod config_error;
#[cfg(test)]
mod fixture;
#[cfg(test)]
mod tests;

/// The kind of a sink and its settings, as in the API.
pub use fanfare_proto::v1::sink::Kind as KindSettings;

pub use self::{
    cloudevent::event_json,
    config_error::ConfigError,
    egress::{ConnectionLimits, EgressPolicy, EgressProxy, NetworkStack, ProxyUrlError, Socket},
    factory::Factory,
    failure::Failure,
    sink::{AttemptFuture, Capabilities, Delivery, MaySend, Outcome, Sink},
};

/// Returns the implementation of a sink kind. To add a kind, add its message to `Sink.kind` in `sink.proto`, implement
/// `SinkKind` for the message in a new module, and register it here.
fn implementation(settings: &mut KindSettings) -> &mut dyn kind::SinkKind {
    match settings {
        KindSettings::Kinesis(settings) => settings,
        KindSettings::Segment(settings) => settings,
        KindSettings::Webhook(settings) => settings,
    }
}
