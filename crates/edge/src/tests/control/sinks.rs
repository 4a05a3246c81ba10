use fanfare_proto::v1::{sink::Kind, *};
use fanfare_sinks::{Failure, Outcome};

use super::*;

fn webhook_settings(sink: &Sink) -> WebhookSink {
    match sink.kind.clone() {
        Some(Kind::Webhook(webhook)) => webhook,
        other => panic!("{other:?}"),
    }
}

fn with(change: impl FnOnce(&mut WebhookSink)) -> Sink {
    let mut sink = webhook("https://example.com/hook");
    if let Some(Kind::Webhook(webhook)) = &mut sink.kind {
        change(webhook);
    }
    sink
}

const STREAM: &str = "arn:aws:kinesis:eu-central-1:123456789012:stream/orders";
const ROLE: &str = "arn:aws:iam::123456789012:role/writer";

fn kinesis(arn: &str, role_arn: &str) -> Sink {
    let (arn, role_arn) = (arn.to_owned(), role_arn.to_owned());
    Sink {
        kind: Some(Kind::Kinesis(KinesisSink { arn, role_arn, ..KinesisSink::default() })),
        ..Sink::default()
    }
}

/// Returns the stored settings of a webhook, including secrets.
fn stored(node: &Node, caller: &Caller, id: &str) -> WebhookSink {
    let view = node.catalog.view();
    let sink = &view.account(caller.tenant.account()).unwrap().sinks[&id.parse().unwrap()];
    webhook_settings(&Sink { kind: fanfare_sinks::settings::decode(&sink.config).ok(), ..Sink::default() })
}

fn stored_secrets(node: &Node, caller: &Caller, id: &str) -> (String, Option<String>) {
    let webhook = stored(node, caller, id);
    (webhook.signing_secret, webhook.twilio_auth_token)
}

fn seconds(seconds: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos: 0 })
}

#[tokio::test]
async fn secrets_are_returned_only_on_creation() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let mut client = caller.sinks.clone();
    let created =
        caller.sink(with(|webhook| webhook.twilio_auth_token = Some("token".to_owned()))).await.unwrap();
    let secret = webhook_settings(&created).signing_secret;
    assert!(secret.starts_with("whsec_"), "{secret}");
    assert_eq!(webhook_settings(&created).twilio_auth_token, None);
    assert_eq!(stored_secrets(&node, &caller, &created.id), (secret.clone(), Some("token".to_owned())));

    let got = rpc(client.get_sink(GetSinkRequest { id: created.id.clone() })).await.unwrap().sink.unwrap();
    let listed = rpc(client.list_sinks(ListSinksRequest::default())).await.unwrap().sinks;
    let change = Sink { description: "new".to_owned(), ..got.clone() };
    let updated = rpc(client.update_sink(UpdateSinkRequest {
        id: change.id.clone(),
        sink: Some(change),
        update_mask: None,
    }))
    .await
    .unwrap()
    .sink
    .unwrap();
    for shown in [&got, &listed[0], &updated] {
        let webhook = webhook_settings(shown);
        assert_eq!((webhook.signing_secret.as_str(), webhook.twilio_auth_token), ("", None));
    }
    assert_eq!(updated.description, "new");
    assert_eq!(
        stored_secrets(&node, &caller, &created.id),
        (secret, Some("token".to_owned())),
        "an update keeps the secrets"
    );
}

