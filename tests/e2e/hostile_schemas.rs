//! Versions of a schema whose comparison has no end, or no bottom: the node refuses them and goes on.

use std::fs;

use fanfare_tests::node::Node;
use serde_json::{Map, Value, json};

/// The refusal of `new` as the next version of `old`, if there is one.
fn refusal(node: &Node, id: &str, old: &Value, new: &Value) -> anyhow::Result<Option<String>> {
    let file = tempfile::NamedTempFile::new()?;
    let path = &*file.path().to_string_lossy();
    fs::write(path, old.to_string())?;
    node.ask(&["schema", "create", id, "--file", path], "/id")?;
    fs::write(path, new.to_string())?;
    let added = node.ask(&["schema", "version", "add", id, "--file", path], "/version/dataschema");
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
    let having = |name: String| json!({ "type": "object", "properties": { &name: { "type": "string" } }, "required": [name] });
    let either = |number| json!({ "anyOf": [having(format!("{prefix}a{number}")), having(format!("{prefix}b{number}"))] });
    json!({ "allOf": Vec::from_iter((0..14).map(either)) })
}

#[tokio::test]
async fn a_comparison_that_does_not_end_refuses_its_version_and_nothing_else() -> anyhow::Result<()> {
    let node = Node::start(&[]).await?;
    for (id, old, new) in
        [("Deep", chain("string"), chain("integer")), ("Wide", alternatives("x"), alternatives("y"))]
    {
        let refused = refusal(&node, id, &old, &new)?.unwrap_or_default();
        assert!(refused.contains("SCHEMA_INCOMPATIBLE"), "{id}: {refused}");
    }
    let (integer, number) = (json!({ "type": "integer" }), json!({ "type": "number" }));
    assert_eq!(refusal(&node, "Wider", &integer, &number)?, None);
    let refused = refusal(&node, "Other", &integer, &json!({ "type": "string" }))?.unwrap_or_default();
    assert!(refused.contains("namely data matching"), "{refused}");
    Ok(())
}
