use fanfare_model::Compatibility;
use serde_json::json;

use super::*;

const ORDER: &str = r##"{
    "$schema": "https://json-schema.org/draft/2020-12/schema",
    "type": "object",
    "required": ["id", "total"],
    "properties": {
        "id": {"type": "string", "pattern": "^[A-Z]{2}[0-9]+$"},
        "total": {"$ref": "#/$defs/money"},
        "at": {"type": "string", "format": "date-time"}
    },
    "$defs": {"money": {"type": "number", "minimum": 0}}
}"##;

fn pointers(document: &str, data: &str) -> Vec<String> {
    match compile(document).unwrap().validate(Data::Text(data)) {
        Ok(()) => Vec::new(),
        Err(DataError::Violations(violations)) => violations.into_iter().map(|found| found.pointer).collect(),
        Err(other) => panic!("{other}"),
    }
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
    assert_eq!(schema.validate(Data::None), Err(DataError::Missing));
    assert!(matches!(schema.validate(Data::Proto(b"x")), Err(DataError::NotJson { .. })));
    assert!(matches!(schema.validate(Data::Binary(b"\xff")), Err(DataError::NotJson { .. })));
    assert!(matches!(schema.validate(Data::Text("{\"a\":1} x")), Err(DataError::NotJson { .. })));
    let nested = |levels: usize| "[".repeat(levels) + &"]".repeat(levels);
    assert_eq!(schema.validate(Data::Text(&nested(DATA_DEPTH_MAX))), Ok(()));
    assert_eq!(
        schema.validate(Data::Text(&nested(DATA_DEPTH_MAX + 1))),
        Err(DataError::TooDeep { levels: DATA_DEPTH_MAX })
    );
    assert!(schema.validate(Data::Text(&nested(100_000))).is_err());
}

/// Builds a chain of definitions `d0`, `d1`, … in which `link` wraps a reference to the next, ending with `last`.
fn chain(links: usize, link: impl Fn(Value) -> Value, last: Value) -> Value {
    let next = |number: usize| link(json!({ "$ref": format!("#/$defs/d{}", number + 1) }));
    let definitions = (0..links).map(next).chain([last]).zip(0..);
    let definitions = definitions.map(|(definition, number)| (format!("d{number}"), definition));
    json!({ "$ref": "#/$defs/d0", "$defs": serde_json::Map::from_iter(definitions) })
}