#[tokio::test]
async fn update_changes_only_masked_fields() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let given = with(|webhook| {
        (webhook.batch_events, webhook.twilio_auth_token) = (true, Some("token".to_owned()));
    });
    let created = caller.sink(Sink { description: "old".to_owned(), ..given }).await.unwrap();
    let id = created.id.clone();
    let update = |sink: Sink, paths: &[&str]| {
        let paths: Vec<_> = paths.iter().map(|path| (*path).to_owned()).collect();
        let update_mask = (!paths.is_empty()).then_some(prost_types::FieldMask { paths });
        let request = UpdateSinkRequest { id: id.clone(), sink: Some(sink), update_mask };
        let mut client = caller.sinks.clone();
        async move { rpc(client.update_sink(request)).await.map(|updated| updated.sink.unwrap()) }
    };
    let secret = webhook_settings(&created).signing_secret;

    let described = update(Sink { description: "new".to_owned(), ..Sink::default() }, &[]).await.unwrap();
    assert_eq!((described.description.as_str(), webhook_settings(&described).batch_events), ("new", true));
    let moved = update(webhook("https://example.com/b"), &[]).await.unwrap();
    assert_eq!(
        (moved.description.as_str(), webhook_settings(&moved).destination.as_str()),
        ("new", "https://example.com/b")
    );
    let single = update(webhook(""), &["webhook.batch_events"]).await.unwrap();
    assert_eq!(
        (webhook_settings(&single).batch_events, webhook_settings(&single).destination),
        (false, "https://example.com/b".to_owned())
    );
    assert_eq!(stored_secrets(&node, &caller, &created.id), (secret.clone(), Some("token".to_owned())));
    let replaced = update(webhook("https://example.com/c"), &["*"]).await.unwrap();
    assert_eq!((replaced.description.as_str(), replaced.delivery.unwrap().timeout), ("", seconds(15)));
    assert_eq!(stored_secrets(&node, &caller, &created.id), (secret.clone(), Some("token".to_owned())));
    update(with(|webhook| webhook.twilio_auth_token = Some(String::new())), &[]).await.unwrap();
    assert_eq!(stored_secrets(&node, &caller, &created.id).1, None, "an empty value removes the token");
    update(with(|webhook| webhook.twilio_auth_token = Some("token".to_owned())), &[]).await.unwrap();
    update(Sink::default(), &["webhook.twilio_auth_token"]).await.unwrap();
    assert_eq!(
        stored_secrets(&node, &caller, &created.id),
        (secret, None),
        "a masked but unset token is removed"
    );

    let table = [
        (Sink::default(), "webhook.destinaton", "update_mask"),
        (Sink::default(), "create_time", "sink.create_time"),
        (Sink::default(), "webhook.destination", "sink.webhook.destination"),
        (Sink::default(), "webhook.signing_secret", "sink.webhook.signing_secret"),
        (kinesis(STREAM, ""), "kinesis.arn", "sink.kinesis.role_arn"),
    ];
    for (sink, path, place) in table {
        let rejected = update(sink, &[path]).await.unwrap_err();
        assert_eq!(field(&rejected), place, "{path}: {rejected}");
        assert!(place != "update_mask" || rejected.message().contains(path), "{rejected}");
    }
}

/// Returns a PEM certificate and its private key.
fn client_certificate() -> (String, String) {
    let issued = rcgen::generate_simple_self_signed(vec!["sink".to_owned()]).unwrap();
    (issued.cert.pem(), issued.signing_key.serialize_pem())
}

fn expired_certificate() -> (String, String) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut issued = rcgen::CertificateParams::new(vec!["sink".to_owned()]).unwrap();
    (issued.not_before, issued.not_after) =
        (rcgen::date_time_ymd(2000, 1, 1), rcgen::date_time_ymd(2001, 1, 1));
    (issued.self_signed(&key).unwrap().pem(), key.serialize_pem())
}

#[tokio::test]
async fn client_key_is_hidden_and_removed_with_its_certificate() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let (one, other) = (client_certificate(), client_certificate());
    let given = with(|webhook| {
        (webhook.client_certificate, webhook.client_key) = (one.0.clone(), Some(one.1.clone()));
    });
    let created = caller.sink(given).await.unwrap();
    let key = || stored(&node, &caller, &created.id).client_key;
    let update = |sink: Sink, paths: &[&str]| {
        let paths: Vec<_> = paths.iter().map(|path| (*path).to_owned()).collect();
        let update_mask = (!paths.is_empty()).then_some(prost_types::FieldMask { paths });
        let request = UpdateSinkRequest { id: created.id.clone(), sink: Some(sink), update_mask };
        let mut client = caller.sinks.clone();
        async move { rpc(client.update_sink(request)).await.map(|updated| updated.sink.unwrap()) }
    };
    let read = update(Sink { description: "new".to_owned(), ..Sink::default() }, &[]).await.unwrap();
    for shown in [&created, &read] {
        let webhook = webhook_settings(shown);
        assert_eq!((&webhook.client_certificate, webhook.client_key), (&one.0, None));
        assert!(webhook.client_certificate_expire_time.is_some());
    }
    update(read, &["*"]).await.unwrap();
    assert_eq!(key(), Some(one.1.clone()), "a read-modify-write update keeps the key");

    let exchanged = with(|webhook| webhook.client_certificate = other.0.clone());
    let rejected = update(exchanged, &[]).await.unwrap_err();
    assert_eq!(field(&rejected), "sink.webhook.client_key");
    assert!(!rejected.message().contains("BEGIN"), "{rejected}");
    let lone = with(|webhook| webhook.client_key = Some(other.1.clone()));
    let rejected = caller.sink(lone).await.unwrap_err();
    assert_eq!(field(&rejected), "sink.webhook.client_certificate");
    let (certificate, key_of_expired) = expired_certificate();
    let expired = with(|webhook| {
        (webhook.client_certificate, webhook.client_key) = (certificate, Some(key_of_expired));
    });
    for rejected in [caller.sink(expired.clone()).await.map(drop), update(expired, &[]).await.map(drop)] {
        let rejected = rejected.unwrap_err();
        assert_eq!(field(&rejected), "sink.webhook.client_certificate");
        assert!(rejected.message().contains("expired"), "{rejected}");
    }

    update(Sink::default(), &["webhook.client_certificate"]).await.unwrap();
    assert_eq!(key(), None, "removing the certificate removes the key");
}

