//! Decides inclusion between two schemas with the `jsonschema` crate's schema algebra.

use jsonschema::canonical::{self, CanonicalSchema, Containment, Satisfiability};
use serde_json::Value;

/// Returns whether `reader` accepts all data that `writer` accepts, or `None` if the algebra cannot decide.
pub(crate) fn includes(reader: &Value, writer: &Value, asserts_format: bool) -> Option<bool> {
    let (reader, writer) = (canonical(reader, asserts_format)?, canonical(writer, asserts_format)?);
    if matches!(reader.covers(&writer), Ok(Containment::Yes)) {
        return Some(true);
    }
    match writer.subtract(&reader).ok()?.satisfiability() {
        Satisfiability::No => Some(true),
        Satisfiability::Yes => Some(false),
        Satisfiability::Unknown => None,
    }
}

/// Returns true if both schemas have the same canonical form.
pub(crate) fn are_equal(one: &Value, other: &Value, asserts_format: bool) -> bool {
    canonical(one, asserts_format).is_some_and(|one| canonical(other, asserts_format) == Some(one))
}

fn canonical(schema: &Value, asserts_format: bool) -> Option<CanonicalSchema> {
    canonical::options().offline().should_validate_formats(asserts_format).canonicalize(schema).ok()
}