#[test]
fn no_chain_of_references_overflows_the_stack() {
    let or_null = |next| json!({ "anyOf": [next, { "type": "null" }] });
    let nested = |levels: usize| "[".repeat(levels) + "1" + &"]".repeat(levels);
    let again = |back: Value| json!({ "type": "array", "items": back });
    let mut in_a_resource =
        chain(10, or_null, json!({ "id": "decoy", "type": "array", "items": { "$ref": "#" } }));
    in_a_resource["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    let inner = json!({ "$id": "inner", "$recursiveAnchor": true, "type": "array", "items": { "$recursiveRef": "#" } });
    let mut dynamic = chain(10, or_null, inner);
    dynamic["$schema"] = "https://json-schema.org/draft/2019-09/schema".into();
    dynamic["$recursiveAnchor"] = true.into();
    for document in [chain(10, or_null, again(json!({ "$ref": "#" }))), in_a_resource, dynamic] {
        let schema = compile(&document.to_string()).unwrap();
        let Err(DataError::TooDeep { levels }) = schema.validate(Data::Text(&nested(60))) else {
            panic!("60 levels are validated by {document}");
        };
        assert!((16..32).contains(&levels), "{levels}");
        assert!(
            schema
                .validate(Data::Text(&nested(levels)))
                .is_err_and(|why| !matches!(why, DataError::TooDeep { .. }))
        );
    }
    let evaluating = |links| {
        let mut document = chain(links, or_null, json!({ "type": "object" }));
        document["unevaluatedProperties"] = false.into();
        compile(&document.to_string())
    };
    assert!(matches!(evaluating(2_000), Err(SchemaError::TooCostly { .. })));
    assert!(evaluating(62).unwrap().validate(Data::Text(r#"{"a": 1}"#)).is_err());
    for back in ["json-schema.org/../#/$defs/d0", "/#/$defs/d0", "json-schema:///#/$defs/d0"] {
        let mut document = chain(2_000, or_null, json!({}));
        document["$ref"] = back.into();
        assert!(matches!(compile(&document.to_string()), Err(SchemaError::TooCostly { .. })), "{back}");
    }
    let same_name = json!({ "anyOf": vec![json!({ "$ref": "#a" }); 1_000], "examples": vec![json!({ "id": "#a" }); 1_000] });
    assert!(matches!(compile(&same_name.to_string()), Err(SchemaError::TooCostly { .. })));
    let members = chain(9_000, |next| json!({ "properties": { "a": next } }), json!({}));
    compile(&members.to_string()).unwrap().validate(Data::Text(r#"{"a": {"a": 1}}"#)).unwrap();
}

#[test]
fn twilio_dialect_is_treated_as_draft_7() {
    let document = json!({ "$schema": TWILIO_DIALECT, "properties": { "to": { "type": "string", "identityType": "phone" } } });
    let schema = compile(&document.to_string()).unwrap();
    assert!(
        schema.validate(Data::Text(r#"{"to": "+1"}"#)).is_ok()
            && schema.validate(Data::Text(r#"{"to": 1}"#)).is_err()
    );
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
    assert!(matches!(problem, SchemaError::RemoteReference { .. }), "{problem:?}");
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
    assert!(matches!(compile(&" ".repeat(DOCUMENT_BYTES_MAX + 1)), Err(SchemaError::TooLarge { .. })));
    for (document, place) in [
        (r#"{"type": "strnig"}"#, "/type"),
        (r#"{"properties": {"a": {"minimum": "1"}}}"#, "/properties/a/minimum"),
        (r#"{"properties": {"a": {"pattern": "(?=x)"}}}"#, "/properties/a/pattern"),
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
fn hostile_schemas_terminate() {
    let huge = compile(r#"{"pattern": "((a{1,200}){1,200}){1,200}"}"#);
    assert!(matches!(huge, Err(SchemaError::Invalid { .. })), "{huge:?}");
    let evil = compile(r#"{"pattern": "^(a+)+$"}"#).unwrap();
    let data = format!("\"{}b\"", "a".repeat(100_000));
    assert!(matches!(evil.validate(Data::Text(&data)), Err(DataError::Violations(_))));
    let itself = compile(r##"{"$ref": "#"}"##);
    assert!(matches!(itself, Err(SchemaError::TooCostly { .. })), "{itself:?}");
}

#[test]
fn messages_are_one_bounded_line() {
    let data = format!("\"{}\\n\"", "x".repeat(10_000));
    let Err(DataError::Violations(found)) =
        compile(r#"{"type": "number"}"#).unwrap().validate(Data::Text(&data))
    else {
        panic!("expected a violation for a string instead of a number");
    };
    assert!(found[0].message.chars().count() <= MESSAGE_CHARS_MAX + 1);
    assert!(!found[0].message.contains('\n'));
}

/// Validates on a separate thread with a deadline, so that a nonterminating validator fails the test.
fn violations_within_deadline(document: String, data: String) -> Vec<Violation> {
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || sender.send(compile(&document).unwrap().validate(Data::Text(&data))));
    match receiver.recv_timeout(std::time::Duration::from_secs(10)) {
        Ok(Err(DataError::Violations(violations))) => violations,
        other => panic!("{other:?}"),
    }
}

#[test]
fn large_data_reports_only_the_first_violation() {
    let items = format!("[{}1]", "1,".repeat(130_000));
    let found = violations_within_deadline(r#"{"items": {"type": "string"}}"#.to_owned(), items.clone());
    assert_eq!(found.len(), 1);
    assert_eq!(found[0].pointer, "/0");
    let names: Vec<_> = (0..8_000).map(|i| format!("\"missing{i}\"")).collect();
    let object = format!(r#"{{"a": {items}}}"#);
    let found = violations_within_deadline(format!(r#"{{"required": [{}]}}"#, names.join(",")), object);
    assert_eq!(found.len(), 1);
    let branches = vec![r#"{"type": "string"}"#; 2_000].join(",");
    assert_eq!(violations_within_deadline(format!(r#"{{"allOf": [{branches}]}}"#), items.clone()).len(), 1);
    let branch = r#"{"anyOf": [{"items": {"type": "string"}}, {"items": {"type": "null"}}]}"#;
    let nested = format!(r#"{{"anyOf": [{}]}}"#, vec![branch; 200].join(","));
    let result = compile(&nested).unwrap().validate(Data::Text(&items));
    assert!(matches!(result, Err(DataError::TooCostly { .. })), "{result:?}");
    assert_eq!(violations_within_deadline(nested, format!("[{}1]", "1,".repeat(4_000))).len(), 1);
}

#[test]
fn small_data_reports_the_first_eight_violations() {
    let data = format!("[{}1]", "1,".repeat(1_000));
    let found = violations_within_deadline(r#"{"items": {"type": "string"}}"#.to_owned(), data);
    assert_eq!(found.len(), VIOLATIONS_MAX);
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
fn the_cache_compiles_once_and_stays_within_its_bytes() {
    let memory_bytes = compile(ORDER).unwrap().memory_bytes();
    let cache = SchemaCache::new(2 * memory_bytes);
    let documents: Vec<Arc<str>> = (0..3).map(|_| Arc::from(ORDER)).collect();
    let first = cache.compiled(&documents[0]).unwrap();
    assert!(Arc::ptr_eq(&first, &cache.compiled(&documents[0]).unwrap()));
    let second = cache.compiled(&documents[1]).unwrap();
    assert!(!Arc::ptr_eq(&first, &second), "a separate document with the same text is a separate entry");
    assert!(cache.cached(&documents[0]).is_some());
    cache.compiled(&documents[2]).unwrap();
    assert!(cache.cached(&documents[1]).is_none(), "the least recently used entry is evicted");
    assert!(cache.cached(&documents[0]).is_some());
    assert_eq!(cache.entries.read().memory_bytes, 2 * memory_bytes);
}

/// The expected sizes are live heap bytes, measured over 20 copies of each schema.
#[test]
fn memory_estimate_matches_measurements() {
    let properties = |count: usize, member: &str| {
        let members: Vec<_> = (0..count).map(|number| format!("\"p{number}\":{member}")).collect();
        format!("{{\"type\":\"object\",\"properties\":{{{}}}}}", members.join(","))
    };
    let texts: Vec<_> = (0..10_000).map(|number| format!("\"v{number}\"")).collect();
    for (document, measured) in [
        (properties(1000, r#"{"type":"string"}"#), 707_000),
        (properties(1000, r#"{"type":"string","format":"date-time"}"#), 913_000),
        (
            properties(
                1000,
                r#"{"type":"object","properties":{"a":{"type":"integer","minimum":1}},"required":["a"]}"#,
            ),
            2_053_000,
        ),
        (format!("{{\"enum\":[{}]}}", texts.join(",")), 1_110_000),
        (r#"{"pattern":"^\\p{L}+$"}"#.to_owned(), 57_000),
        (r#"{"pattern":"^[A-Z]{2}[0-9]+$"}"#.to_owned(), 10_000),
    ] {
        let estimated = compile(&document).unwrap().memory_bytes();
        assert!(
            (measured..3 * measured).contains(&estimated),
            "{estimated} for {measured}: {:.80}",
            document
        );
    }
}

#[test]
fn overly_costly_schemas_and_data_are_rejected_immediately() {
    let doubling: String = (0..28)
        .map(|level| {
            let next = format!(r##"{{"$ref":"#/$defs/d{}"}}"##, level + 1);
            format!(r#""d{level}":{{"anyOf":[{next},{next}]}},"#)
        })
        .collect();
    let doubling = format!(r##"{{"$ref":"#/$defs/d0","$defs":{{{doubling}"d28":{{"type":"string"}}}}}}"##);
    let mut unevaluated = "{}".to_owned();
    for _ in 0..40 {
        unevaluated = format!(r#"{{"anyOf":[{unevaluated}],"unevaluatedProperties":false}}"#);
    }
    for document in [doubling, unevaluated] {
        let problem = compile(&document).unwrap_err();
        assert!(matches!(problem, SchemaError::TooCostly { .. }), "{problem}");
    }
    let tree = compile(r##"{"anyOf":[{"items":{"$ref":"#"}},{"items":{"$ref":"#"}}]}"##).unwrap();
    let nested = |levels: usize| "[".repeat(levels) + &"]".repeat(levels);
    assert_eq!(tree.validate(Data::Text(&nested(10))), Ok(()));
    let result = tree.validate(Data::Text(&nested(60)));
    assert!(matches!(result, Err(DataError::TooCostly { .. })), "{result:?}");
    let values: Vec<String> = (0..15_000).map(|number| format!(r#"{{"a":{number}}}"#)).collect();
    let listed = compile(&format!(r#"{{"items":{{"enum":[{}]}}}}"#, values.join(","))).unwrap();
    let result = listed.validate(Data::Text(&format!("[{}]", vec![r#"{"a":-1}"#; 50_000].join(","))));
    assert!(matches!(result, Err(DataError::TooCostly { .. })), "{result:?}");
}
