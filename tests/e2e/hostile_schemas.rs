//! Tests that the node rejects schema versions that are too deep or too expensive to compare, and keeps running.

use std::fs;

use fanfare_tests::node::Node;
use serde_json::{Map, Value, json};

/// Adds `new` as the next version of `old`, and returns the error if it is rejected.
fn rejection(node: &Node, id: &str, old: &Value, new: &Value) -> anyhow::Result<Option<String>> {
    let file = tempfile::NamedTempFile::new()?;
    let path = &*file.path().to_string_lossy();
    fs::write(path, old.to_string())?;
    node.cli(&["schema", "create", id, "--file", path], "/id")?;
    fs::write(path, new.to_string())?;
    let added = node.cli(&["schema", "version", "add", id, "--file", path], "/version/dataschema");
    Ok(added.err().map(|error| error.to_string()))
}

fn chain(last: &str) -> Value {
    let link = |number: usize| {
        let next = json!({ "$ref": format!("#/$defs/d{}", number + 1) });
        (format!("d{number}"), json!({ "required": ["a"], "properties": { "a": next } }))
    };
    let mut definitions: Map<_, _> = (0..3_000).map(link).collect();
    definitions.insert("d3000".to_owned(), json!({ "type": last }));
    json!({ "$ref": "#/$defs/d0", "$defs": definitions })
}

fn alternatives(prefix: &str) -> Value {
    let requiring = |name: String| json!({ "type": "object", "properties": { &name: { "type": "string" } }, "required": [name] });
    let either = |number| json!({ "anyOf": [requiring(format!("{prefix}a{number}")), requiring(format!("{prefix}b{number}"))] });
    json!({ "allOf": Vec::from_iter((0..14).map(either)) })
}

#[tokio::test]
async fn schema_version_too_complex_to_compare_is_rejected() -> anyhow::Result<()> {
    let node = Node::start(&[]).await?;
    for (id, old, new) in
        [("Deep", chain("string"), chain("integer")), ("Wide", alternatives("x"), alternatives("y"))]
    {
        let rejected = rejection(&node, id, &old, &new)?.unwrap_or_default();
        assert!(rejected.contains("SCHEMA_INCOMPATIBLE"), "{id}: {rejected}");
    }
    let (integer, number) = (json!({ "type": "integer" }), json!({ "type": "number" }));
    assert_eq!(rejection(&node, "Wider", &integer, &number)?, None);
    let rejected = rejection(&node, "Other", &integer, &json!({ "type": "string" }))?.unwrap_or_default();
    assert!(rejected.contains("namely data matching"), "{rejected}");
    Ok(())
}
