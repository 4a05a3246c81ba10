//! The JSON form of API messages, shared by the JSON API and the CLI.
//!
//! It follows the ProtoJSON mapping (<https://protobuf.dev/programming-guides/json/>), with these differences:
//!
//! - 64-bit integers are numbers, not strings, and enums are accepted by name only.
//! - Fields are written even if they have their default value. Input-only fields and empty secrets are omitted.
//! - A CloudEvent uses the CloudEvents JSON format.
//! - A string field with the `embedded_json` option appears as the document that it holds.
//!
//! prost-reflect's serde support has no hooks for these rules, and its errors do not name the field.

mod parse;
mod write;

pub use self::{
    parse::{json_path, parse, parse_parameter, parse_patch},
    write::{MessageJson, is_always_written, to_json, to_stored_json},
};

// The full names of the messages that have a JSON form of their own.
pub const TIMESTAMP: &str = "google.protobuf.Timestamp";
pub const DURATION: &str = "google.protobuf.Duration";
pub const CLOUD_EVENT: &str = "io.cloudevents.v1.CloudEvent";

#[cfg(test)]
mod tests;
