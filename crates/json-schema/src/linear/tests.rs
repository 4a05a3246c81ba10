use fanfare_sandbox::Program;
use proptest::{prelude::*, sample::select};
use serde_json::json;

use super::*;
use crate::validator::CompiledSchema;

#[test]
fn benchmark_payload_takes_the_fast_path() {
    let schema = LinearSchema::new(include_str!("../../../bench/src/payload.schema.json")).unwrap();
    let order = json!({
        "orderId": "ord_0123456789abcdef", "status": "paid", "placedAt": "2026-01-01T00:00:00Z", "totalCents": 1250,
        "currency": "EUR", "express": true, "discount": 0.25, "note": "é",
        "customer": {
            "id": 7, "name": "Ada", "email": "ada@shop.example",
            "address": { "city": "Köln", "country": "DE", "postcode": "50667" },
        },
        "items": [{ "sku": "AB-123456", "quantity": 99, "priceCents": 1 }],
    });
    assert!(schema.accepts(order.to_string().as_bytes()));
    for (pointer, value) in [
        ("/orderId", json!("ord_0123456789abcdef0")),
        ("/status", json!("lost")),
        ("/discount", json!(1.5)),
        ("/customer/email", json!("ada@shopxexample")),
        ("/customer/address", json!({ "city": "Köln", "country": "DE" })),
        ("/customer/name", json!("")),
        ("/items", json!([])),
        ("/items/0/quantity", json!(1.5)),
    ] {
        let mut invalid = order.clone();
        *invalid.pointer_mut(pointer).unwrap() = value;
        assert!(!schema.accepts(invalid.to_string().as_bytes()), "{pointer}");
    }
}

#[test]
fn other_schemas_do_not_take_the_fast_path() {
    let nested = (0..SCHEMA_DEPTH_MAX).fold(json!({}), |inner, _| json!({ "items": inner }));
    for schema in [
        json!({ "properties": { "a": { "$ref": "#" } } }),
        json!({ "items": { "anyOf": [{}] } }),
        json!({ "additionalProperties": { "uniqueItems": true } }),
        json!({ "patternProperties": { "^a": {} } }),
        json!({ "items": { "$schema": "http://json-schema.org/draft-04/schema#" } }),
        json!({ "enum": [{}] }),
        json!({ "minimum": 0, "exclusiveMinimum": true }),
        json!({ "x-assert-format": true, "format": "email" }),
        json!({ "pattern": "a" }),
        json!({ "pattern": "^(a+)+$" }),
        json!({ "pattern": format!("^{}", "a?".repeat(33)) }),
        json!({ "description": "x".repeat(DOCUMENT_BYTES_MAX) }),
        nested,
    ] {
        assert!(LinearSchema::new(&schema.to_string()).is_none(), "{:.80}", schema.to_string());
    }
}

fn numbers() -> impl Strategy<Value = Value> {
    let big = 1_i64 << 53;
    let numbers = json!([-1, 0, -0.0, 0.5, 1, 1.0, 2, big - 1, big, big + 1, -big - 1, u64::MAX, 1e300]);
    select(numbers.as_array().unwrap().clone())
}

fn scalars() -> impl Strategy<Value = Value> {
    prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        numbers(),
        "[aé]{0,3}".prop_map(Value::from)
    ]
}

fn data() -> impl Strategy<Value = Value> {
    scalars().prop_recursive(2, 8, 3, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            prop::collection::btree_map("[abc]", inner, 0..3).prop_map(Value::from_iter),
        ]
    })
}

fn schemas() -> impl Strategy<Value = Value> {
    any::<bool>().prop_map(Value::from).prop_recursive(3, 12, 3, |inner| {
        let bounds = select(&["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum"]);
        let counts = select(&["minLength", "maxLength", "minItems", "maxItems"]);
        let keyword = prop_oneof![
            prop::collection::btree_set(select(&TYPES), 1..4).prop_map(|types| ("type", json!(types))),
            prop::collection::vec(scalars(), 1..4).prop_map(|values| ("enum", json!(values))),
            scalars().prop_map(|value| ("const", value)),
            (bounds, numbers()),
            (counts, (0..3).prop_map(Value::from)),
            prop::collection::btree_set("[abc]", 1..3).prop_map(|names| ("required", json!(names))),
            prop::collection::btree_map("[abc]", inner.clone(), 1..3)
                .prop_map(|map| ("properties", json!(map))),
            (select(&["items", "additionalProperties"]), inner),
        ];
        prop::collection::vec(keyword, 0..4).prop_map(Value::from_iter)
    })
}

fn patterns() -> impl Strategy<Value = String> {
    let atoms = select(&[
        "a", "1", "-", r"\.", r"\d", r"\w", r"\$", r"\\", "[a-c]", "[a-]", "[+-.]", r"[\w.]", r"[\d-a]",
        "[^a]", "[]a]", "[a-c-e]", r"[a\-c]", "[:a:]", ".", "$", "|",
    ]);
    let counts = select(&["", "", "?", "*", "+", "+?", "{2}", "{1,}", "{0,2}", "{,2}", "{+1}"]);
    (prop::collection::vec((atoms, counts), 0..3), select(&["", "$"])).prop_map(|(atoms, end)| {
        let atoms: String = atoms.into_iter().flat_map(<[&str; 2]>::from).collect();
        format!("^{atoms}{end}")
    })
}

fn check_never_more_lenient(schema: &Value, data: &[Value]) {
    let document = schema.to_string();
    let Some(linear) = LinearSchema::new(&document) else { return };
    let Ok(complete) = CompiledSchema::compile(&document) else { return };
    for data in data.iter().map(Value::to_string).filter(|data| linear.accepts(data.as_bytes())) {
        assert_eq!(complete.run(data.as_bytes()), Ok(()), "{document} {data}");
    }
}

proptest! {
    #[test]
    fn fast_path_accepts_only_valid_data(
        mut schema in schemas(),
        dialect in select(&["http://json-schema.org/draft-04/schema#", "https://json-schema.org/draft/2020-12/schema"]),
        data in prop::collection::vec(data(), 40),
    ) {
        if schema.is_object() {
            schema["$schema"] = dialect.into();
        }
        check_never_more_lenient(&schema, &data);
    }

    #[test]
    fn fast_path_accepts_only_matching_strings(
        pattern in patterns(),
        texts in prop::collection::vec("[ab1.,$é\\\\\n-]{0,4}".prop_map(Value::from), 100),
    ) {
        check_never_more_lenient(&json!({ "pattern": pattern }), &texts);
    }
}
