//! Computes the closed form of a schema, which allows only the properties that the schema mentions. This models the
//! data that producers actually write.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

/// Keywords whose subschemas constrain a value in combination with other subschemas.
const COMPOSING: [&str; 8] =
    ["$dynamicRef", "allOf", "oneOf", "not", "if", "dependentSchemas", "dependencies", "patternProperties"];
/// Keywords that describe the members of a value.
const MEMBER_KEYWORDS: [&str; 6] =
    ["properties", "required", "additionalProperties", "unevaluatedProperties", "minProperties", "items"];
/// Document-level keywords, which are omitted from copies.
const DOCUMENT_KEYWORDS: [&str; 5] = ["$schema", "$id", "id", "$defs", "definitions"];

/// Closed copies of `$ref` targets. The originals must stay open, because they may be composed elsewhere.
struct ClosedCopies<'a> {
    document: &'a Value,
    /// False if the document has nested ids or anchors. References might then not be relative to the root, and a copy
    /// could duplicate a name.
    follows_references: bool,
    /// Maps each target's JSON pointer to the number of its copy.
    numbers: BTreeMap<String, usize>,
    open: Vec<(usize, &'a Value)>,
}

/// Returns the document with unmentioned properties forbidden in every standalone subschema. Composed subschemas stay
/// open, because each describes only part of the data.
pub(crate) fn closed(document: &Value) -> Value {
    let Value::Object(members) = document else { return document.clone() };
    let follows_references = !members.values().any(has_names);
    let mut copies =
        ClosedCopies { document, follows_references, numbers: BTreeMap::new(), open: Vec::new() };
    let mut root = document.clone();
    copies.close(&mut root);
    let mut definitions = Map::new();
    while let Some((number, target)) = copies.open.pop() {
        let mut copy = target.clone();
        if let Value::Object(members) = &mut copy {
            members.retain(|keyword, _| !DOCUMENT_KEYWORDS.contains(&keyword.as_str()));
        }
        copies.close(&mut copy);
        definitions.insert(name_of(number), copy);
    }
    if let Value::Object(root) = &mut root
        && !definitions.is_empty()
        && let Value::Object(known) = root.entry("$defs").or_insert_with(|| Map::new().into())
    {
        known.extend(definitions);
    }
    root
}

impl ClosedCopies<'_> {
    fn close(&mut self, schema: &mut Value) {
        let Value::Object(members) = schema else { return };
        let has = |keywords: &[&str]| keywords.iter().any(|keyword| members.contains_key(*keyword));
        let (refers, branches) = (has(&["$ref"]), has(&["anyOf"]));
        if has(&COMPOSING) || has(&["unevaluatedProperties"]) || refers && branches {
            return;
        }
        if refers || branches {
            if !has(&MEMBER_KEYWORDS) {
                members.get_mut("$ref").into_iter().for_each(|reference| self.redirect(reference));
                let branches = members.get_mut("anyOf").and_then(Value::as_array_mut);
                // Close only a sole structured branch, because data may combine the members of several alternatives.
                let branches =
                    branches.filter(|all| all.iter().filter(|branch| may_have_members(branch)).count() == 1);
                branches.into_iter().flatten().for_each(|branch| self.close(branch));
            }
            return;
        }
        if members.contains_key("properties") && !members.contains_key("additionalProperties") {
            members.insert("additionalProperties".to_owned(), Value::Bool(false));
            // Required properties count as mentioned. Forbidding one would make the schema unsatisfiable.
            let required = members.get("required").and_then(Value::as_array).cloned().unwrap_or_default();
            if let Some(Value::Object(properties)) = members.get_mut("properties") {
                for name in required.iter().filter_map(Value::as_str) {
                    properties.entry(name).or_insert(Value::Bool(true));
                }
            }
        }
        if let Some(Value::Object(properties)) = members.get_mut("properties") {
            properties.values_mut().for_each(|property| self.close(property));
        }
        for keyword in ["items", "additionalProperties", "contains"] {
            members.get_mut(keyword).into_iter().for_each(|child| self.close(child));
        }
    }

    fn redirect(&mut self, reference: &mut Value) {
        let pointer =
            reference.as_str().and_then(|text| text.strip_prefix('#')).filter(|_| self.follows_references);
        let Some((pointer, target)) = pointer.and_then(|at| Some((at, self.document.pointer(at)?))) else {
            return;
        };
        let next = self.numbers.len();
        let number = *self.numbers.entry(pointer.to_owned()).or_insert_with(|| {
            self.open.push((next, target));
            next
        });
        *reference = format!("#/$defs/{}", name_of(number)).into();
    }
}

fn may_have_members(schema: &Value) -> bool {
    !matches!(schema["type"].as_str(), Some("null" | "boolean" | "integer" | "number" | "string"))
}

fn name_of(number: usize) -> String {
    format!("as-written-{number}")
}

/// Returns true if the value contains an id or anchor.
fn has_names(value: &Value) -> bool {
    match value {
        Value::Object(members) => members.iter().any(|(keyword, member)| {
            matches!(keyword.as_str(), "$id" | "id" | "$anchor" | "$dynamicAnchor") && member.is_string()
                || has_names(member)
        }),
        Value::Array(items) => items.iter().any(has_names),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
    }
}
