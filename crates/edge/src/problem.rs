//! API errors, independent of the protocol.
//!
//! A [`Condition`] determines the gRPC code, HTTP status, Twilio code and retry advice. A [`Problem`] adds the message
//! and details for one request. [`mapping`] converts every `control` and `ingest` error to a problem, so each protocol
//! only has to serialize it.

mod http;
mod mapping;
mod table;

use std::{error::Error, time::Duration};

use fanfare_api::{FieldError, truncate};

pub use self::table::{Condition, Retry, Row};

/// Messages, names and values can quote client input, so they are truncated to this length.
const TEXT_BYTES_MAX: usize = 2 << 10;
/// The maximum total size of the invalid fields in one problem.
const FIELDS_BYTES_MAX: usize = 16 << 10;
const ABBREVIATED_BYTES_MAX: usize = 96;

/// An error response. Its size is bounded, regardless of the request that caused it.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Problem {
    condition: Condition,
    /// Overrides the condition's retry advice.
    retry: Option<Retry>,
    /// A message for humans. Clients see it, so it must not reveal node internals.
    message: String,
    detail: Detail,
    /// Machine-readable values that accompany the reason.
    metadata: Vec<(&'static str, String)>,
}

/// The machine-readable details of a problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Detail {
    None,
    /// The invalid request fields.
    Fields(Vec<FieldProblem>),
    /// The resource that the problem concerns.
    Resource {
        kind: &'static str,
        name: String,
    },
    /// A resource that blocks the request.
    Precondition {
        subject: String,
        description: String,
    },
    Quota {
        subject: &'static str,
        description: String,
    },
}

/// An invalid request field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FieldProblem {
    pub(crate) field: String,
    pub(crate) description: String,
}

impl FieldProblem {
    pub(crate) fn new(field: impl Into<String>, description: impl Into<String>) -> Self {
        Self { field: bounded(field), description: bounded(description) }
    }

    fn text_bytes(&self) -> usize {
        self.field.len() + self.description.len()
    }
}

impl Problem {
    pub(crate) fn new(condition: Condition, message: impl Into<String>) -> Self {
        Self { condition, retry: None, message: bounded(message), detail: Detail::None, metadata: Vec::new() }
    }

    pub(crate) fn key_missing() -> Self {
        Self::new(Condition::KeyMissing, "no API key: send `authorization: Bearer KEY`")
    }

    /// Returns the problem that caused `error`, such as the one that a gRPC status was created from.
    pub(crate) fn find(error: &(dyn Error + 'static)) -> Option<Self> {
        std::iter::successors(Some(error), |error| (*error).source())
            .find_map(|error| error.downcast_ref())
            .cloned()
    }

    pub(crate) fn route_unknown(path: &str) -> Self {
        let message =
            format!("there is no endpoint at {path}: /api/v1/openapi.json lists the HTTP endpoints");
        Self::new(Condition::RouteUnknown, message)
    }

    /// Returns a problem for a body in an unsupported format. `header` is the header that declares the format.
    pub(crate) fn unsupported(header: &str, problem: impl Into<String>) -> Self {
        Self { condition: Condition::MediaTypeUnsupported, ..Self::field(header, problem) }
    }

    /// Returns a problem for an invalid field. The message is prefixed with the field name.
    pub(crate) fn field(field: &str, problem: impl Into<String>) -> Self {
        let problem = problem.into();
        Self::new(Condition::RequestInvalid, format!("{field}: {problem}"))
            .with_fields(vec![FieldProblem::new(field, problem)])
    }

    /// Returns a problem for an invalid field, using `message` unchanged.
    pub(crate) fn request(condition: Condition, field: &str, message: impl Into<String>) -> Self {
        let message = message.into();
        let fields = vec![FieldProblem::new(field, &message)];
        Self::new(condition, message).with_fields(fields)
    }

    /// Returns a problem for a request that exceeds the node's capacity.
    pub(crate) fn overloaded(message: impl Into<String>, retry_after: Duration) -> Self {
        Self::new(Condition::Overloaded, message).retry_after(retry_after)
    }

    /// Adds as many of the invalid fields as fit in [`FIELDS_BYTES_MAX`].
    pub(crate) fn with_fields(self, mut fields: Vec<FieldProblem>) -> Self {
        let mut bytes = 0;
        fields.retain(|field| {
            bytes += field.text_bytes();
            bytes <= FIELDS_BYTES_MAX
        });
        self.with_detail(Detail::Fields(fields))
    }

    /// Renames the invalid fields, including the one that the message starts with.
    pub(crate) fn rename_fields(mut self, rename: impl Fn(&str) -> String) -> Self {
        let Detail::Fields(fields) = &mut self.detail else { return self };
        for FieldProblem { field, .. } in fields {
            let renamed = rename(field);
            if let Some(rest) = self.message.strip_prefix(field.as_str()).filter(|rest| rest.starts_with(':'))
            {
                self.message = format!("{renamed}{rest}");
            }
            *field = renamed;
        }
        self
    }

    pub(crate) fn with_detail(mut self, detail: Detail) -> Self {
        self.detail = detail;
        self
    }

    pub(crate) fn with_metadata(mut self, name: &'static str, value: impl ToString) -> Self {
        self.metadata.push((name, bounded(value.to_string())));
        self
    }

    /// Overrides the condition's retry delay.
    pub(crate) fn retry_after(mut self, after: Duration) -> Self {
        self.retry = Some(Retry::After(after));
        self
    }

    /// Keeps only the condition, the retry delay and the start of the message.
    pub(crate) fn abbreviated(self) -> Self {
        Self {
            retry: self.retry,
            ..Self::new(self.condition, truncate(&self.message, ABBREVIATED_BYTES_MAX))
        }
    }

    /// Returns the total length of the message, the invalid fields and the metadata values.
    pub(crate) fn text_bytes(&self) -> usize {
        let fields = if let Detail::Fields(fields) = &self.detail { fields.as_slice() } else { &[] };
        let metadata_bytes: usize = self.metadata.iter().map(|(_, value)| value.len()).sum();
        self.message.len() + fields.iter().map(FieldProblem::text_bytes).sum::<usize>() + metadata_bytes
    }

    #[cfg(test)]
    pub(crate) fn condition(&self) -> &Condition {
        &self.condition
    }

    /// Returns the condition's row, with this problem's retry delay.
    pub(crate) fn row(&self) -> Row {
        let row = self.condition.row();
        Row { retry: self.retry.unwrap_or(row.retry), ..row }
    }

    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    pub(crate) fn detail(&self) -> &Detail {
        &self.detail
    }

    pub(crate) fn metadata(&self) -> &[(&'static str, String)] {
        &self.metadata
    }
}

impl From<FieldError> for Problem {
    fn from(error: FieldError) -> Self {
        Self::field(&error.field, error.problem)
    }
}

/// Truncates text that may quote client input.
pub(crate) fn bounded(text: impl Into<String>) -> String {
    let text = text.into();
    if text.len() > TEXT_BYTES_MAX { truncate(&text, TEXT_BYTES_MAX).to_owned() } else { text }
}
