mod addresses;
mod budget;
mod certificates;
mod format;
mod proxy;
mod responses;
mod reuse;

use std::{cell::Cell, convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};

use fanfare_environment::{Clock, Environment, Simulation};
use fanfare_model::{AccountKeys, Secret, Timestamp};
use fanfare_proto::v1::{WebhookFormat, WebhookHeader, WebhookMethod};
use fanfare_testkit::{Receiver, response_with};
use futures_util::{StreamExt, stream};
use http::{Method, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
    sync::watch,
    time::Instant,
};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::*;
use crate::{
    EgressPolicy, Failure,
    egress::Connector,
    fixture,
    fixture::{EventBuilder, always},
    kind::SinkKind,
    tests::Kind,
};

const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

pub(crate) const KINDS: [Kind; 3] = [
    Kind::of_http(
        "webhook",
        |url, timeout_ms| Arc::new(timed_sink(&config(url), timeout_ms)),
        |seen| vec![serde_json::from_slice(&seen.body).unwrap()],
    ),
    Kind::of_http(
        "webhook with batches",
        |url, timeout_ms| {
            Arc::new(timed_sink(
                &WebhookSink { batch_events: true, batch_events_max: 10, ..config(url) },
                timeout_ms,
            ))
        },
        |seen| serde_json::from_slice(&seen.body).unwrap(),
    ),
    Kind::of_http(
        "webhook by GET",
        |url, timeout_ms| {
            Arc::new(timed_sink(
                &WebhookSink { method: WebhookMethod::Get.into(), ..config(url) },
                timeout_ms,
            ))
        },
        |seen| vec![url::form_urlencoded::parse(seen.target.as_bytes()).collect()],
    ),
];

fn config(destination: &str) -> WebhookSink {
    WebhookSink {
        destination: destination.to_owned(),
        signing_secret: SECRET.to_owned(),
        ..WebhookSink::default()
    }
}

fn dev() -> EgressPolicy {
    EgressPolicy {
        allow_http: true,
        allow_loopback: true,
        show_private_responses: true,
        ..EgressPolicy::default()
    }
}

/// The parts of a `BuildContext` that only a few tests set.
struct Options {
    clock: Arc<dyn Clock>,
    timeout_ms: u32,
    account_keys: Option<AccountKeys>,
}

impl Default for Options {
    fn default() -> Self {
        Self { clock: Environment::system().clock().clone(), timeout_ms: 5000, account_keys: None }
    }
}

fn build(config: &WebhookSink, policy: &EgressPolicy, connector: Connector, options: Options) -> Webhook {
    let connector = Cell::new(Some(connector));
    let context = BuildContext {
        policy,
        clock: options.clock,
        timeout: Duration::from_millis(options.timeout_ms.into()),
        budget: fixture::budget(),
        account_keys: options.account_keys.as_ref(),
        connect: &|_, _| connector.take().unwrap(),
    };
    Webhook::new(config, &context).unwrap()
}

fn webhook(config: &WebhookSink, policy: &EgressPolicy, connector: Connector) -> Webhook {
    build(config, policy, connector, Options::default())
}

fn sink_with(config: &WebhookSink, options: Options) -> Webhook {
    build(config, &dev(), Connector::without_roots(Arc::new(dev()), fixture::budget()), options)
}

fn timed_sink(config: &WebhookSink, timeout_ms: u32) -> Webhook {
    sink_with(config, Options { timeout_ms, ..Options::default() })
}

fn sink(config: &WebhookSink) -> Webhook {
    sink_under(config, dev())
}

fn sink_under(config: &WebhookSink, policy: EgressPolicy) -> Webhook {
    let policy = Arc::new(policy);
    webhook(config, &policy, Connector::without_roots(policy.clone(), fixture::budget()))
}

async fn attempt_one(sink: &Webhook) -> Outcome {
    let mut outcomes = sink.attempt(vec![fixture::delivery(1)], &always).await;
    assert_eq!(outcomes.len(), 1);
    outcomes.remove(0)
}

fn why(outcome: &Outcome) -> &Failure {
    match outcome {
        Outcome::Delivered { .. } | Outcome::Withheld => panic!("the outcome is not a failure"),
        Outcome::Retry { why, .. }
        | Outcome::Throttled { why, .. }
        | Outcome::Rejected { why }
        | Outcome::SinkDown { why, .. } => why,
    }
}

