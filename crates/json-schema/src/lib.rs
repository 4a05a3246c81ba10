//! JSON Schema compilation and validation with bounded cost, and compatibility checks between schema versions.
//!
//! Schema registration, publishing and delivery at a pinned version all use the same validators, so their results
//! agree. Nothing is fetched over the network: a reference to another document is rejected.

mod compatibility;
mod cost;
mod tree;
mod written;

use std::{
    collections::HashMap,
    fmt::{self, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use fanfare_model::Data;
use jsonschema::{PatternOptions, Retrieve, Uri, ValidationError, Validator, error::ValidationErrorKind};
use parking_lot::RwLock;
use serde_json::Value;

pub use self::compatibility::{IncompatibleVersions, RejectingVersion, check_compatibility};
use self::{
    cost::{CostBound, Unresolved},
    tree::{Borrowed, ParseError, Tree},
};

/// Hard limit on the size of a schema document. A node may configure a lower limit for registration.
pub const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// Maximum nesting depth of arrays and objects in event data. It is lower for schemas that follow a long chain of
/// references at each level.
pub const DATA_DEPTH_MAX: usize = 64;
/// Maximum number of violations reported per event.
pub const VIOLATIONS_MAX: usize = 8;

const MESSAGE_CHARS_MAX: usize = 256;
/// Maximum number of steps per validation. At the measured 5 ns per step, this is about 50 ms of CPU time at worst.
pub const STEPS_MAX: u64 = 10_000_000;
/// All violations are collected only if their worst-case size is within this limit. The validator finds every violation
/// before returning the first. There can be one per step, each with a copy of part of the data.
const VIOLATIONS_BYTES_MAX: u64 = 64 << 20;
/// Size limit for each compiled regular expression, and for its DFA cache.
const PATTERN_BYTES_MAX: usize = 1 << 20;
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

/// The reason why a document cannot be registered as a schema.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchemaError {
    #[error("the document has {size_bytes} bytes; at most {limit_bytes} are allowed")]
    TooLarge { size_bytes: usize, limit_bytes: usize },
    #[error("the document is not JSON: {message}")]
    NotJson { message: String },
    #[error("the document has an external reference to {uri:?}; copy the referenced schema into $defs")]
    RemoteReference { uri: String },
    #[error("the document has an unresolved reference: {message}")]
    DanglingReference { message: String },
    #[error("validating data with the document may take too long: {why}")]
    TooCostly { why: String },
    /// `pointer` is a JSON pointer into the document.
    #[error("the document is not a valid JSON Schema at {pointer:?}: {message}")]
    Invalid { pointer: String, message: String },
}

/// A schema violation in event data.
#[derive(Clone, Debug, PartialEq, Eq)]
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
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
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
    #[error(
        "validating the data with its schema may take {steps} steps, but the limit is {STEPS_MAX}: send less data in one \
         event, or use a schema with fewer alternatives"
    )]
    TooCostly { steps: u64 },
    /// At least one, at most [`VIOLATIONS_MAX`].
    #[error("the data violates its schema at {}: {}", .0[0].place(), .0[0].message)]
    Violations(Vec<Violation>),
}

/// A compiled schema. The `format` keyword is validated in every draft.
pub struct CompiledSchema {
    validator: Validator<Borrowed>,
    cost: CostBound,
    /// True if the document contains `anyOf` or `oneOf`, whose single violation includes those of all branches.
    has_branches: bool,
}

/// Compiles a schema document. Patterns must run in linear time, so look-around and backreferences are not supported.
///
/// Compilation time grows with the document size, so compile user-supplied documents on a blocking thread.
///
/// # Errors
/// If the document is too large, is not a valid JSON Schema, has external references, or could take too long to compile
/// or to validate typical data.
pub fn compile(document: &str) -> Result<CompiledSchema, SchemaError> {
    if document.len() > DOCUMENT_BYTES_MAX {
        return Err(SchemaError::TooLarge { size_bytes: document.len(), limit_bytes: DOCUMENT_BYTES_MAX });
    }
    let schema = parse(document).map_err(|error| SchemaError::NotJson { message: one_line(&error) })?;
    // Bound the cost first, because compilation itself could take arbitrarily long.
    let cost = CostBound::of(&schema).map_err(|excess| SchemaError::TooCostly { why: excess.to_string() })?;
    if let Some(Unresolved { reference, is_inside }) = &cost.unresolved {
        return Err(match is_inside {
            true => SchemaError::DanglingReference { message: format!("{reference:?} is not found") },
            false => SchemaError::RemoteReference { uri: reference.clone() },
        });
    }
    let patterns = PatternOptions::regex().size_limit(PATTERN_BYTES_MAX).dfa_size_limit(PATTERN_BYTES_MAX);
    let validator = jsonschema::options_for::<Borrowed>()
        .with_retriever(NoExternalReferences)
        .with_pattern_options(patterns)
        .should_validate_formats(true)
        .build(&schema)
        .map_err(|error| schema_error(&error))?;
    let has_branches = has_branches(&schema);
    Ok(CompiledSchema { validator, cost, has_branches })
}

