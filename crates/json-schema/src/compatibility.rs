//! Checks compatibility between schema versions for all possible data.
//!
//! The writer's schema is treated as closed: if it has `properties`, producers are assumed to send no others, even
//! though JSON Schema allows them. Otherwise, adding an optional property would never be compatible. The reader's
//! schema is used unchanged, because that is how events are validated.

use std::fmt;

use fanfare_model::Compatibility;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    algebra, asserts_format,
    diff::{Difference, diff},
    parse, written,
};

/// A new schema version violates the compatibility rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncompatibleVersions {
    pub rejecting: RejectingVersion,
    /// `None` if the comparison did not finish.
    difference: Option<Difference>,
}

/// The version that rejects data that the other one allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectingVersion {
    New,
    Latest,
    /// The version that a subscription pins.
    Pinned,
}

impl IncompatibleVersions {
    /// Returns the error for two versions whose comparison did not finish.
    pub(crate) fn undecided(requirement: Requirement) -> Self {
        let rejecting = match requirement {
            Requirement::Pin => RejectingVersion::Pinned,
            Requirement::Rule(Compatibility::Forward) => RejectingVersion::Latest,
            Requirement::Rule(_) => RejectingVersion::New,
        };
        Self { rejecting, difference: None }
    }
}

/// What a new version must satisfy with respect to an older one.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Requirement {
    Rule(Compatibility),
    /// The older version accepts the new version's data, once the properties that it does not allow are removed.
    Pin,
}

impl Requirement {
    pub(crate) fn check(self, old: &str, new: &str) -> Result<(), IncompatibleVersions> {
        match self {
            Self::Rule(rule) => check_compatibility(rule, old, new),
            Self::Pin => check_direction(new, old, RejectingVersion::Pinned),
        }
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
    if backward {
        check_direction(old, new, RejectingVersion::New)?;
    }
    if forward {
        check_direction(new, old, RejectingVersion::Latest)?;
    }
    Ok(())
}

impl fmt::Display for IncompatibleVersions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (rejecting, allowing) = match self.rejecting {
            RejectingVersion::New => ("the new version", "the latest one"),
            RejectingVersion::Latest => ("the latest version", "the new one"),
            RejectingVersion::Pinned => ("the pinned version", "the new one"),
        };
        if !self.difference.as_ref().is_some_and(|difference| difference.is_certain) {
            f.write_str("cannot determine whether ")?;
        }
        write!(f, "{rejecting} rejects data that {allowing} allows")?;
        match &self.difference {
            Some(Difference { pointer, change, .. }) if pointer.is_empty() => {
                write!(f, " (at the root, it {change})")
            }
            Some(Difference { pointer, change, .. }) => write!(f, " (at {pointer}, it {change})"),
            None => f.write_str(" (the comparison exceeded its time or memory limit)"),
        }
    }
}

impl std::error::Error for IncompatibleVersions {}

/// Checks that the document `reader` accepts the data that the document `writer` describes.
fn check_direction(
    writer: &str,
    reader: &str,
    rejecting: RejectingVersion,
) -> Result<(), IncompatibleVersions> {
    let (Ok(writer), Ok(reader)) = (parse(writer), parse(reader)) else {
        return Err(IncompatibleVersions { rejecting, difference: None });
    };
    let Err(mut difference) = diff(&writer, &reader, rejecting == RejectingVersion::Pinned) else {
        return Ok(());
    };
    if !difference.is_certain {
        match includes_document(&reader, &writer) {
            Some(true) => return Ok(()),
            Some(false) => difference.is_certain = true,
            None => {}
        }
    }
    Err(IncompatibleVersions { rejecting, difference: Some(difference) })
}