#[tokio::test]
async fn single_event_arrives_as_one_signed_object() {
    let receiver = Receiver::with_status(202).await;
    assert_eq!(attempt_one(&sink(&config(&receiver.url()))).await, Outcome::Delivered { status: 202 });
    let seen = receiver.last_request();
    assert_eq!((seen.method, seen.target.as_str()), (Method::POST, "/hook"));
    assert_eq!(seen.headers["host"], receiver.address().to_string());
    assert_eq!(seen.headers["content-type"], "application/json");
    assert!(seen.headers["user-agent"].to_str().unwrap().starts_with("Fanfare/"));
    assert_eq!(seen.headers["webhook-id"], "evt_1b7ccccdf99003f527abbd0c6ed18ad1");
    assert!(!seen.headers.contains_key("authorization") && !seen.headers.contains_key("x-twilio-signature"));
    let event: serde_json::Value = serde_json::from_slice(&seen.body).unwrap();
    assert_eq!(event["data"]["number"], 1);
    let verifier = standardwebhooks::Webhook::new(SECRET).unwrap();
    verifier.verify(&seen.body, &seen.headers).unwrap();
    let tampered = [&seen.body[..], b" "].concat();
    assert!(verifier.verify(&tampered, &seen.headers).is_err());
}

#[tokio::test]
async fn may_send_is_checked_after_connecting() {
    let receiver = Receiver::with_status(200).await;
    let sink = sink(&config(&receiver.url()));
    assert_eq!(sink.attempt(vec![fixture::delivery(1)], &|| false).await, [Outcome::Withheld]);
    assert_eq!(attempt_one(&sink).await, Outcome::OK);
    // The check also applies to a reused connection.
    assert_eq!(sink.attempt(vec![fixture::delivery(1)], &|| false).await, [Outcome::Withheld]);
    assert_eq!(receiver.requests().len(), 1);
}

#[tokio::test]
async fn previous_secret_also_signs_until_it_expires() {
    const OLD: &str = "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD";
    let receiver = Receiver::with_status(200).await;
    let now = Environment::system().clock().unix_ms();
    for (expires, signatures) in [(now + 60_000, 2), (now - 60_000, 1)] {
        let previous_secret_expire_time =
            Some((std::time::UNIX_EPOCH + Duration::from_millis(expires)).into());
        let config = WebhookSink {
            previous_signing_secret: OLD.to_owned(),
            previous_secret_expire_time,
            ..config(&receiver.url())
        };
        assert_eq!(attempt_one(&sink(&config)).await, Outcome::OK);
        let seen = receiver.last_request();
        let signature = seen.headers["webhook-signature"].to_str().unwrap();
        assert_eq!(signature.split(' ').count(), signatures, "{signature}");
        standardwebhooks::Webhook::new(SECRET).unwrap().verify(&seen.body, &seen.headers).unwrap();
        let old = standardwebhooks::Webhook::new(OLD).unwrap().verify(&seen.body, &seen.headers);
        assert_eq!(old.is_ok(), signatures == 2);
    }
}

#[tokio::test]
async fn signature_time_is_that_of_the_environment() {
    let receiver = Receiver::with_status(200).await;
    let policy = Arc::new(dev());
    let clock = Environment::simulated(&Simulation::new(1)).clock().clone();
    let started_seconds = clock.unix_ms() / 1_000;
    let connector = Connector::without_roots(policy.clone(), fixture::budget());
    let sink = build(
        &config(&receiver.url()),
        &policy,
        connector,
        Options { clock: clock.clone(), ..Options::default() },
    );
    assert_eq!(attempt_one(&sink).await, Outcome::OK);
    let timestamp = receiver.last_request().headers["webhook-timestamp"].to_str().unwrap().to_owned();
    let timestamp: u64 = timestamp.parse().unwrap();
    assert!((started_seconds..=clock.unix_ms() / 1_000).contains(&timestamp), "{timestamp}");
}

