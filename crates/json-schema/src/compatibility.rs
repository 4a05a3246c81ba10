//! Checks compatibility between schema versions for all possible data, using the `jsonschema` crate's schema algebra.
//!
//! The writer's schema is treated as closed: if it has `properties`, producers are assumed to send no others, even
//! though JSON Schema allows them. Otherwise, adding an optional property would never be compatible. The reader's
//! schema is used unchanged, because that is how events are validated.

use std::fmt;

use fanfare_model::Compatibility;
use jsonschema::canonical::{self, CanonicalSchema, Containment, Satisfiability};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{asserts_format, parse, written};

/// Maximum length of the schema that describes the incompatible data.
const WITNESS_CHARS_MAX: usize = 400;

/// A new schema version violates the compatibility rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncompatibleVersions {
    pub rejecting: RejectingVersion,
    /// A schema that describes the incompatible data, or `None` if compatibility could not be determined.
    pub data: Option<String>,
}

/// The version that rejects data that the other one allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectingVersion {
    New,
    Latest,
}

impl IncompatibleVersions {
    /// Returns the error for two versions whose comparison under `rule` did not finish.
    pub(crate) fn undecided(rule: Compatibility) -> Self {
        let rejecting =
            if rule == Compatibility::Forward { RejectingVersion::Latest } else { RejectingVersion::New };
        Self { rejecting, data: None }
    }
}

/// Checks that the schema document `new` is compatible with `old` under `rule`.
///
/// The check has no time or stack limit, so it must run in the sandbox.
///
/// # Errors
/// If one version rejects data that the other allows, or if that cannot be ruled out.
pub(crate) fn check_compatibility(
    rule: Compatibility,
    old: &str,
    new: &str,
) -> Result<(), IncompatibleVersions> {
    let (backward, forward) = match rule {
        Compatibility::Backward => (true, false),
        Compatibility::Forward => (false, true),
        Compatibility::Full => (true, true),
        Compatibility::None => (false, false),
    };
    let check = |by: &str, of: &str, rejecting| match rejected_data(by, of) {
        RejectedData::Nothing => Ok(()),
        RejectedData::Data(schema) => Err(IncompatibleVersions { rejecting, data: Some(schema) }),
        RejectedData::Unknown => Err(IncompatibleVersions { rejecting, data: None }),
    };
    if backward {
        check(new, old, RejectingVersion::New)?;
    }
    if forward {
        check(old, new, RejectingVersion::Latest)?;
    }
    Ok(())
}

impl fmt::Display for IncompatibleVersions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (rejecting, allowing) = match self.rejecting {
            RejectingVersion::New => ("the new version", "the latest one"),
            RejectingVersion::Latest => ("the latest version", "the new one"),
        };
        match &self.data {
            Some(data) => {
                write!(f, "{rejecting} rejects data that {allowing} allows, namely data matching {data}")
            }
            None => write!(f, "cannot determine whether {rejecting} rejects data that {allowing} allows"),
        }
    }
}

impl std::error::Error for IncompatibleVersions {}

enum RejectedData {
    Nothing,
    Data(String),
    Unknown,
}

/// Returns the data that schema `of` describes and schema `by` rejects.
fn rejected_data(by: &str, of: &str) -> RejectedData {
    let (Ok(by), Ok(of)) = (parse(by), parse(of)) else { return RejectedData::Unknown };
    // The algebra needs one setting for both operands. Assuming formats that the writer does not assert is unsound.
    if asserts_format(&by) && !asserts_format(&of) {
        return RejectedData::Unknown;
    }
    let canonical = |schema: &Value| canonical(schema, asserts_format(&by));
    let Some(reader) = canonical(&by) else { return RejectedData::Unknown };
    // Check equality first, because the algebra cannot compare a recursive schema with its closed form.
    if canonical(&of).is_some_and(|open| open == reader) {
        return RejectedData::Nothing;
    }
    let Some(writer) = canonical(&written::closed(&of)) else { return RejectedData::Unknown };
    if matches!(reader.covers(&writer), Ok(Containment::Yes)) {
        return RejectedData::Nothing;
    }
    let Ok(rejected) = writer.subtract(&reader) else { return RejectedData::Unknown };
    match rejected.satisfiability() {
        Satisfiability::No => RejectedData::Nothing,
        Satisfiability::Yes => RejectedData::Data(shown(rejected.to_json_schema())),
        Satisfiability::Unknown => RejectedData::Unknown,
    }
}

fn canonical(schema: &Value, asserts_format: bool) -> Option<CanonicalSchema> {
    canonical::options().offline().should_validate_formats(asserts_format).canonicalize(schema).ok()
}

