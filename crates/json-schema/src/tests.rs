//! Tests with harmless schemas. Hostile ones need real workers, so they are in `crates/server/tests/sandbox.rs`.

use std::{process::Command, sync::Arc};

use fanfare_environment::Environment;
use fanfare_model::{AccountId, Compatibility, Data};
use fanfare_sandbox::{Program, Sandbox, SandboxOptions};
use serde_json::json;

use super::*;
use crate::{compatibility::check_compatibility, error::MESSAGE_CHARS_MAX, validator::CompiledSchema};

const ORDER: &str = r##"{
    "$schema": "https://json-schema.org/draft/2020-12/schema",
    "x-assert-format": true,
    "type": "object",
    "required": ["id", "total"],
    "properties": {
        "id": {"type": "string", "pattern": "^[A-Z]{2}[0-9]+$"},
        "total": {"$ref": "#/$defs/money"},
        "at": {"type": "string", "format": "date-time"}
    },
    "$defs": {"money": {"type": "number", "minimum": 0}}
}"##;

fn compile(document: &str) -> Result<CompiledSchema, SchemaError> {
    CompiledSchema::compile(document)
}

fn violations(document: &str, data: &str) -> Vec<Violation> {
    match compile(document).unwrap().run(data.as_bytes()) {
        Ok(()) => Vec::new(),
        Err(DataError::Violations(violations)) => violations,
        Err(other) => panic!("{other}"),
    }
}

fn pointers(document: &str, data: &str) -> Vec<String> {
    violations(document, data).into_iter().map(|found| found.pointer).collect()
}