#[tokio::test]
async fn batch_arrives_as_one_signed_array_in_order() {
    let receiver = Receiver::with_status(200).await;
    let config = WebhookSink {
        batch_events: true,
        batch_events_max: 10,
        method: WebhookMethod::Put.into(),
        ..config(&receiver.url())
    };
    let sink = sink(&config);
    assert_eq!(sink.capabilities().batch_events_max, 10);
    let unencodable = EventBuilder::new("bad", "/orders", "t").text("Upper", "x").delivery();
    let events = vec![unencodable, fixture::delivery(1), fixture::delivery(2)];
    let outcomes = sink.attempt(events, &always).await;
    assert_eq!(why(&outcomes[0]).class, Failure::ENCODING);
    assert_eq!(outcomes[1..], [Outcome::OK, Outcome::OK]);
    let seen = receiver.last_request();
    assert_eq!(seen.method, Method::PUT);
    assert_eq!(seen.headers["content-type"], "application/json");
    let events: Vec<serde_json::Value> = serde_json::from_slice(&seen.body).unwrap();
    assert_eq!(events.iter().map(|event| &event["id"]).collect::<Vec<_>>(), ["evt-1", "evt-2"]);
    standardwebhooks::Webhook::new(SECRET).unwrap().verify(&seen.body, &seen.headers).unwrap();

    assert_eq!(sink.attempt(vec![fixture::delivery(3)], &always).await, [Outcome::OK]);
    assert!(receiver.last_request().body.starts_with(b"[{"), "a batch of one is still an array");
}

#[tokio::test]
async fn attempt_without_encodable_events_makes_no_request() {
    let receiver = Receiver::with_status(200).await;
    let batch = sink(&WebhookSink { batch_events: true, batch_events_max: 2, ..config(&receiver.url()) });
    assert!(batch.attempt(vec![], &always).await.is_empty());
    let unencodable = EventBuilder::new("bad", "/orders", "t").text("Upper", "x").delivery();
    let outcomes = batch.attempt(vec![unencodable.clone()], &always).await;
    assert!(matches!(outcomes[..], [Outcome::Rejected { .. }]));
    let outcomes = sink(&config(&receiver.url())).attempt(vec![unencodable], &always).await;
    assert!(matches!(outcomes[..], [Outcome::Rejected { .. }]));
    assert!(receiver.requests().is_empty());
}

#[tokio::test]
async fn sink_with_a_twilio_token_sends_requests_like_twilio() {
    let receiver = Receiver::with_status(200).await;
    let url = format!("http://us%40er:p%3Aw@{}/hook?a=1", receiver.address());
    let token = "0123456789abcdef0123456789abcdef";
    let config = WebhookSink { twilio_auth_token: Some(token.to_owned()), ..config(&url) };
    assert_eq!(attempt_one(&sink(&config)).await, Outcome::OK);
    let seen = receiver.last_request();
    assert_eq!(seen.headers["content-type"], "application/json");
    assert_eq!(seen.headers["authorization"], "Basic dXNAZXI6cDp3");
    let (path, hash) = seen.target.split_once("&bodySHA256=").unwrap();
    assert_eq!((path, hash.len()), ("/hook?a=1", 64));
    let requested = format!("http://{}{}", receiver.address(), seen.target);
    let signature = signature::TwilioSigner::new(token).unwrap().sign(&requested);
    assert_eq!(seen.headers["x-twilio-signature"], signature);
    let of_body = signature::TwilioSigner::url_with_body_hash("x", &seen.body);
    assert!(of_body.ends_with(hash), "the hash matches the body");
}

#[tokio::test]
async fn next_auth_token_signs_once_it_takes_effect() {
    let receiver = Receiver::with_status(200).await;
    let now = Environment::system().clock().unix_ms();
    let secret = |text: &str| Secret::new(text.to_owned());
    for (since, signing) in [(now + 60_000, "old"), (now - 60_000, "new")] {
        let keys =
            AccountKeys { current: Some(secret("old")), next: Some((secret("new"), Timestamp(since))) };
        let config = WebhookSink { sign_as_account: true, ..config(&receiver.url()) };
        let sink = sink_with(&config, Options { account_keys: Some(keys), ..Options::default() });
        assert_eq!(attempt_one(&sink).await, Outcome::OK);
        let seen = receiver.last_request();
        let requested = format!("http://{}{}", receiver.address(), seen.target);
        let signature = signature::TwilioSigner::new(signing).unwrap().sign(&requested);
        assert_eq!(seen.headers["x-twilio-signature"], signature, "{signing}");
    }
    // Without a signing key, requests still use Twilio's content type but have no Twilio signature.
    let config = WebhookSink { sign_as_account: true, ..config(&receiver.url()) };
    assert_eq!(attempt_one(&sink(&config)).await, Outcome::OK);
    let seen = receiver.last_request();
    assert_eq!(seen.headers["content-type"], "application/json");
    assert!(!seen.headers.contains_key("x-twilio-signature"));
}

