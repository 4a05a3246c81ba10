//! Checks that the Helm chart's schema covers every configuration setting.

use std::fs;

use serde_json::{Map, Value, json};
use toml::Table;

use crate::source::root;

/// Settings that the chart derives from its other values.
const SET_BY_CHART: &[&str] = &[
    "node",
    "cluster.initial_peers",
    "cluster.address",
    "cluster.allow_plaintext",
    "cluster.tls",
    "listen.grpc",
    "listen.peers",
    "listen.admin",
    "listen.allow_plaintext",
    "listen.tls",
];

#[test]
fn chart_schema_matches_example_config() {
    let example = fs::read_to_string(root().join("deploy/config.example.toml"))
        .expect("the example config should be readable");
    let expected = schema_of(&toml::from_str(&example).expect("the example config should be valid TOML"), "");
    let schema = fs::read_to_string(root().join("deploy/helm/fanfare/values.schema.json"))
        .expect("the chart schema should be readable");
    let schema: Value = serde_json::from_str(&schema).expect("the chart schema should be valid JSON");
    assert!(
        schema["definitions"]["settings"] == expected,
        "deploy/helm/fanfare/values.schema.json is out of date. Set `definitions.settings` to:\n{expected:#}"
    );
}

/// Returns a JSON Schema for `section` that rejects unknown keys. `path` is the section's key prefix, such as `listen.`.
fn schema_of(section: &Table, path: &str) -> Value {
    let mut properties = Map::new();
    for (key, value) in section {
        let name = format!("{path}{key}");
        if SET_BY_CHART.contains(&name.as_str()) {
            continue;
        }
        let schema = match value {
            toml::Value::Table(inner) => schema_of(inner, &format!("{name}.")),
            toml::Value::Boolean(_) => json!({ "type": "boolean" }),
            toml::Value::Integer(_) => json!({ "type": "integer" }),
            toml::Value::Float(_) => json!({ "type": "number" }),
            toml::Value::Array(_) => json!({ "type": "array" }),
            toml::Value::String(_) | toml::Value::Datetime(_) => json!({ "type": "string" }),
        };
        if schema["properties"] != json!({}) {
            properties.insert(key.clone(), schema);
        }
    }
    json!({ "type": "object", "additionalProperties": false, "properties": properties })
}
