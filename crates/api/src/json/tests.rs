use fanfare_proto::v1::{
    ApiKey, GetEventResponse, PublishRequest, SchemaVersion, Sink, StoredEvent, Subscription,
    SubscriptionStats,
};
use serde_json::{Value, json};

use super::*;
use crate::ApiMessage;

fn parsed<M: ApiMessage>(json: &str) -> M {
    M::from_dynamic(&parse_patch(&M::descriptor(), json.as_bytes()).unwrap().0)
}

fn written(message: &impl ApiMessage) -> Value {
    to_json(message).parse().unwrap()
}

#[test]
fn values_use_the_protojson_forms_and_integers_are_numbers() {
    let stats = r#"{"state":"DELIVERY_STATE_PAUSED","matched":18446744073709551615,"reasons":{"b":2,"a":1},
        "oldest_pending_time":"2026-01-31T13:00:00.5+01:00"}"#;
    let stats = written(&parsed::<SubscriptionStats>(stats));
    assert_eq!(stats["state"], "DELIVERY_STATE_PAUSED");
    assert_eq!((&stats["matched"], &stats["pending"]), (&json!(u64::MAX), &json!(0)));
    assert_eq!((&stats["reasons"], &stats["partitions"]), (&json!({ "a": 1, "b": 2 }), &json!([])));
    assert_eq!(stats["oldestPendingTime"], "2026-01-31T12:00:00.500Z");
    assert_eq!(stats.get("deleteTime"), None);

    let sink = written(&parsed::<Sink>(r#"{"delivery":{"timeout":"1.5s","retryMax":"3600s"}}"#));
    assert_eq!(
        (&sink["delivery"]["timeout"], &sink["delivery"]["retryMax"]),
        (&json!("1.500s"), &json!("3600s"))
    );
}

#[test]
fn input_only_fields_and_empty_secrets_are_omitted() {
    let sink = r#"{"webhook":{"twilioAuthToken":"token","headers":[{"name":"x-key","value":"secret"}]}}"#;
    let webhook = &written(&parsed::<Sink>(sink))["webhook"];
    assert_eq!((webhook.get("twilioAuthToken"), webhook.get("signingSecret")), (None, None));
    assert_eq!(webhook["headers"], json!([{ "name": "x-key" }]));
    let created = written(&parsed::<Sink>(r#"{"webhook":{"signingSecret":"whsec_1"}}"#));
    assert_eq!(created["webhook"]["signingSecret"], "whsec_1");
}

#[test]
fn embedded_documents_and_events_keep_their_numbers_and_fit_on_one_line() {
    let version = parsed::<SchemaVersion>("{\"document\":{\"maximum\": 1.50,\n\"a\":1e400}}");
    assert_eq!(version.document, "{\"maximum\": 1.50,\n\"a\":1e400}");
    assert!(to_json(&version).contains(r#""document":{"maximum": 1.50,"a":1e400}"#));

    let event = r#"{"specversion":"1.0","id":"1","source":"/s","type":"t","subject":"x","data":{"a": 1.50}}"#;
    let request = parsed::<PublishRequest>(&format!(r#"{{"event":{event}}}"#));
    let response =
        GetEventResponse { event: Some(StoredEvent { event: request.event, ..Default::default() }) };
    assert_eq!(to_json(&response), format!(r#"{{"event":{{"event":{event}}}}}"#));
}

#[test]
fn a_patch_lists_its_members_including_empty_and_null_ones() {
    let patch = br#"{"description":"","webhook":{"batchEvents":false,"headers":[]},"delivery":null}"#;
    let (_, paths) = parse_patch(&Sink::descriptor(), patch).unwrap();
    assert_eq!(paths, ["description", "webhook.batch_events", "webhook.headers", "delivery"]);
}

#[test]
fn every_error_names_the_field_and_the_remedy() {
    let (sink, subscription, key) = (Sink::descriptor(), Subscription::descriptor(), ApiKey::descriptor());
    let nested = format!(r#"{{"description":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
    let long = format!(r#"{{"selectors":[{}{{}}]}}"#, "{},".repeat(10_000));
    for (descriptor, json, field, problem) in [
        (&sink, "{", "body", "is not valid JSON"),
        (&sink, "{} {}", "body", "is not valid JSON"),
        (&sink, "[]", "body", "must be an object"),
        (&sink, "null", "body", "must be an object"),
        (&sink, r#"{"descripton":""}"#, "descripton", "did you mean description?"),
        (&sink, r#"{"webhook":{"url":""}}"#, "webhook.url", "use destination, method"),
        (&sink, r#"{"webhook":"x"}"#, "webhook", "must be an object"),
        (&sink, r#"{"webhook":{"batchEvents":"true"}}"#, "webhook.batchEvents", "must be true or false"),
        (&sink, r#"{"webhook":{},"kinesis":{}}"#, "kinesis", "cannot be combined with webhook"),
        (&sink, r#"{"delivery":{"timeout":"5m"}}"#, "delivery.timeout", "such as \"30s\""),
        (&sink, r#"{"delivery":{"timeout":"é"}}"#, "delivery.timeout", "such as \"30s\""),
        (&sink, r#"{"delivery":{"attemptsMax":-1}}"#, "delivery.attemptsMax", "an integer from 0"),
        (&sink, &nested, "description", "must be a string"),
        (&subscription, r#"{"sinkId":"a","sink_id":"b"}"#, "sink_id", "more than once"),
        (&subscription, r#"{"paused":true}"#, "paused", "is read-only"),
        (
            &subscription,
            r#"{"selectors":[{"type":"a"},{"type":1}]}"#,
            "selectors[1].type",
            "must be a string",
        ),
        (&subscription, r#"{"selectors":[null]}"#, "selectors[0]", "must be an object"),
        (&subscription, &long, "selectors", "send at most 10000"),
        (&key, r#"{"role":"admin"}"#, "role", "one of ROLE_OPERATOR, ROLE_ADMIN"),
        (&key, r#"{"expireTime":"tomorrow"}"#, "expireTime", "RFC 3339"),
    ] {
        let error = parse(descriptor, json.as_bytes()).unwrap_err();
        assert!(error.field == field && error.problem.contains(problem), "{error}");
    }
}