#[tokio::test]
async fn redirects_are_not_followed() {
    let target = Receiver::with_status(200).await;
    let location = target.url();
    for status in [301, 302, 303, 307, 308] {
        let location = location.clone();
        let receiver = Receiver::start(move |_| {
            let mut response = response_with(status, "");
            response.headers_mut().insert("location", location.parse().unwrap());
            response
        })
        .await;
        let outcome = attempt_one(&sink(&config(&receiver.url()))).await;
        assert!(matches!(outcome, Outcome::Retry { .. }), "{status}");
        assert_eq!((why(&outcome).class, why(&outcome).status), (Failure::REDIRECT, status));
    }
    assert!(target.requests().is_empty());
}

#[tokio::test]
async fn retry_after_reaches_the_outcome() {
    let receiver = Receiver::start(|_| {
        let mut response = response_with(429, "slow down");
        response.headers_mut().insert("retry-after", "7".parse().unwrap());
        response
    })
    .await;
    let outcome = attempt_one(&sink(&config(&receiver.url()))).await;
    assert!(
        matches!(outcome, Outcome::Throttled { after: Some(after), .. } if after == Duration::from_secs(7))
    );
    assert_eq!(why(&outcome).message, "429 Too Many Requests: slow down");
}

#[tokio::test]
async fn private_address_responses_are_hidden_from_the_owner() {
    let receiver = Receiver::start(|_| response_with(500, "secret of the network")).await;
    let named = format!("http://localhost:{}/", receiver.address().port());
    let loopback = vec!["127.0.0.0/8".parse().unwrap(), "::1/128".parse().unwrap()];
    for policy in [
        EgressPolicy { show_private_responses: false, ..dev() },
        EgressPolicy { allow_http: true, allow_cidrs: loopback, ..EgressPolicy::default() },
    ] {
        for destination in [receiver.url(), named.clone()] {
            let sink = sink_under(&config(&destination), policy.clone());
            for _ in 0..2 {
                let outcome = attempt_one(&sink).await;
                assert_eq!(
                    (why(&outcome).status, why(&outcome).message.as_str()),
                    (500, "500 Internal Server Error")
                );
            }
        }
    }
    let shown = attempt_one(&sink(&config(&named))).await;
    assert_eq!(why(&shown).message, "500 Internal Server Error: secret of the network");
}

#[tokio::test]
async fn connection_is_reused_only_after_a_complete_response() {
    let receiver = Receiver::with_status(200).await;
    let sink = sink(&config(&receiver.url()));
    for _ in 0..20 {
        assert_eq!(attempt_one(&sink).await, Outcome::OK);
    }
    let connections = receiver.connections();
    assert!(connections <= 2, "{connections} connections for 20 sequential requests");

    let frames = || Ok::<_, Infallible>(Frame::data(Bytes::from_static(&[b'x'; 4096])));
    let endless = Receiver::start(move |_| {
        let body = StreamBody::new(stream::repeat_with(frames));
        Response::new(BodyExt::boxed(body))
    })
    .await;
    let sink = sink_under(&config(&endless.url()), dev());
    for requests in 1..=3 {
        assert_eq!(attempt_one(&sink).await, Outcome::OK, "the response head already reported success");
        assert_eq!(endless.connections(), requests);
    }
}

#[tokio::test]
async fn endless_body_does_not_delay_the_outcome() {
    let receiver = Receiver::start(|_| {
        let first = Ok::<_, Infallible>(Frame::data(Bytes::from_static(b"wait")));
        let body = stream::iter([first]).chain(stream::pending());
        Response::new(BodyExt::boxed(StreamBody::new(body)))
    })
    .await;
    let sink = timed_sink(&config(&receiver.url()), 30_000);
    let started = Instant::now();
    assert_eq!(attempt_one(&sink).await, Outcome::OK);
    assert!(started.elapsed() < Duration::from_secs(10), "took {:?}", started.elapsed());
}