#[tokio::test]
async fn delivery_settings_are_stored_updated_and_validated() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let given = DeliverySettings {
        concurrency_max: 8,
        requests_per_second_max: 50,
        retry_initial: seconds(2),
        retry_max: seconds(60),
        attempts_max: 20,
        timeout: seconds(5),
        profile: DeliveryProfile::Standard.into(),
    };
    let created = caller.sink(Sink { delivery: Some(given), ..with(|_| ()) }).await.unwrap();
    assert_eq!(created.delivery, Some(given));
    let update = |delivery: DeliverySettings, paths: &[&str]| {
        let paths = paths.iter().map(|path| (*path).to_owned()).collect();
        let sink = Sink { id: created.id.clone(), delivery: Some(delivery), ..Sink::default() };
        let update_mask = Some(prost_types::FieldMask { paths });
        let mut client = caller.sinks.clone();
        async move {
            rpc(client.update_sink(UpdateSinkRequest { id: sink.id.clone(), sink: Some(sink), update_mask }))
                .await
        }
    };
    let slower = DeliverySettings { requests_per_second_max: 5, ..DeliverySettings::default() };
    let one = update(slower, &["delivery.requests_per_second_max"]).await.unwrap().sink.unwrap();
    assert_eq!(one.delivery, Some(DeliverySettings { requests_per_second_max: 5, ..given }));
    let all = update(slower, &["delivery"]).await.unwrap().sink.unwrap();
    let defaults = DeliverySettings { timeout: seconds(15), profile: given.profile, ..slower };
    assert_eq!(all.delivery, Some(defaults), "omitted settings revert to their defaults");
    let long_timeout = DeliverySettings { timeout: seconds(20), ..DeliverySettings::default() };
    let stream = caller.sink(Sink { delivery: Some(long_timeout), ..kinesis(STREAM, ROLE) }).await.unwrap();
    assert_eq!(stream.delivery.unwrap().timeout, seconds(20), "the timeout also applies to Kinesis sinks");

    let table = [
        (DeliverySettings { concurrency_max: 1025, ..given }, "sink.delivery.concurrency_max"),
        (
            DeliverySettings { requests_per_second_max: 100_001, ..given },
            "sink.delivery.requests_per_second_max",
        ),
        (DeliverySettings { timeout: seconds(0), ..given }, "sink.delivery.timeout"),
        (DeliverySettings { retry_initial: seconds(0), ..given }, "sink.delivery.retry_initial"),
        (DeliverySettings { retry_initial: seconds(-1), ..given }, "sink.delivery.retry_initial"),
        (DeliverySettings { retry_initial: seconds(61), ..given }, "sink.delivery.retry_max"),
        (DeliverySettings { retry_max: seconds(86_401), ..given }, "sink.delivery.retry_max"),
        (DeliverySettings { attempts_max: 1_001, ..given }, "sink.delivery.attempts_max"),
        (DeliverySettings { timeout: seconds(31), ..given }, "sink.delivery.timeout"),
    ];
    for (bad, place) in table {
        assert_eq!(field(&update(bad, &["delivery"]).await.unwrap_err()), place);
    }
}

#[tokio::test]
async fn absent_webhook_settings_have_defaults() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let created = webhook_settings(&caller.sink(webhook("https://example.com/hook")).await.unwrap());
    assert_eq!((created.method(), created.batch_events_max), (WebhookMethod::Post, 100));
    let given = caller.sink(with(|webhook| webhook.set_method(WebhookMethod::Put))).await.unwrap();
    assert_eq!(webhook_settings(&given).method(), WebhookMethod::Put);
}

