//! JSON Schemas and data that are expensive to validate, each with a harmless variant of about the same size.

use serde_json::{Map, Value, json};

use crate::attack::Content;

/// A schema and the data to validate against it.
pub(crate) struct Documents {
    pub(crate) schema: Value,
    pub(crate) data: Value,
}

/// Builds a schema whose references are followed 2^28 times for a single value.
pub(crate) fn references(content: Content) -> Documents {
    let levels = match content {
        Content::Harmless => 4,
        Content::Hostile => 28,
    };
    let mut definitions = Map::new();
    for level in 0..28 {
        let next = json!({ "$ref": format!("#/$defs/d{}", level + 1) });
        let alternatives = if level < levels { json!([next, next]) } else { json!([{}, {}]) };
        definitions.insert(format!("d{level}"), json!({ "anyOf": alternatives }));
    }
    definitions.insert("d28".to_owned(), json!({ "type": "string" }));
    Documents { schema: json!({ "$ref": "#/$defs/d0", "$defs": definitions }), data: json!(1) }
}

/// Builds a large `enum` that every item of a large array is compared with.
pub(crate) fn lists(content: Content) -> Documents {
    let listed: Vec<Value> = (1..=10_000).map(|number| json!({ "a": number })).collect();
    let items = match content {
        Content::Harmless => json!({ "type": "object", "examples": listed }),
        Content::Hostile => json!({ "enum": listed }),
    };
    let data: Vec<Value> = (1..=30_000).map(|number| json!({ "a": -number })).collect();
    Documents { schema: json!({ "items": items }), data: json!(data) }
}

/// Builds data that causes an error in each of 130,000 items.
pub(crate) fn errors(content: Content) -> Documents {
    let expected = match content {
        Content::Harmless => "integer",
        Content::Hostile => "string",
    };
    Documents { schema: json!({ "items": { "type": expected } }), data: json!(vec![1; 130_000]) }
}

/// Builds data that causes 8,000 errors, each of which refers to the whole value.
pub(crate) fn copies(content: Content) -> Documents {
    let names: Vec<String> = (0..8_000).map(|number| format!("m{number}")).collect();
    let schema = match content {
        Content::Harmless => json!({ "examples": names }),
        Content::Hostile => json!({ "required": names }),
    };
    Documents { schema, data: json!({ "a": "x".repeat(400 << 10) }) }
}
