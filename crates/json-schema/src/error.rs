//! The reasons why a schema or event data is rejected. Every text in them has a bounded length.

use std::fmt::{self, Write};

use fanfare_sandbox::{Busy, Limit};
use serde::{Deserialize, Serialize};

pub(crate) const MESSAGE_CHARS_MAX: usize = 256;

/// The reason why a document cannot be registered as a schema.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum SchemaError {
    #[error("the document has {size_bytes} bytes; at most {limit_bytes} are allowed")]
    TooLarge { size_bytes: usize, limit_bytes: usize },
    #[error("the document is not JSON: {message}")]
    NotJson { message: String },
    #[error(
        "the dialect {uri:?} is not supported; remove $schema, or set it to the URI of JSON Schema draft 4, 6, 7, \
         2019-09 or 2020-12, such as \"http://json-schema.org/draft-07/schema#\""
    )]
    UnknownDialect { uri: String },
    #[error("the document has an external reference to {uri:?}; copy the referenced schema into $defs")]
    RemoteReference { uri: String },
    #[error("the document has an unresolved reference: {message}")]
    DanglingReference { message: String },
    #[error("compiling the document exceeded {0}; use fewer patterns, references or levels of nesting")]
    TooCostly(Limit),
    /// `pointer` is a JSON pointer into the document.
    #[error("the document is not a valid JSON Schema at {pointer:?}: {message}")]
    Invalid { pointer: String, message: String },
}

/// A schema violation in event data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// A JSON pointer into the data. Empty for the root.
    pub pointer: String,
    /// One line, of bounded length.
    pub message: String,
}

impl Violation {
    fn place(&self) -> String {
        if self.pointer.is_empty() { "its root".to_owned() } else { format!("{:?}", self.pointer) }
    }
}

/// The reason why event data was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum DataError {
    #[error("the event has no data, but its type has a schema")]
    Missing,
    #[error("the data is not JSON: {message}")]
    NotJson { message: String },
    #[error("the data is nested deeper than {levels} levels")]
    TooDeep { levels: usize },
    /// JSON parsers disagree on which duplicate wins, so a receiver might read a value that was not validated.
    #[error("the data has the member {name:?} twice in one object: remove the duplicate")]
    DuplicateMember { name: String },
    #[error("validating the data exceeded {0}: send less data in one event, or simplify the schema")]
    TooCostly(Limit),
    /// At least one, at most [`VIOLATIONS_MAX`](crate::VIOLATIONS_MAX).
    #[error("the data violates its schema at {}: {}", .0[0].place(), .0[0].message)]
    Violations(Vec<Violation>),
}

/// The reason why event data did not pass validation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValidationError {
    Data(DataError),
    /// The schema cannot be compiled.
    Schema(SchemaError),
    /// The data was not validated. The caller must retry.
    Busy(Busy),
}

/// Formats `display` as one line without control characters. Stops formatting once the length limit is reached.
pub(crate) fn one_line(display: &dyn fmt::Display) -> String {
    let mut line = Line { text: String::new(), remaining: MESSAGE_CHARS_MAX };
    if write!(line, "{display}").is_err() {
        line.text.push('…');
    }
    line.text
}

struct Line {
    text: String,
    remaining: usize,
}

impl Write for Line {
    fn write_str(&mut self, part: &str) -> fmt::Result {
        for character in part.chars() {
            self.remaining = self.remaining.checked_sub(1).ok_or(fmt::Error)?;
            self.text.push(if character.is_control() { ' ' } else { character });
        }
        Ok(())
    }
}
