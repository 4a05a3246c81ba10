//! Everything that is derived from the API's proto descriptors at run time.
//!
//! The files in `proto/` are the only description of the API. This crate reads their options and provides HTTP routes,
//! the JSON mapping and update masks for any message, so adding a field or a method needs no code here.
//!
//! [`cloud_event`] defines what a valid event is, and converts events to and from their JSON and HTTP forms.

pub mod cloud_event;
mod descriptors;
pub mod json;
pub mod object;
mod route;
pub mod time;
mod update_mask;

pub use prost_reflect as reflect;

pub use self::{
    descriptors::{ApiMessage, FieldExt, MethodExt, comment, methods, resolve, sink_kind, sink_kinds},
    route::{BodyBinding, ETAG_FIELD, REQUEST_ID_FIELD, Route, UPDATE_MASK_FIELD, Verb, routes},
    update_mask::UpdateMask,
};

/// The maximum length of a field path that an error quotes.
const FIELD_BYTES_MAX: usize = 128;

/// An invalid field in a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct FieldError {
    /// The path of the field, such as `selectors[0].type`.
    pub field: String,
    /// What is wrong and how to fix it, worded to follow the path: "must be a string".
    pub problem: String,
}

impl FieldError {
    /// Creates an error. `field` may be client input, so it is truncated.
    pub fn new(field: &str, problem: impl Into<String>) -> Self {
        Self { field: truncate(field, FIELD_BYTES_MAX).to_owned(), problem: problem.into() }
    }
}

/// Returns the longest prefix of `text` that has at most `bytes_max` bytes and ends at a character boundary.
#[must_use]
pub fn truncate(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

/// Appends a field name to a dotted path, which may be empty.
fn join(path: &str, name: &str) -> String {
    if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") }
}