/// Parses a schema document. Twilio's custom dialect is draft 7 plus annotations, so it is treated as draft 7.
fn parse(document: &str) -> serde_json::Result<Value> {
    let mut schema: Value = serde_json::from_str(document)?;
    if let Some(dialect) = schema.get_mut("$schema").filter(|dialect| **dialect == TWILIO_DIALECT) {
        *dialect = "http://json-schema.org/draft-07/schema#".into();
    }
    Ok(schema)
}

impl CompiledSchema {
    /// Validates event data against the schema. Also rejects data that is missing, is not JSON, or exceeds a limit.
    pub fn validate(&self, data: Data<'_>) -> Result<(), DataError> {
        let json = match data {
            Data::Text(text) => text,
            Data::Binary(bytes) => {
                str::from_utf8(bytes).map_err(|error| DataError::NotJson { message: one_line(&error) })?
            }
            Data::None => return Err(DataError::Missing),
            Data::Proto(_) => {
                return Err(DataError::NotJson { message: "it is a protobuf message".to_owned() });
            }
        };
        let levels = self.cost.data_depth_max;
        let value = Tree::parse(json, levels).map_err(|error| match error {
            ParseError::NotJson(error) => DataError::NotJson { message: one_line(&error) },
            ParseError::TooDeep => DataError::TooDeep { levels },
            ParseError::DuplicateMember(name) => DataError::DuplicateMember { name: one_line(&name) },
        })?;
        let steps = self.steps(&value, json.len());
        if steps > STEPS_MAX {
            return Err(DataError::TooCostly { steps });
        }
        if self.validator.is_valid(&value) {
            return Ok(());
        }
        let violations = self.violations(&value, steps.saturating_mul(json.len() as u64));
        // Violations come from a second pass over the data. The event is rejected even if that pass reports none.
        match violations.is_empty() {
            true => Err(DataError::Violations(vec![Violation {
                pointer: String::new(),
                message: "the data does not match the schema; the data or schema is too large to locate the violation".to_owned(),
            }])),
            false => Err(DataError::Violations(violations)),
        }
    }

    /// Returns the approximate memory used by the compiled schema, excluding its document.
    fn memory_bytes(&self) -> usize {
        usize::try_from(self.cost.memory_bytes).unwrap_or(usize::MAX)
    }

    /// Returns an upper bound on the validation steps. Walks the data only if the bound based on its size is too high.
    fn steps(&self, value: &Tree<'_>, data_bytes: usize) -> u64 {
        let size_bound = self.cost.of_bytes(data_bytes);
        if size_bound <= STEPS_MAX { size_bound } else { self.cost.of_data(&value.size()) }
    }

    /// Returns violations using bounded memory. If collecting all of them could exceed the limit, returns only the
    /// first, or none if the schema has branches.
    fn violations(&self, value: &Tree<'_>, violations_bytes: u64) -> Vec<Violation> {
        if violations_bytes <= VIOLATIONS_BYTES_MAX {
            return self.validator.iter_errors(value).take(VIOLATIONS_MAX).map(violation).collect();
        }
        match self.has_branches {
            true => Vec::new(),
            false => self.validator.validate(value).err().map(violation).into_iter().collect(),
        }
    }
}

/// Returns true if `anyOf` or `oneOf` appears as a key. Property names can cause false positives, which are harmless.
fn has_branches(schema: &Value) -> bool {
    match schema {
        Value::Object(members) => members
            .iter()
            .any(|(name, member)| matches!(name.as_str(), "anyOf" | "oneOf") || has_branches(member)),
        Value::Array(items) => items.iter().any(has_branches),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
    }
}

