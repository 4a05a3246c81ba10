use fanfare_testkit::ReceivedRequest;

use super::*;

async fn received(format: WebhookFormat, batch_events: bool, event: EventBuilder) -> ReceivedRequest {
    let receiver = Receiver::with_status(200).await;
    let config =
        WebhookSink { format: format.into(), batch_events, batch_events_max: 2, ..config(&receiver.url()) };
    assert_eq!(sink(&config).attempt(vec![event.delivery()], &always).await, [Outcome::OK]);
    let seen = receiver.last_request();
    standardwebhooks::Webhook::new(SECRET).unwrap().verify(&seen.body, &seen.headers).unwrap();
    seen
}

fn order() -> EventBuilder {
    EventBuilder::new("1", "/shop", "paid")
}

#[tokio::test]
async fn each_format_has_its_content_type_and_body() {
    for (format, is_batch, content_type, start) in [
        (WebhookFormat::Json, false, "application/json", r#"{"specversion""#),
        (WebhookFormat::Json, true, "application/json", r#"[{"specversion""#),
        (WebhookFormat::Structured, false, "application/cloudevents+json", r#"{"specversion""#),
        (WebhookFormat::Structured, true, "application/cloudevents-batch+json", r#"[{"specversion""#),
        (WebhookFormat::Binary, false, "text/csv", "a,b"),
        (WebhookFormat::Data, false, "text/csv", "a,b"),
    ] {
        let seen =
            received(format, is_batch, order().text("datacontenttype", "text/csv").data_text("a,b")).await;
        assert_eq!(seen.headers["content-type"], content_type, "{format:?}");
        assert!(seen.body.starts_with(start.as_bytes()), "{format:?}");
        assert_eq!(seen.headers.contains_key("ce-id"), format == WebhookFormat::Binary);
    }
}

#[tokio::test]
async fn binary_mode_encodes_attributes_and_declares_an_implied_content_type() {
    let event = order().text("subject", "é \"1%\"").integer("tries", -3).data_text("{}");
    let headers = received(WebhookFormat::Binary, false, event).await.headers;
    for (name, value) in [
        ("content-type", "application/json"),
        ("ce-subject", "%C3%A9%20%221%25%22"),
        ("ce-tries", "-3"),
        ("ce-time", "2026-07-21T12:00:00.007Z"),
    ] {
        assert_eq!(headers[name], value);
    }
}

#[tokio::test]
async fn missing_data_is_an_empty_body_without_a_content_type() {
    let seen =
        received(WebhookFormat::Data, false, order().text("datacontenttype", "application/json")).await;
    assert_eq!(seen.headers["content-length"], "0");
    assert!(!seen.headers.contains_key("content-type"));
}

#[test]
fn impossible_combinations_name_their_field() {
    for (format, method, batch_events, field) in [
        (WebhookFormat::Binary, WebhookMethod::Post, true, "webhook.batch_events"),
        (WebhookFormat::Data, WebhookMethod::Put, true, "webhook.batch_events"),
        (WebhookFormat::Json, WebhookMethod::Get, true, "webhook.batch_events"),
        (WebhookFormat::Data, WebhookMethod::Get, false, "webhook.format"),
    ] {
        let (format, method) = (format.into(), method.into());
        let config = WebhookSink {
            format,
            method,
            batch_events,
            batch_events_max: 2,
            ..config("https://example.com/")
        };
        assert_eq!(config.check(&EgressPolicy::default()).unwrap_err().field, field);
    }
}

#[tokio::test]
async fn the_batch_limit_applies_to_the_encoded_body() {
    let receiver = Receiver::with_status(200).await;
    let sink = sink(&WebhookSink { batch_events: true, batch_events_max: 100, ..config(&receiver.url()) });
    let event = |bytes| order().data_bytes(&vec![0; bytes]).delivery();
    let outcomes = sink.attempt([vec![event(12_000); 80], vec![event(1)]].concat(), &always).await;
    assert_eq!(outcomes, [vec![Outcome::OK; 65], vec![Outcome::Withheld; 16]].concat());
    let body = receiver.last_request().body;
    assert!(body.len() <= BATCH_BYTES_MAX);
    assert_eq!(serde_json::from_slice::<Vec<serde_json::Value>>(&body).unwrap().len(), 65);

    let outcomes = sink.attempt(vec![event(BATCH_BYTES_MAX), event(1)], &always).await;
    assert_eq!(outcomes, [Outcome::OK, Outcome::Withheld], "an event over the limit is sent alone");
}

#[tokio::test]
async fn attributes_that_do_not_fit_in_headers_are_rejected_without_a_request() {
    let receiver = Receiver::with_status(200).await;
    let sink = sink(&WebhookSink { format: WebhookFormat::Binary.into(), ..config(&receiver.url()) });
    let outcomes = sink.attempt(vec![order().text("note", &"x".repeat(20_000)).delivery()], &always).await;
    assert_eq!(why(&outcomes[0]).class, Failure::TOO_LARGE);
    assert!(receiver.requests().is_empty());
}