#[tokio::test]
async fn idle_connection_is_closed_after_its_idle_time() {
    let (address, serving) = raw_server(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n", End::Wait).await;
    let mut sink = sink(&config(&format!("http://{address}/")));
    sink.client.set_idle_max(Duration::from_millis(50));
    for connections in 1..=2 {
        assert_eq!(attempt_one(&sink).await, Outcome::OK);
        let mut ended = serving.ended.clone();
        tokio::time::timeout(Duration::from_secs(5), ended.wait_for(|ended| *ended == connections))
            .await
            .unwrap()
            .unwrap();
    }
}

#[tokio::test]
async fn request_returned_by_a_closed_connection_goes_out_on_another() {
    let receiver = Receiver::start(|_| {
        let mut response = response_with(200, "");
        response.headers_mut().insert("connection", "close".parse().unwrap());
        response
    })
    .await;
    let sink = sink(&config(&receiver.url()));
    for _ in 0..5 {
        assert_eq!(attempt_one(&sink).await, Outcome::OK);
    }
    assert_eq!(receiver.requests().len(), 5);
}

/// A TCP server that responds with fixed bytes, which need not be valid HTTP.
struct RawServer {
    /// The number of connections that the client has closed.
    ended: watch::Receiver<usize>,
    _serving: AbortOnDropHandle<()>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    /// Close after the response.
    Close,
    /// Wait for the client to close the connection.
    Wait,
}

/// Starts a server that reads part of each connection's request, writes `response`, and then follows `end`.
async fn raw_server(response: &'static [u8], end: End) -> (SocketAddr, RawServer) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (ended, ended_seen) = watch::channel(0);
    let serving = TaskTracker::new().spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 64 * 1024];
            assert!(stream.read(&mut request).await.unwrap() > 0, "the client sent nothing");
            stream.write_all(response).await.unwrap();
            if end == End::Wait {
                // An error also counts as a close: the client may reset the connection without reading everything.
                while stream.read(&mut request).await.is_ok_and(|read| read > 0) {}
                ended.send_modify(|ended| *ended += 1);
            }
        }
    });
    (address, RawServer { ended: ended_seen, _serving: AbortOnDropHandle::new(serving) })
}

#[tokio::test]
async fn each_kind_of_failure_has_its_class() {
    for (response, end, class) in [
        (&b""[..], End::Wait, Failure::TIMEOUT),
        (b"HTTP/1.1 200 OK\r\n", End::Wait, Failure::TIMEOUT),
        (b"", End::Close, Failure::CONNECTION_LOST),
        (b"HTTP/1.1 20", End::Close, Failure::CONNECTION_LOST),
        (b"SSH-2.0-OpenSSH_9.9\r\n\r\n", End::Wait, Failure::PROTOCOL),
    ] {
        let (address, _serving) = raw_server(response, end).await;
        let config = config(&format!("http://{address}/"));
        let outcome = attempt_one(&timed_sink(&config, 300)).await;
        assert_eq!(
            why(&outcome).class,
            class,
            "{:?}",
            String::from_utf8_lossy(&response[..response.len().min(30)])
        );
        assert!(matches!(outcome, Outcome::Retry { .. }), "{class}");
    }
}

#[tokio::test]
async fn sink_is_down_without_a_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let refused = attempt_one(&sink(&config(&format!("http://{address}/")))).await;
    assert!(matches!(refused, Outcome::SinkDown { .. }));
    assert_eq!(why(&refused).class, Failure::CONNECT);
    assert_eq!(why(&refused).message, "connection refused");

    let unresolved = attempt_one(&sink(&config("http://no-such-host.invalid:8080/"))).await;
    assert!(matches!(unresolved, Outcome::SinkDown { .. }));
    assert_eq!(why(&unresolved).class, Failure::DNS);
}

#[tokio::test]
async fn name_that_resolves_to_a_forbidden_address_is_not_dialled() {
    let receiver = Receiver::with_status(200).await;
    let public_only = EgressPolicy { allow_loopback: false, ..dev() };
    let destination = config(&format!("http://localhost:{}/", receiver.address().port()));
    let outcome = attempt_one(&sink_under(&destination, public_only)).await;
    assert!(matches!(outcome, Outcome::SinkDown { .. }));
    assert_eq!(why(&outcome).class, Failure::ADDRESS_FORBIDDEN);
    assert!(!why(&outcome).message.contains("127.0.0.1"));
    assert_eq!(receiver.connections(), 0);
    assert_eq!(attempt_one(&sink(&destination)).await, Outcome::OK);
}

#[tokio::test]
async fn literal_address_is_checked_again_when_dialled() {
    let receiver = Receiver::with_status(200).await;
    let policy = Arc::new(EgressPolicy { allow_loopback: false, ..dev() });
    let checked_under_another_policy =
        webhook(&config(&receiver.url()), &dev(), Connector::without_roots(policy, fixture::budget()));
    assert_eq!(why(&attempt_one(&checked_under_another_policy).await).class, Failure::ADDRESS_FORBIDDEN);
    assert_eq!(receiver.connections(), 0);
}