impl fmt::Debug for CompiledSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CompiledSchema").field("draft", &self.validator.draft()).finish_non_exhaustive()
    }
}

/// An LRU cache of compiled schemas with a memory limit.
///
/// The key is the document's address, which the entry keeps alive. A schema that is deleted and registered again under
/// the same name therefore never gets the old validator.
#[derive(Debug)]
pub struct SchemaCache {
    memory_bytes_max: usize,
    entries: RwLock<Entries>,
    clock: AtomicU64,
}

#[derive(Debug, Default)]
struct Entries {
    by_address: HashMap<usize, Entry>,
    memory_bytes: usize,
}

#[derive(Debug)]
struct Entry {
    document: Arc<str>,
    compiled: Arc<CompiledSchema>,
    last_used: AtomicU64,
}

impl SchemaCache {
    #[must_use]
    pub fn new(memory_bytes_max: usize) -> Self {
        Self { memory_bytes_max, entries: RwLock::default(), clock: AtomicU64::new(0) }
    }

    /// Returns the cached validator without compiling.
    #[must_use]
    pub fn cached(&self, document: &Arc<str>) -> Option<Arc<CompiledSchema>> {
        let entries = self.entries.read();
        let entry = entries.by_address.get(&address(document))?;
        entry.last_used.store(self.clock.fetch_add(1, Ordering::Relaxed), Ordering::Relaxed);
        Some(entry.compiled.clone())
    }

    /// Returns the cached validator, calling [`compile`] on a miss.
    pub fn compiled(&self, document: &Arc<str>) -> Result<Arc<CompiledSchema>, SchemaError> {
        if let Some(compiled) = self.cached(document) {
            return Ok(compiled);
        }
        let compiled = Arc::new(compile(document)?);
        let last_used = AtomicU64::new(self.clock.fetch_add(1, Ordering::Relaxed));
        let entry = Entry { document: document.clone(), compiled: compiled.clone(), last_used };
        self.entries.write().insert(entry, self.memory_bytes_max);
        Ok(compiled)
    }
}

impl Entries {
    fn insert(&mut self, entry: Entry, memory_bytes_max: usize) {
        while !self.by_address.is_empty()
            && self.memory_bytes + entry.compiled.memory_bytes() > memory_bytes_max
        {
            self.remove_oldest();
        }
        self.memory_bytes += entry.compiled.memory_bytes();
        if let Some(replaced) = self.by_address.insert(address(&entry.document), entry) {
            self.memory_bytes -= replaced.compiled.memory_bytes();
        }
    }

    fn remove_oldest(&mut self) {
        let oldest = self
            .by_address
            .iter()
            .min_by_key(|(_, entry)| entry.last_used.load(Ordering::Relaxed))
            .map(|(&key, _)| key);
        if let Some(removed) = oldest.and_then(|key| self.by_address.remove(&key)) {
            self.memory_bytes -= removed.compiled.memory_bytes();
        }
    }
}

fn address(document: &Arc<str>) -> usize {
    Arc::as_ptr(document).addr()
}

/// A retriever that rejects all external references.
struct NoExternalReferences;

impl Retrieve for NoExternalReferences {
    fn retrieve(&self, _: &Uri<String>) -> Result<Value, Box<dyn std::error::Error + Send + Sync>> {
        Err("references outside the document are not followed".into())
    }
}

fn schema_error(error: &ValidationError<'_>) -> SchemaError {
    use jsonschema::ReferencingError;
    match error.kind() {
        ValidationErrorKind::Referencing(
            ReferencingError::Unretrievable { uri, .. }
            | ReferencingError::UnknownSpecification { specification: uri },
        ) => SchemaError::RemoteReference { uri: uri.chars().take(MESSAGE_CHARS_MAX).collect() },
        ValidationErrorKind::Referencing(error) => {
            SchemaError::DanglingReference { message: one_line(error) }
        }
        _ => SchemaError::Invalid {
            pointer: error.instance_path().as_str().to_owned(),
            message: one_line(error),
        },
    }
}

fn violation(error: ValidationError<'_>) -> Violation {
    Violation { pointer: error.instance_path().as_str().to_owned(), message: one_line(&error) }
}

/// Formats `display` as one line without control characters. Stops formatting once the length limit is reached.
fn one_line(display: &dyn fmt::Display) -> String {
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

#[cfg(test)]
mod tests;