/// Formats a schema as one line of bounded length.
fn shown(mut schema: Value) -> String {
    if let Value::Object(members) = &mut schema {
        members.remove("$schema");
    }
    let text = schema.to_string();
    match text.char_indices().nth(WITNESS_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns whether a change is backward compatible and whether it is forward compatible.
    fn kept(old: &Value, new: &Value) -> (bool, bool) {
        let (old, new) = (old.to_string(), new.to_string());
        let keeps = |rule| check_compatibility(rule, &old, &new).is_ok();
        let kept = (keeps(Compatibility::Backward), keeps(Compatibility::Forward));
        assert_eq!(keeps(Compatibility::Full), kept.0 && kept.1);
        assert!(keeps(Compatibility::None));
        kept
    }

    fn order(properties: Value, required: &[&str]) -> Value {
        json!({ "type": "object", "properties": properties, "required": required })
    }

    #[test]
    fn common_changes_have_the_expected_compatibility() {
        let (text, number) = (json!({ "type": "string" }), json!({ "type": "number" }));
        let one = || order(json!({ "id": text }), &["id"]);
        let both = |required: &[&str]| order(json!({ "id": text, "total": number }), required);
        let nested = |inner: Value| {
            order(json!({ "id": text, "lines": { "type": "array", "items": inner } }), &["id"])
        };
        let listed = |names: &[&str]| order(json!({ "id": { "enum": names } }), &["id"]);
        let closed = |mut schema: Value| {
            schema["additionalProperties"] = json!(false);
            schema
        };
        let defined = |inner: Value| json!({ "properties": { "by": { "$ref": "#/$defs/By" } }, "$defs": { "By": inner } });
        let or_null = |inner: Value| order(json!({ "by": { "anyOf": [inner, { "type": "null" }] } }), &[]);
        let tree = |title: &str| json!({ "title": title, "type": "object", "properties": { "below": { "items": { "$ref": "#" } } } });
        let table = [
            (
                "add an optional property to a definition",
                defined(one()),
                defined(both(&["id"])),
                (true, true),
            ),
            (
                "add a required property to a definition",
                defined(one()),
                defined(both(&["id", "total"])),
                (false, true),
            ),
            (
                "add an optional property to an alternative",
                or_null(one()),
                or_null(both(&["id"])),
                (true, true),
            ),
            (
                "add a required property to an alternative",
                or_null(one()),
                or_null(both(&["id", "total"])),
                (false, true),
            ),
            ("the title of a recursive schema", tree("old"), tree("new"), (true, true)),
            ("nothing", one(), one(), (true, true)),
            ("add an optional property", one(), both(&["id"]), (true, true)),
            ("remove an optional property", both(&["id"]), one(), (true, true)),
            ("add a required property", one(), both(&["id", "total"]), (false, true)),
            ("make a required property optional", both(&["id", "total"]), both(&["id"]), (true, false)),
            ("add an optional property to an array item", nested(one()), nested(both(&["id"])), (true, true)),
            (
                "add a required property to an array item",
                nested(one()),
                nested(both(&["id", "total"])),
                (false, true),
            ),
            ("add an enum value", listed(&["a"]), listed(&["a", "b"]), (true, false)),
            (
                "a shorter text",
                one(),
                order(json!({ "id": { "type": "string", "maxLength": 8 } }), &["id"]),
                (false, true),
            ),
            ("another type", one(), order(json!({ "id": number }), &["id"]), (false, false)),
            // The validator would reject data that the other version allows.
            (
                "add a property where others are forbidden",
                closed(one()),
                closed(both(&["id"])),
                (true, false),
            ),
        ];
        for (change, old, new, expected) in table {
            assert_eq!(kept(&old, &new), expected, "{change}");
        }
    }

    #[test]
    fn properties_mentioned_by_a_schema_are_never_assumed_absent() {
        let having = |name: &str| order(json!({ name: { "type": "string" } }), &[name]);
        let contact = |keyword: &str| json!({ keyword: [having("email"), having("phone")] });
        assert!(!kept(&contact("anyOf"), &contact("oneOf")).0, "data may have both");
        let undescribed = |id: &str| order(json!({ "id": { "type": id } }), &["id", "total"]);
        assert_eq!(kept(&undescribed("string"), &undescribed("number")), (false, false));
    }

    #[test]
    fn error_shows_the_incompatible_data() {
        let old = order(json!({ "id": { "type": "string" } }), &["id"]).to_string();
        let new = order(json!({ "id": { "type": "string", "maxLength": 8 } }), &["id"]).to_string();
        let rejected = check_compatibility(Compatibility::Backward, &old, &new).unwrap_err();
        assert!(rejected.to_string().contains(r#""minLength":9"#), "{rejected}");
        assert!(
            rejected.to_string().starts_with("the new version rejects data that the latest one allows"),
            "{rejected}"
        );
    }

    #[test]
    fn composed_schemas_are_compared_as_they_are() {
        let base = json!({ "properties": { "id": { "type": "string" } }, "required": ["id"] });
        let composed = json!({ "allOf": [base, { "properties": { "total": { "type": "number" } } }] });
        assert_eq!(kept(&composed, &composed), (true, true));
        let reference = json!({ "$ref": "#/$defs/Order", "$defs": { "Order": base } });
        assert_eq!(kept(&reference, &reference), (true, true));
        let extended = |total: &str| {
            let more = json!({ "properties": { "total": { "type": total } }, "required": ["total"] });
            let whole = json!({ "allOf": [{ "$ref": "#/$defs/Order" }, more] });
            json!({ "properties": { "alone": { "$ref": "#/$defs/Order" }, "whole": whole }, "$defs": { "Order": base } })
        };
        assert_eq!(
            kept(&extended("number"), &extended("string")),
            (false, false),
            "a composed definition stays open"
        );
    }
}
