//! Destinations of events: one folder per kind of sink, one attempt per call, one outcome per event.
//!
//! Owns the encoding for receivers (CloudEvents JSON), signing, and the policy of which addresses may be
//! connected to. Never retries, never waits for anything but its own attempt, and keeps no event afterwards:
//! time, order and dead letters belong to the crate `delivery`.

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
    sink::{Abilities, AttemptFuture, Delivery, MaySend, Outcome, Sink},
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
