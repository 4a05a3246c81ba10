//! JSON Schema validation, and compatibility checks between schema versions.
//!
//! The `jsonschema` crate has no bound on time, memory or stack depth, so it runs only in the sandbox, and
//! [`SchemaService`] is the only way to reach it. Registration, publishing and delivery at a pinned version all use that
//! service, so their results agree. Nothing is fetched over the network: a reference to another document is rejected.

mod algebra;
mod cache;
mod compatibility;
mod diff;
mod document;
mod error;
mod linear;
mod projection;
mod scope;
mod service;
mod tree;
mod validator;
mod violations;
mod written;

pub use fanfare_sandbox::Busy;
use serde_json::Value;

pub use self::{
    compatibility::{IncompatibleVersions, RejectingVersion},
    error::{DataError, SchemaError, ValidationError, Violation},
    projection::Projection,
    service::{PROGRAMS, SchemaService},
};

/// Hard limit on the size of a schema document. A node may configure a lower limit for registration.
pub const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// Maximum nesting depth of arrays and objects in event data.
pub const DATA_DEPTH_MAX: usize = 64;
/// Maximum number of violations reported per event.
pub const VIOLATIONS_MAX: usize = 8;

/// The top-level keyword that turns `format` from an annotation into an assertion.
const ASSERT_FORMAT: &str = "x-assert-format";
const TWILIO_DIALECT: &str = "https://events-schemas.twilio.com/vocabulary/twilio";
const DATASCHEMA_PREFIX: &str = "urn:fanfare:schema:";

/// Returns the `dataschema` URI for a schema version.
#[must_use]
pub fn dataschema_uri(schema_id: &str, version: u32) -> String {
    format!("{DATASCHEMA_PREFIX}{schema_id}:{version}")
}

/// Parses a URI produced by [`dataschema_uri`] into its schema id and version.
#[must_use]
pub fn parse_dataschema(dataschema: &str) -> Option<(&str, u32)> {
    let (schema_id, version) = dataschema.strip_prefix(DATASCHEMA_PREFIX)?.rsplit_once(':')?;
    let canonical = version.starts_with(|first: char| ('1'..='9').contains(&first));
    let version = version.parse().ok().filter(|_| canonical && !schema_id.is_empty())?;
    Some((schema_id, version))
}

/// Parses a schema document. Twilio's custom dialect is draft 7 plus annotations, so it is treated as draft 7.
fn parse(document: &str) -> serde_json::Result<Value> {
    let mut schema: Value = serde_json::from_str(document)?;
    if let Some(dialect) = schema.get_mut("$schema").filter(|dialect| **dialect == TWILIO_DIALECT) {
        *dialect = "http://json-schema.org/draft-07/schema#".into();
    }
    Ok(schema)
}

/// Returns true if the schema opts in to validating the `format` keyword.
fn asserts_format(schema: &Value) -> bool {
    schema[ASSERT_FORMAT] == true
}

#[cfg(test)]
mod tests;