/// Applies the algebra to whole documents, which can decide a change that restructures a schema.
fn includes_document(reader: &Value, writer: &Value) -> Option<bool> {
    let formats = asserts_format(reader);
    // The algebra needs one setting for both operands. Assuming formats that the writer does not assert is unsound.
    if formats && !asserts_format(writer) {
        return None;
    }
    // Check equality first, because the algebra cannot compare a recursive schema with its closed form.
    if reader == writer || algebra::are_equal(reader, writer, formats) {
        return Some(true);
    }
    algebra::includes(reader, &written::closed(writer), formats)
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

    fn object(properties: Value) -> Value {
        order(properties, &[])
    }

    fn with(mut schema: Value, keyword: &str, value: Value) -> Value {
        schema[keyword] = value;
        schema
    }

    #[test]
    fn optional_property_can_be_added_anywhere() {
        let text = json!({ "type": "string" });
        let tagged = |tag: &str, mut inner: Value| {
            inner["properties"]["tag"] = json!({ "const": tag });
            with(inner, "required", json!(["tag"]))
        };
        let draft_7 = |inner| with(inner, "$schema", json!("http://json-schema.org/draft-07/schema#"));
        let contexts = |inner: Value| {
            let mut recursive = inner.clone();
            recursive["properties"]["kids"] = json!({ "type": "array", "items": { "$ref": "#" } });
            let mut huge = inner.clone();
            huge["properties"]["n"] = json!({ "type": "integer", "maximum": u64::MAX });
            [
                recursive,
                huge,
                with(inner.clone(), "additionalProperties", json!(true)),
                with(inner.clone(), "not", json!({ "required": ["c"] })),
                draft_7(with(inner.clone(), "additionalProperties", json!(false))),
                object(json!({ "x": { "oneOf": [inner, { "type": "null" }] } })),
                json!({ "allOf": [inner, { "required": ["a"] }] }),
                json!({ "oneOf": [tagged("one", inner), tagged("two", object(json!({ "b": { "type": "number" } })))] }),
            ]
        };
        let old = object(json!({ "a": text }));
        let new = object(json!({ "a": text, "b": { "type": "string", "format": "uuid" } }));
        assert_eq!(kept(&old, &draft_7(old.clone())), (true, true));
        for (old, new) in contexts(old).into_iter().zip(contexts(new)) {
            assert!(kept(&old, &new).0, "{new}");
            assert_eq!(kept(&old, &with(old.clone(), "description", json!("new"))), (true, true), "{old}");
        }
    }

    #[test]
    fn wider_definition_is_incompatible_where_matching_it_can_reject_data() {
        let reference = json!({ "$ref": "#/$defs/Short" });
        for context in [
            json!({ "not": reference }),
            json!({ "oneOf": [reference, { "type": "string", "minLength": 3 }] }),
            json!({ "if": reference, "then": false }),
            json!({ "contains": reference, "maxContains": 1 }),
        ] {
            let version = |max: u32| {
                with(context.clone(), "$defs", json!({ "Short": { "type": "string", "maxLength": max } }))
            };
            assert!(!kept(&version(2), &version(5)).0, "{context}");
        }
    }

    #[test]
    fn pin_tolerates_new_properties_but_not_new_values() {
        let closed = |properties| with(object(properties), "additionalProperties", json!(false)).to_string();
        let pinned = closed(json!({ "s": { "enum": ["paid"] } }));
        Requirement::Pin.check(&pinned, &closed(json!({ "s": { "enum": ["paid"] }, "note": {} }))).unwrap();
        let wider = closed(json!({ "s": { "enum": ["paid", "refunded"] } }));
        let message = Requirement::Pin.check(&pinned, &wider).unwrap_err().to_string();
        assert!(message.contains(r#"at /s, it does not allow the value "refunded""#), "{message}");
    }

    #[test]
    fn error_names_the_place_and_the_change() {
        let lines = |line: Value| object(json!({ "lines": { "items": line } })).to_string();
        let id = |schema: Value| object(json!({ "id": schema }));
        let old = id(json!({ "enum": ["a", "b"] }));
        for (new, expected) in [
            (id(json!({ "enum": ["a"] })), r#"(at /lines/*/id, it does not allow the value "b")"#),
            (id(json!({ "type": "number" })), r#"(at /lines/*/id, it sets type to "number")"#),
            (with(old.clone(), "required", json!(["id"])), r#"(at /lines/*, it requires the property "id")"#),
            (
                with(old.clone(), "not", json!({ "required": ["id"] })),
                r#"(at /lines/*, it changes the keyword "not")"#,
            ),
        ] {
            let rejected = check_compatibility(Compatibility::Backward, &lines(old.clone()), &lines(new));
            let message = rejected.unwrap_err().to_string();
            assert!(message.ends_with(expected), "{message}");
        }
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
