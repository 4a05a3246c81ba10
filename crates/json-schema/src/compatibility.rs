//! Compatibility of a schema's versions: decided for all data at once, by the algebra of the crate `jsonschema`.
//!
//! Data that a schema with `properties` does not mention are taken to be absent, although JSON Schema allows them: producers send
//! what the schema describes. Otherwise no optional property could ever be added. The version that reads is taken as it is, since
//! that is how the broker validates.

use std::fmt;

use fanfare_model::Compatibility;
use jsonschema::canonical::{self, CanonicalSchema, Containment, Satisfiability};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{parse, written};

/// Longest text of the data that are not compatible.
const WITNESS_CHARS_MAX: usize = 400;

/// Data for which a new version breaks its schema's promise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncompatibleVersions {
    pub refusing: RefusingVersion,
    /// A schema of exactly these data; none if it cannot be told whether there are any.
    pub data: Option<String>,
}

/// Which of the two versions refuses data of the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RefusingVersion {
    New,
    Latest,
}

impl IncompatibleVersions {
    /// Returns the error for two versions whose comparison under `rule` did not finish.
    #[must_use]
    pub fn undecided(rule: Compatibility) -> Self {
        let refusing =
            if rule == Compatibility::Forward { RefusingVersion::Latest } else { RefusingVersion::New };
        Self { refusing, data: None }
    }
}

/// Checks that the schema document `new` is compatible with `old` under `rule`.
///
/// The check has no time or stack limit, so a node runs it in a child process.
///
/// # Errors
/// If one version rejects data that the other allows, or if that cannot be ruled out.
pub fn check_compatibility(rule: Compatibility, old: &str, new: &str) -> Result<(), IncompatibleVersions> {
    let (backward, forward) = match rule {
        Compatibility::Backward => (true, false),
        Compatibility::Forward => (false, true),
        Compatibility::Full => (true, true),
        Compatibility::None => (false, false),
    };
    let refused = |by: &str, of: &str, refusing| match refused_data(by, of) {
        RefusedData::Nothing => Ok(()),
        RefusedData::Data(schema) => Err(IncompatibleVersions { refusing, data: Some(schema) }),
        RefusedData::Unknown => Err(IncompatibleVersions { refusing, data: None }),
    };
    if backward {
        refused(new, old, RefusingVersion::New)?;
    }
    if forward {
        refused(old, new, RefusingVersion::Latest)?;
    }
    Ok(())
}

impl fmt::Display for IncompatibleVersions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (refusing, allowing) = match self.refusing {
            RefusingVersion::New => ("the new version", "the latest one"),
            RefusingVersion::Latest => ("the latest version", "the new one"),
        };
        match &self.data {
            Some(data) => {
                write!(f, "{refusing} refuses data that {allowing} allows, those of the schema {data}")
            }
            None => write!(f, "it cannot be told whether {refusing} refuses data that {allowing} allows"),
        }
    }
}

impl std::error::Error for IncompatibleVersions {}

enum RefusedData {
    Nothing,
    Data(String),
    Unknown,
}

/// The data that the document `of` describes and the document `by` refuses.
fn refused_data(by: &str, of: &str) -> RefusedData {
    let (Ok(by), Ok(of)) = (parse(by), parse(of)) else { return RefusedData::Unknown };
    let Some(reader) = canonical(&by) else { return RefusedData::Unknown };
    // The algebra knows equal schemas where it cannot compare a recursive one with its closed form.
    if canonical(&of).is_some_and(|open| open == reader) {
        return RefusedData::Nothing;
    }
    let Some(writer) = canonical(&written::closed(&of)) else { return RefusedData::Unknown };
    if matches!(reader.covers(&writer), Ok(Containment::Yes)) {
        return RefusedData::Nothing;
    }
    let Ok(refused) = writer.subtract(&reader) else { return RefusedData::Unknown };
    match refused.satisfiability() {
        Satisfiability::No => RefusedData::Nothing,
        Satisfiability::Yes => RefusedData::Data(shown(refused.to_json_schema())),
        Satisfiability::Unknown => RefusedData::Unknown,
    }
}

fn canonical(schema: &Value) -> Option<CanonicalSchema> {
    canonical::options().offline().should_validate_formats(true).canonicalize(schema).ok()
}

/// One line of bounded length.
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

    /// Whether a change keeps the promise backward and forward.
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
    fn each_change_keeps_the_promises_that_a_registry_s_users_expect() {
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
                "an optional property more in a definition",
                defined(one()),
                defined(both(&["id"])),
                (true, true),
            ),
            ("a required one there", defined(one()), defined(both(&["id", "total"])), (false, true)),
            ("an optional one in an alternative", or_null(one()), or_null(both(&["id"])), (true, true)),
            ("a required one in it", or_null(one()), or_null(both(&["id", "total"])), (false, true)),
            ("the title of a recursive schema", tree("old"), tree("new"), (true, true)),
            ("nothing", one(), one(), (true, true)),
            ("an optional property more", one(), both(&["id"]), (true, true)),
            ("one less", both(&["id"]), one(), (true, true)),
            ("a required property more", one(), both(&["id", "total"]), (false, true)),
            ("one that is no longer required", both(&["id", "total"]), both(&["id"]), (true, false)),
            ("the same in an array", nested(one()), nested(both(&["id"])), (true, true)),
            ("a required one in an array", nested(one()), nested(both(&["id", "total"])), (false, true)),
            ("a value more", listed(&["a"]), listed(&["a", "b"]), (true, false)),
            (
                "a shorter text",
                one(),
                order(json!({ "id": { "type": "string", "maxLength": 8 } }), &["id"]),
                (false, true),
            ),
            ("another type", one(), order(json!({ "id": number }), &["id"]), (false, false)),
            // The validator would refuse what the other version allows.
            (
                "a property more where others are forbidden",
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
    fn data_that_a_schema_mentions_are_never_taken_to_be_absent() {
        let having = |name: &str| order(json!({ name: { "type": "string" } }), &[name]);
        let contact = |keyword: &str| json!({ keyword: [having("email"), having("phone")] });
        assert!(!kept(&contact("anyOf"), &contact("oneOf")).0, "data may have both");
        let undescribed = |id: &str| order(json!({ "id": { "type": id } }), &["id", "total"]);
        assert_eq!(kept(&undescribed("string"), &undescribed("number")), (false, false));
    }

    #[test]
    fn a_refusal_shows_the_data_that_break() {
        let old = order(json!({ "id": { "type": "string" } }), &["id"]).to_string();
        let new = order(json!({ "id": { "type": "string", "maxLength": 8 } }), &["id"]).to_string();
        let refused = check_compatibility(Compatibility::Backward, &old, &new).unwrap_err();
        assert!(refused.to_string().contains(r#""minLength":9"#), "{refused}");
        assert!(
            refused.to_string().starts_with("the new version refuses data that the latest one allows"),
            "{refused}"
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
