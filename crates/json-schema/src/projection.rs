//! Removes the properties that a schema does not allow from event data, and leaves all other bytes unchanged.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use fanfare_sandbox::Program;
use jsonschema::{ValidationError, error::ValidationErrorKind as Kind};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{
    DATA_DEPTH_MAX,
    document::child_pointer,
    error::{DataError, SchemaError},
    tree::{Tree, with_error_limit},
    validator::CompiledSchema,
    violations::ERRORS_MAX,
};

/// The byte ranges to remove from an event's data, in ascending order and without overlaps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Projection(Vec<Range<usize>>);

impl Projection {
    /// Returns true if the data is valid as it is.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the remaining bytes of `data`, which must be the data that the projection was computed for.
    #[must_use]
    pub fn apply(&self, data: &[u8]) -> Vec<u8> {
        let (mut kept, mut start) = (Vec::with_capacity(data.len()), 0);
        for range in &self.0 {
            kept.extend_from_slice(data.get(start..range.start).unwrap_or_default());
            start = range.end;
        }
        kept.extend_from_slice(data.get(start..).unwrap_or_default());
        kept
    }
}

/// The program that computes a [`Projection`]. It fails if the remaining data is still invalid.
pub(crate) struct Projector(CompiledSchema);

impl Program for Projector {
    const NAME: &'static str = "project";
    type Error = SchemaError;
    type Output = Result<Projection, DataError>;

    fn compile(document: &str) -> Result<Self, SchemaError> {
        CompiledSchema::compile(document).map(Self)
    }

    fn run(&self, data: &[u8]) -> Self::Output {
        let Err(error) = self.0.run(data) else { return Ok(Projection::default()) };
        let Some(projection) = self.project(data).filter(|found| !found.is_empty()) else {
            return Err(error);
        };
        self.0.run(&projection.apply(data)).map(|()| projection)
    }
}

impl Projector {
    /// Returns `None` if the data is not JSON.
    fn project(&self, data: &[u8]) -> Option<Projection> {
        let json = str::from_utf8(data).ok()?;
        let tree = Tree::parse(json, DATA_DEPTH_MAX).ok()?;
        let errors: Vec<_> = with_error_limit(ERRORS_MAX, || self.0.validator().iter_errors(&tree).collect());
        let pointers = errors.iter().filter_map(unexpected).flatten().collect();
        let mut cutter = Cutter { json, pointers, ranges: Vec::new() };
        cutter.visit(serde_json::from_str::<&RawValue>(json).ok()?.get(), "")?;
        Some(Projection(cutter.ranges))
    }
}

/// Returns the JSON pointers of the properties whose removal resolves `error`, or `None` if it has another cause. Among
/// alternatives, it chooses the one that keeps the most properties.
fn unexpected(error: &ValidationError<'_>) -> Option<Vec<String>> {
    match error.kind() {
        Kind::AdditionalProperties { unexpected: names }
        | Kind::UnevaluatedProperties { unexpected: names } => {
            Some(names.iter().map(|name| child_pointer(error.instance_path().as_str(), name)).collect())
        }
        Kind::AnyOf { context } | Kind::OneOfNotValid { context } => context
            .iter()
            .filter_map(|errors| errors.iter().map(unexpected).collect::<Option<Vec<_>>>())
            .map(|pointers| pointers.concat())
            .min_by_key(Vec::len),
        _ => None,
    }
}

/// Finds the bytes of the properties at `pointers`.
struct Cutter<'a> {
    json: &'a str,
    pointers: BTreeSet<String>,
    ranges: Vec<Range<usize>>,
}

impl Cutter<'_> {
    /// Visits `value`, which is a slice of the JSON text.
    fn visit(&mut self, value: &str, pointer: &str) -> Option<()> {
        let prefix = format!("{pointer}/");
        if !self.pointers.range(prefix.clone()..).next().is_some_and(|next| next.starts_with(&prefix)) {
            return Some(());
        }
        if value.starts_with('[') {
            let items: Vec<&RawValue> = serde_json::from_str(value).ok()?;
            for (index, item) in items.into_iter().enumerate() {
                self.visit(item.get(), &format!("{prefix}{index}"))?;
            }
            return Some(());
        }
        let members: BTreeMap<String, &RawValue> = serde_json::from_str(value).ok()?;
        let mut members = Vec::from_iter(members);
        members.sort_by_key(|(_, member)| self.offset(member.get()));
        // A member extends from the end of the previous one, so all but the first start with a comma.
        let first = self.offset(value) + 1;
        let (mut start, mut has_kept) = (first, false);
        for (name, member) in members {
            let end = self.offset(member.get()) + member.get().len();
            let child = child_pointer(pointer, &name);
            if self.pointers.contains(&child) {
                self.ranges.push(start..end);
            } else {
                if !has_kept && start != first {
                    let after_comma = start + self.json[start..].find(',')? + 1;
                    self.ranges.push(start..after_comma);
                }
                has_kept = true;
                self.visit(member.get(), &child)?;
            }
            start = end;
        }
        Some(())
    }

    fn offset(&self, part: &str) -> usize {
        part.as_ptr().addr() - self.json.as_ptr().addr()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_properties_that_are_not_allowed_are_removed() {
        let line = json!({ "type": "object", "properties": { "n": { "type": "number" } }, "additionalProperties": false });
        let properties = json!({ "a/b": { "items": line }, "by": { "oneOf": [{ "type": "null" }, line] } });
        let schema = json!({ "properties": properties, "additionalProperties": false });
        let projector = Projector::compile(&schema.to_string()).unwrap();
        for (data, expected) in [
            (r#"{"by": null}"#, r#"{"by": null}"#),
            (r#" {"x": [1, 2], "y": ",", "by": null, "z": {}} "#, r#" { "by": null} "#),
            (r#"{"by":{"x":1,"n":1.10e0}}"#, r#"{"by":{"n":1.10e0}}"#),
            (r#"{"a/b":[{"n":1},{"\u0078":1}]}"#, r#"{"a/b":[{"n":1},{}]}"#),
        ] {
            let projected = projector.run(data.as_bytes()).unwrap().apply(data.as_bytes());
            assert_eq!(String::from_utf8(projected).unwrap(), expected);
        }
        let rejection = projector.run(br#"{"x":1,"a/b":[{"n":"one"}]}"#).unwrap_err();
        assert!(rejection.to_string().contains("/0/n"), "{rejection}");
    }
}