#[test]
fn valid_data_passes_and_violations_name_their_pointer() {
    let table: &[(&str, &[&str])] = &[
        (r#"{"id": "AB1", "total": 1.5}"#, &[]),
        (r#"{"id": "AB1", "total": 1, "at": "2026-01-01T00:00:00Z"}"#, &[]),
        (r#"{"id": "ab", "total": 1}"#, &["/id"]),
        (r#"{"id": "AB1", "total": -1}"#, &["/total"]),
        (r#"{"id": "AB1", "total": 1, "at": "yesterday"}"#, &["/at"]),
        (r#"{"id": 1}"#, &["", "/id"]),
        ("[]", &[""]),
    ];
    for (data, expected) in table {
        let mut found = pointers(ORDER, data);
        found.sort();
        assert_eq!(&found, expected, "{data}");
    }
}

#[test]
fn invalid_json_and_excessive_depth_have_distinct_errors() {
    let schema = compile("{}").unwrap();
    assert!(matches!(schema.run(b"\xff"), Err(DataError::NotJson { .. })));
    assert!(matches!(schema.run(b"{\"a\":1} x"), Err(DataError::NotJson { .. })));
    let nested = |levels: usize| "[".repeat(levels) + &"]".repeat(levels);
    assert_eq!(schema.run(nested(DATA_DEPTH_MAX).as_bytes()), Ok(()));
    assert_eq!(
        schema.run(nested(DATA_DEPTH_MAX + 1).as_bytes()),
        Err(DataError::TooDeep { levels: DATA_DEPTH_MAX })
    );
    assert!(schema.run(nested(100_000).as_bytes()).is_err());
}

#[test]
fn twilio_dialect_is_treated_as_draft_7() {
    let document = json!({ "$schema": TWILIO_DIALECT, "properties": { "to": { "type": "string", "identityType": "phone" } } });
    let schema = compile(&document.to_string()).unwrap();
    assert!(schema.run(br#"{"to": "+1"}"#).is_ok() && schema.run(br#"{"to": 1}"#).is_err());
    check_compatibility(Compatibility::Full, &document.to_string(), &document.to_string()).unwrap();
}

#[test]
fn external_references_are_rejected_with_their_uri() {
    for uri in ["https://example.com/order.json", "file:///etc/passwd", "http://127.0.0.1:1/x"] {
        for document in
            [format!(r#"{{"$ref": "{uri}"}}"#), format!(r#"{{"properties": {{"a": {{"$ref": "{uri}"}}}}}}"#)]
        {
            let problem = compile(&document).unwrap_err();
            assert_eq!(problem, SchemaError::RemoteReference { uri: uri.to_owned() }, "{document}");
        }
    }
    let problem = compile(r#"{"$schema": "https://example.com/my-dialect"}"#).unwrap_err();
    assert_eq!(problem, SchemaError::UnknownDialect { uri: "https://example.com/my-dialect".to_owned() });
    let problem = compile(r##"{"$ref": "#/$defs/missing"}"##).unwrap_err();
    assert!(matches!(problem, SchemaError::DanglingReference { .. }), "{problem:?}");
}

#[test]
fn a_document_may_refer_to_its_own_parts_by_id() {
    let document = r#"{"$id": "https://acme.example/order", "$ref": "money",
        "$defs": {"money": {"$id": "https://acme.example/money", "type": "number"}}}"#;
    assert_eq!(pointers(document, "1"), Vec::<String>::new());
    assert_eq!(pointers(document, "true"), [""]);
}

#[test]
fn invalid_documents_are_rejected_with_a_location() {
    assert!(matches!(compile("{"), Err(SchemaError::NotJson { .. })));
    for (document, place) in [
        (r#"{"type": "strnig"}"#, "/type"),
        (r#"{"properties": {"a": {"minimum": "1"}}}"#, "/properties/a/minimum"),
        (r#"{"properties": {"a": {"pattern": "(?=x"}}}"#, "/properties/a/pattern"),
        (r#"{"x-assert-format": "yes"}"#, "/x-assert-format"),
        (r#"{"pattern": "("}"#, "/pattern"),
        ("3", ""),
    ] {
        let problem = compile(document).unwrap_err();
        let SchemaError::Invalid { pointer, message } = &problem else { panic!("{document}: {problem:?}") };
        assert_eq!(pointer, place, "{document}");
        assert!(!message.is_empty());
    }
}

#[test]
fn a_dataschema_names_exactly_one_version() {
    assert_eq!(dataschema_uri("Acme.OrderPaid", 3), "urn:fanfare:schema:Acme.OrderPaid:3");
    assert_eq!(parse_dataschema("urn:fanfare:schema:Acme.OrderPaid:3"), Some(("Acme.OrderPaid", 3)));
    for bad in [
        "",
        "urn:fanfare:schema:",
        "urn:fanfare:schema:A",
        "urn:fanfare:schema::1",
        "urn:fanfare:schema:A:0",
        "urn:fanfare:schema:A:01",
        "urn:fanfare:schema:A:+1",
        "urn:fanfare:schema:A:99999999999",
        "https://a/b:1",
    ] {
        assert_eq!(parse_dataschema(bad), None, "{bad}");
    }
}

#[test]
fn format_is_an_annotation_unless_the_schema_opts_in() {
    for dialect in ["http://json-schema.org/draft-07/schema#", "https://json-schema.org/draft/2020-12/schema"]
    {
        let schema = |asserts: bool| {
            json!({ "$schema": dialect, "x-assert-format": asserts, "items": { "format": "email" } })
                .to_string()
        };
        let silent = json!({ "$schema": dialect, "items": { "format": "email" } }).to_string();
        let data = r#"["ada@example.com", "2962"]"#;
        assert!(pointers(&silent, data).is_empty() && pointers(&schema(false), data).is_empty(), "{dialect}");
        assert_eq!(pointers(&schema(true), data), ["/1"], "{dialect}");
        assert!(check_compatibility(Compatibility::Backward, &silent, &schema(true)).is_err());
        check_compatibility(Compatibility::Backward, &schema(true), &silent).unwrap();
    }
    check_compatibility(
        Compatibility::Full,
        r#"{"type": "string"}"#,
        r#"{"type": "string", "format": "uuid"}"#,
    )
    .unwrap();
}

#[test]
fn patterns_support_look_around_and_backreferences() {
    for (pattern, valid, invalid) in [
        ("^(?!x)", "y", "x"),
        ("(?<!x)y", "zy", "xy"),
        (r"^P(?:(\d+W)|(?!.*W)(?=\d|T\d)(\d+D)?(T(?=\d)(\d+H)?)?)$", "P1DT2H", "P1DT"),
        (r"^(a|b)\1$", "aa", "ab"),
    ] {
        let document = json!({ "items": { "pattern": pattern } }).to_string();
        assert_eq!(pointers(&document, &json!([valid, invalid]).to_string()), ["/1"], "{pattern}");
    }
}

#[test]
fn large_data_names_its_violations() {
    let nullable = json!({ "anyOf": [{ "type": "string" }, { "type": "null" }] });
    let document = json!({ "required": ["id"], "properties": { "note": nullable } }).to_string();
    let found = violations(&document, &json!({ "note": "x".repeat(4_000) }).to_string());
    assert_eq!(found[0].message, r#""id" is a required property"#);
    let found = pointers(r#"{"items": {"type": "string"}}"#, &json!(vec![1; 30_000]).to_string());
    assert_eq!(found, Vec::from_iter((0..VIOLATIONS_MAX).map(|index| format!("/{index}"))));
}

#[test]
fn violations_inside_alternatives_name_their_field() {
    let variant = |tag: &str, value: Value| json!({ "type": "object", "required": ["tag"], "properties": { "tag": { "const": tag }, "value": value } });
    let deep = json!({ "properties": { "a": { "properties": { "b": false } } } });
    let union = json!({ "oneOf": [variant("deep", deep), variant("list", json!({ "type": "array" })), { "type": "string" }] });
    let document = json!({ "properties": { "by": { "anyOf": [{ "type": "null" }, union] } } }).to_string();
    for (by, pointer, message) in [
        (json!({ "tag": "list", "value": { "a": { "b": 1 } } }), "/by/value", r#"is not of type "array""#),
        (json!({ "tag": "deep", "value": { "a": { "b": 1 } } }), "/by/value/a/b", "does not allow"),
        (json!({ "tag": "other" }), "/by/tag", "was expected"),
        (json!({}), "/by", r#""tag" is a required property"#),
        (json!(1), "/by", "is not valid under any"),
    ] {
        let found = violations(&document, &json!({ "by": by }).to_string());
        assert!(
            found.len() == 1 && found[0].pointer == pointer && found[0].message.contains(message),
            "{found:?}"
        );
    }
}

#[test]
fn recursive_union_accepts_deep_data_and_names_a_deep_violation() {
    let variant = |tag: char| json!({ "type": "object", "required": ["k"], "properties": { "k": { "const": tag }, "v": { "$ref": "#" } } });
    let variants: Vec<_> =
        [json!({ "type": "string" })].into_iter().chain(('a'..='h').map(variant)).collect();
    let document = json!({ "oneOf": variants }).to_string();
    for (tag, levels) in [("a", 2), ("a", 6), ("e", 6), ("h", 20)] {
        let nested = |leaf| (0..levels).fold(leaf, |inner, _| json!({ "k": tag, "v": inner })).to_string();
        assert_eq!(violations(&document, &nested(json!("x"))), []);
        assert_eq!(pointers(&document, &nested(json!(1))), ["/v".repeat(levels)], "{tag} {levels}");
    }
}

#[test]
fn violations_are_bounded_and_keep_their_reason() {
    let long = "x\n".repeat(10_000);
    let found =
        violations(r#"{"additionalProperties": {"type": "number"}}"#, &json!({ &long: long }).to_string());
    assert_eq!(found[0].message, r#"the value is not of type "number""#);
    assert!(found[0].pointer.chars().count() <= MESSAGE_CHARS_MAX + 1 && !found[0].pointer.contains('\n'));
}

const ACCOUNT: AccountId = AccountId::from_bytes([1; 16]);

#[tokio::test(start_paused = true)]
async fn batch_with_several_schemas_gets_its_results_in_order() {
    let service = SchemaService::in_process(Environment::system());
    let [simple, complex, broken] = [r#"{"type": "string"}"#, ORDER, r#"{"type": 1}"#].map(Arc::<str>::from);
    let events = [
        (&complex, Data::Text("1")),
        (&simple, Data::Text(r#""a""#)),
        (&broken, Data::Text("1")),
        (&simple, Data::Text("1")),
        (&complex, Data::Binary(br#"{"id": "AB1", "total": 1}"#)),
        (&simple, Data::None),
        (&complex, Data::Proto(b"1")),
    ];
    let results = service.validate(ACCOUNT, &events).await;
    use ValidationError as E;
    assert!(
        matches!(
            results[..],
            [
                Err(E::Data(DataError::Violations(_))),
                Ok(()),
                Err(E::Schema(SchemaError::Invalid { .. })),
                Err(E::Data(DataError::Violations(_))),
                Ok(()),
                Err(E::Data(DataError::Missing)),
                Err(E::Data(DataError::NotJson { .. })),
            ]
        ),
        "{results:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn without_workers_only_the_fast_path_has_a_result() {
    let options = SandboxOptions { workers: 2, account_workers_max: 1 };
    let sandbox = Sandbox::with_processes(|| Command::new("/nonexistent"), options, Environment::system());
    let service = SchemaService::new(sandbox);
    let [simple, complex] = [r#"{"type": "integer"}"#, r#"{"allOf": [{}]}"#].map(Arc::<str>::from);
    let events = [(&simple, Data::Text("1")), (&simple, Data::Text("true")), (&complex, Data::Text("1"))];
    let busy = Err(ValidationError::Busy(Busy::Unavailable));
    assert_eq!(service.validate(ACCOUNT, &events).await, [Ok(()), busy.clone(), busy]);
    assert_eq!(service.check(ACCOUNT, "{}").await, Err(Busy::Unavailable));
    assert_eq!(service.compare(ACCOUNT, Compatibility::Backward, simple, "{}").await, Err(Busy::Unavailable));
}