#[tokio::test]
async fn dropping_an_attempt_ends_its_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let sink = sink(&config(&format!("http://{}/", listener.local_addr().unwrap())));
    let attempt = attempt_one(&sink);
    let mut stream = tokio::select! {
        accepted = listener.accept() => accepted.unwrap().0,
        _ = attempt => panic!("an outcome without a response"),
    };
    let mut rest = Vec::new();
    tokio::time::timeout(Duration::from_secs(5), stream.read_to_end(&mut rest)).await.unwrap().unwrap();
}

#[test]
fn invalid_configuration_names_its_field() {
    let good = config("https://example.com/hook");
    assert_eq!(good.check(&EgressPolicy::default()), Ok(()));
    let with_secret = |secret: &str| WebhookSink { signing_secret: secret.to_owned(), ..good.clone() };
    let batch = |events| WebhookSink { batch_events: true, batch_events_max: events, ..good.clone() };
    for (bad, field) in [
        (config("http://example.com/"), "webhook.destination"),
        (config("https://10.0.0.1/"), "webhook.destination"),
        (with_secret("secret"), "webhook.signing_secret"),
        (batch(0), "webhook.batch_events_max"),
        (batch(1001), "webhook.batch_events_max"),
        (WebhookSink { twilio_auth_token: Some(String::new()), ..good.clone() }, "webhook.twilio_auth_token"),
    ] {
        let error = bad.check(&EgressPolicy::default()).unwrap_err();
        assert_eq!(error.field, field);
        assert!(!error.problem.contains("secret\""), "{error}");
    }
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(64))]
    /// Whatever the event contains, the request has exactly the expected headers.
    #[test]
    fn no_event_can_add_bytes_to_the_request_head(
        id in "\\PC{1,40}", event_type in "[\\x00-\\x7f]{1,20}", data in "(.|\r\n){1,40}",
    ) {
        let stored = EventBuilder::new(&id, "/s", &event_type).text("datacontenttype", "text/plain").data_text(&data);
        let head = wire_head(stored.delivery());
        let names: Vec<&str> = head.lines().skip(1).map(|line| line.split(':').next().unwrap()).collect();
        let expected = [
            "host", "user-agent", "content-type", "ce-specversion", "ce-id", "ce-source", "ce-type", "ce-time",
            "webhook-id", "webhook-timestamp", "webhook-signature", "content-length",
        ];
        proptest::prop_assert_eq!(names, expected);
        proptest::prop_assert!(head.bytes().all(|byte| byte == b'\r' || byte == b'\n' || (b' '..=b'~').contains(&byte)));
    }
}

/// Returns the raw request line and headers that the receiver gets for `delivery` in binary mode.
fn wire_head(delivery: Delivery) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = config(&format!("http://{}/", listener.local_addr().unwrap()));
        let sink = sink(&WebhookSink { format: WebhookFormat::Binary.into(), ..config });
        let receive = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut received = Vec::new();
            loop {
                assert!(stream.read_buf(&mut received).await.unwrap() > 0, "the head ended early");
                if let Some(end) = received.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
                    return String::from_utf8_lossy(&received[..end]).into_owned();
                }
            }
        };
        tokio::select! {
            head = receive => head,
            outcomes = sink.attempt(vec![delivery], &always) => panic!("an outcome without a response: {outcomes:?}"),
        }
    })
}

#[tokio::test]
async fn get_sends_a_signed_query_and_custom_headers() {
    let receiver = Receiver::with_status(200).await;
    let headers = vec![WebhookHeader { name: "x-tenant".to_owned(), value: "acme".to_owned() }];
    let config = WebhookSink {
        method: WebhookMethod::Get.into(),
        headers,
        ..config(&format!("{}?own=1", receiver.url()))
    };
    assert_eq!(sink(&config).attempt(vec![fixture::delivery(7)], &always).await, [Outcome::OK]);
    let seen = receiver.last_request();
    assert_eq!((&seen.method, seen.body.len()), (&Method::GET, 0));
    assert_eq!(seen.headers["x-tenant"], "acme");
    let query = seen.target.strip_prefix("/hook?own=1&").unwrap();
    assert!(query.starts_with("data=%7B%22number%22%3A+7%7D&") && query.contains("&id=evt-7&"), "{query}");
    standardwebhooks::Webhook::new(SECRET).unwrap().verify(query.as_bytes(), &seen.headers).unwrap();
}