#[tokio::test]
async fn invalid_sink_is_rejected_with_the_field_name() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let table = [
        (Sink::default(), "sink.kind"),
        (webhook(""), "sink.webhook.destination"),
        (webhook("nonsense"), "sink.webhook.destination"),
        (webhook("http://example.com/"), "sink.webhook.destination"),
        (webhook("https://127.0.0.1/"), "sink.webhook.destination"),
        (webhook("ftp://example.com/"), "sink.webhook.destination"),
        (with(|webhook| webhook.method = 4), "sink.webhook.method"),
        (with(|webhook| webhook.signing_secret = "short".to_owned()), "sink.webhook.signing_secret"),
        (kinesis("orders", ""), "sink.kinesis.arn"),
        (kinesis(STREAM, "writer"), "sink.kinesis.role_arn"),
        (kinesis(STREAM, ""), "sink.kinesis.role_arn"),
    ];
    for (bad, place) in table {
        let status = caller.sink(bad).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument, "{place}: {status}");
        assert_eq!(field(&status), place);
    }
    let list = rpc(caller.sinks.clone().list_sinks(ListSinksRequest::default())).await.unwrap();
    assert_eq!(list.sinks, []);

    let sink = caller.sink(webhook("https://example.com/")).await.unwrap();
    let change = Sink { id: sink.id.clone(), ..webhook("https://10.0.0.1/") };
    let status = rpc(caller.sinks.clone().update_sink(UpdateSinkRequest {
        id: change.id.clone(),
        sink: Some(change),
        update_mask: None,
    }))
    .await
    .unwrap_err();
    assert_eq!(field(&status), "sink.webhook.destination");
}

#[tokio::test]
async fn malformed_ids_and_unknown_ids_have_different_codes() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let nothing = format!("DG{}", "0".repeat(32));
    let table =
        [("", Code::InvalidArgument), ("DG1", Code::InvalidArgument), (nothing.as_str(), Code::NotFound)];
    for (id, code) in table {
        let get = rpc(caller.sinks.clone().get_sink(GetSinkRequest { id: id.to_owned() })).await.unwrap_err();
        let delete = rpc(caller
            .sinks
            .clone()
            .delete_sink(DeleteSinkRequest { id: id.to_owned(), ..Default::default() }))
        .await;
        assert_eq!((get.code(), delete.unwrap_err().code()), (code, code), "{id}");
    }
}

#[tokio::test]
async fn credentials_in_a_destination_are_masked_and_survive_an_update() {
    const SECRET: &str = "https://user:secret@example.com/hook?token=secret";
    const SHOWN: &str = "https://user:***@example.com/hook?token=***";
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let mut client = caller.sinks.clone();
    let created = caller.sink(webhook(SECRET)).await.unwrap();
    let id = created.id.clone();
    let got = rpc(client.get_sink(GetSinkRequest { id: id.clone() })).await.unwrap().sink.unwrap();
    let listed = rpc(client.list_sinks(ListSinksRequest::default())).await.unwrap().sinks;
    for shown in [&created, &got, &listed[0]] {
        assert_eq!(webhook_settings(shown).destination, SHOWN);
    }
    for paths in [&[][..], &["*"], &["webhook.destination"]] {
        let paths: Vec<_> = paths.iter().map(|path| (*path).to_owned()).collect();
        let update_mask = Some(prost_types::FieldMask { paths });
        let sink = Some(Sink { etag: String::new(), ..got.clone() });
        rpc(client.update_sink(UpdateSinkRequest { id: id.clone(), sink, update_mask })).await.unwrap();
        assert_eq!(stored(&node, &caller, &id).destination, SECRET);
    }
    let moved = Sink { id: id.clone(), ..webhook("https://user:***@example.com/moved") };
    let moved = UpdateSinkRequest { id: moved.id.clone(), sink: Some(moved), update_mask: None };
    assert_eq!(field(&rpc(client.update_sink(moved)).await.unwrap_err()), "sink.webhook.destination");
    assert_eq!(field(&caller.sink(webhook(SHOWN)).await.unwrap_err()), "sink.webhook.destination");

    let mut given = kinesis(STREAM, ROLE);
    if let Some(Kind::Kinesis(kinesis)) = &mut given.kind {
        kinesis.external_id = Some("secret".to_owned());
    }
    let Some(Kind::Kinesis(shown)) = caller.sink(given).await.unwrap().kind else {
        panic!("expected a Kinesis sink")
    };
    assert_eq!(shown.external_id, None);
}

