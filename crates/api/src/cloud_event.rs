//! CloudEvents 1.0 (<https://github.com/cloudevents/spec/tree/v1.0.2/cloudevents>): validity, the JSON format and the
//! binary mode of the HTTP binding.
//!
//! [`Envelope`] is the only definition of a valid event. Every entry point converts its input to protobuf, which ingest
//! checks with it. Every output is written from it and has no other way to fail, so an accepted event can always be
//! written. JSON data is never parsed into values, so its key order and numbers survive.

mod binary;
mod envelope;
mod media_type;
mod parse;
mod write;

pub(crate) use self::write::{message_json, single_line_json};
pub use self::{
    binary::parse_binary,
    envelope::{Envelope, ID_BYTES_MAX, Payload, SOURCE_BYTES_MAX},
    parse::{parse, parse_batch},
};

#[cfg(test)]
mod tests;