#[tokio::test]
async fn rotation_returns_the_new_secret_once_and_keeps_the_old_one_temporarily() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let mut client = caller.sinks.clone();
    let created = caller.sink(webhook("https://example.com/hook")).await.unwrap();
    let old = webhook_settings(&created).signing_secret;
    let hour = prost_types::Duration { seconds: 3600, nanos: 0 };
    let request = RotateSinkSecretRequest {
        id: created.id.clone(),
        expire_after: Some(hour),
        etag: created.etag.clone(),
        request_id: "rotation-1".to_owned(),
    };
    let rotated = rpc(client.rotate_sink_secret(request.clone())).await.unwrap().sink.unwrap();
    let new = webhook_settings(&rotated);
    assert!(new.signing_secret.starts_with("whsec_") && new.signing_secret != old);
    assert!(new.previous_secret_expire_time.is_some());
    let repeat = rpc(client.rotate_sink_secret(request.clone())).await.unwrap().sink.unwrap();
    assert_eq!(repeat, rotated, "a retry returns the same secret despite its stale etag");
    let stale = RotateSinkSecretRequest { request_id: String::new(), ..request.clone() };
    assert_eq!(summary(&rpc(client.rotate_sink_secret(stale)).await.unwrap_err()).1, "ETAG_MISMATCH");

    let described = Sink { id: created.id.clone(), description: "new".to_owned(), ..Sink::default() };
    let described = UpdateSinkRequest { id: described.id.clone(), sink: Some(described), update_mask: None };
    let kept = webhook_settings(&rpc(client.update_sink(described)).await.unwrap().sink.unwrap());
    assert_eq!(
        (kept.signing_secret.as_str(), kept.previous_secret_expire_time),
        ("", new.previous_secret_expire_time)
    );
    assert_eq!(stored_secrets(&node, &caller, &created.id).0, new.signing_secret);

    let end = prost_types::Duration::default();
    let end =
        RotateSinkSecretRequest { id: created.id.clone(), expire_after: Some(end), ..Default::default() };
    let ended = webhook_settings(&rpc(client.rotate_sink_secret(end)).await.unwrap().sink.unwrap());
    assert_eq!(ended.previous_secret_expire_time, None);
    let long = prost_types::Duration { seconds: 31 * 86_400, nanos: 0 };
    let long = RotateSinkSecretRequest { id: created.id, expire_after: Some(long), ..Default::default() };
    assert_eq!(field(&rpc(client.rotate_sink_secret(long)).await.unwrap_err()), "expire_after");
}

#[tokio::test]
async fn test_sink_reports_whether_the_receiver_accepts_events() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let mut client = caller.sinks.clone();
    let id = caller.sink(webhook("https://example.com/hook")).await.unwrap().id;
    let receiver = node.network.sink("https://example.com/hook");
    rpc(client.test_sink(TestSinkRequest { id: id.clone() })).await.unwrap();
    let [event] = receiver.delivered().try_into().expect("one event");
    let event = fanfare_model::Event::parse(&event.bytes).unwrap();
    assert_eq!((event.event_type, event.source), ("com.twilio.eventstreams.test-event", "Sink"));
    let why = Failure::new(Failure::HTTP_STATUS, "Service Unavailable").with_status(503);
    receiver.fail_next(1, Outcome::Retry { after: None, why });
    let failed = rpc(client.test_sink(TestSinkRequest { id })).await.unwrap_err();
    assert_eq!(summary(&failed).1, "SINK_TEST_FAILED");
    assert!(failed.message().contains("http_status 503: Service Unavailable"), "{failed}");
    assert_eq!(receiver.attempts().started, 2, "test events are not retried");
}

#[tokio::test]
async fn header_values_are_hidden_and_survive_updates_that_omit_them() {
    let node = Node::new().await;
    let mut caller = node.caller("acme").await;
    let header =
        |name: &str, value: &str| v1::WebhookHeader { name: name.to_owned(), value: value.to_owned() };
    let headers = vec![header("X-Api-Key", "hidden")];
    let webhook =
        v1::WebhookSink { destination: "https://example.com".to_owned(), headers, ..Default::default() };
    let sink = caller
        .sink(v1::Sink { kind: Some(v1::sink::Kind::Webhook(webhook)), ..Default::default() })
        .await
        .unwrap();
    let id = sink.id.clone();
    assert_eq!(webhook_settings(&sink).headers, [header("x-api-key", "")]);
    rpc(caller.sinks.update_sink(v1::UpdateSinkRequest {
        id: sink.id.clone(),
        sink: Some(sink),
        update_mask: None,
    }))
    .await
    .unwrap();
    assert_eq!(stored(&node, &caller, &id).headers, [header("x-api-key", "hidden")]);
}
