use base64::{Engine, engine::general_purpose::STANDARD};
use fanfare_environment::Environment;
use fanfare_testkit::{ReceivedRequest, Receiver, TestResponse, response_with};
use serde_json::{Value, json};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::*;
use crate::{
    EgressProxy, Factory, KindSettings,
    fixture::{self, EventBuilder, always, delivery, network::FakeNetwork, proxy::Proxy},
    tests::Kind,
};

const ARN: &str = "arn:aws:kinesis:eu-central-1:123456789012:stream/orders";
const TIMEOUT: Duration = Duration::from_secs(15);
const ROLE: &str = "arn:aws:iam::210987654321:role/writer";

pub(crate) const KIND: Kind = Kind {
    name: "kinesis",
    open: |url, timeout_ms| {
        Arc::new(Kinesis { timeout: Duration::from_millis(timeout_ms.into()), ..sink(&config(url), &dev()) })
    },
    events: |seen| records(seen).into_iter().map(|(_, event)| event).collect(),
    accepted: |seen| put_records(seen, &|_| None),
    throttled: (400, r#"{"__type": "ProvisionedThroughputExceededException"}"#),
    credentials_expired: (400, r#"{"__type": "ExpiredTokenException"}"#),
};

fn config(endpoint: &str) -> KinesisSink {
    KinesisSink {
        arn: ARN.to_owned(),
        role_arn: String::new(),
        external_id: None,
        endpoint_override: endpoint.to_owned(),
    }
}

fn dev() -> EgressPolicy {
    EgressPolicy {
        allow_http: true,
        allow_loopback: true,
        allow_node_credentials: true,
        show_private_responses: true,
        ..EgressPolicy::default()
    }
}

fn sink(config: &KinesisSink, policy: &EgressPolicy) -> Kinesis {
    let endpoint = config.endpoint_override.clone();
    let access = StreamAccess::new(config, policy).unwrap().with_fixed_credentials(endpoint);
    Kinesis::new(access, fixture::budget(), TIMEOUT)
}

/// Starts a fake `PutRecords` service. `failing` maps an event ID to its error code, if any.
async fn service(failing: impl Fn(&str) -> Option<&'static str> + Send + Sync + 'static) -> Receiver {
    Receiver::start(move |seen| put_records(seen, &failing)).await
}

fn put_records(seen: &ReceivedRequest, failing: &impl Fn(&str) -> Option<&'static str>) -> TestResponse {
    assert_eq!(seen.headers["x-amz-target"], "Kinesis_20131202.PutRecords");
    let results: Vec<Value> = records(seen)
        .iter()
        .map(|(_, event)| match failing(event["id"].as_str().unwrap()) {
            Some(code) => json!({"ErrorCode": code, "ErrorMessage": "message of the service"}),
            None => json!({"SequenceNumber": "1", "ShardId": "shardId-000000000000"}),
        })
        .collect();
    let failed = results.iter().filter(|result| result.get("ErrorCode").is_some()).count();
    response_with(200, json!({"FailedRecordCount": failed, "Records": results}).to_string())
}

/// Returns the partition key and event of each record in a request.
fn records(seen: &ReceivedRequest) -> Vec<(String, Value)> {
    let request: Value = serde_json::from_slice(&seen.body).unwrap();
    assert_eq!(request["StreamARN"], ARN);
    let records = request["Records"].as_array().unwrap();
    records
        .iter()
        .map(|record| {
            let data = STANDARD.decode(record["Data"].as_str().unwrap()).unwrap();
            (record["PartitionKey"].as_str().unwrap().to_owned(), serde_json::from_slice(&data).unwrap())
        })
        .collect()
}

fn why(outcome: &Outcome) -> &Failure {
    outcome.failure().expect("the outcome is a failure")
}

fn class(outcome: &Outcome) -> (&'static str, &'static str) {
    match outcome {
        Outcome::Delivered { .. } => ("delivered", ""),
        Outcome::Withheld => ("withheld", ""),
        Outcome::Retry { why, .. } => ("retry", why.class),
        Outcome::Throttled { why, .. } => ("throttled", why.class),
        Outcome::Rejected { why } => ("rejected", why.class),
        Outcome::SinkDown { why, .. } => ("down", why.class),
    }
}

#[tokio::test]
async fn each_record_has_its_own_outcome_by_position() {
    let service = service(|id| match id {
        "evt-2" => Some("ProvisionedThroughputExceededException"),
        "evt-4" => Some("InternalFailure"),
        _ => None,
    })
    .await;
    let sink = sink(&config(&format!("http://{}", service.address())), &dev());
    let unencodable = EventBuilder::new("bad", "/orders", "t").text("Upper", "x").delivery();
    let huge = EventBuilder::new("huge", "/orders", "t").data_text(&"1".repeat(RECORD_BYTES_MAX)).delivery();
    let events = vec![delivery(1), unencodable, delivery(2), huge, delivery(3), delivery(4)];
    let outcomes = sink.attempt(events, &always).await;
    assert_eq!(
        outcomes.iter().map(class).collect::<Vec<_>>(),
        [
            ("delivered", ""),
            ("rejected", Failure::ENCODING),
            ("throttled", Failure::THROTTLED),
            ("rejected", Failure::TOO_LARGE),
            ("delivered", ""),
            ("retry", Failure::SERVICE),
        ]
    );
    assert!(sink.attempt(vec![], &always).await.is_empty());
    assert_eq!(service.requests().len(), 1, "nothing is retried by the sink");
}

#[tokio::test]
async fn record_is_the_event_under_its_own_key() {
    let service = service(|_| None).await;
    let sink = sink(&config(&format!("http://{}", service.address())), &dev());
    let keyed =
        EventBuilder::new("a", "/orders", "t").text("partitionkey", "customer 7").data_text("{}").delivery();
    let long_key = "é".repeat(257);
    let overlong = EventBuilder::new("b", "/orders", "t").text("subject", &long_key).delivery();
    let hash = format!("{:016x}", overlong.key.0);
    assert_eq!(sink.attempt(vec![keyed, overlong], &always).await, [Outcome::OK, Outcome::OK]);
    let records = records(&service.last_request());
    assert_eq!(records[0].0, "customer 7");
    assert_eq!((&records[0].1["id"], &records[0].1["data"]), (&json!("a"), &json!({})));
    assert_eq!((records[1].0.as_str(), &records[1].1["subject"]), (hash.as_str(), &json!(long_key)));
}

#[tokio::test]
async fn response_with_wrong_record_count_settles_nothing() {
    let body =
        json!({"FailedRecordCount": 0, "Records": [{"SequenceNumber": "1", "ShardId": "s"}]}).to_string();
    let service = Receiver::start(move |_| response_with(200, body.clone())).await;
    let sink = sink(&config(&format!("http://{}", service.address())), &dev());
    let outcomes = sink.attempt(vec![delivery(1), delivery(2)], &always).await;
    assert_eq!(outcomes.iter().map(class).collect::<Vec<_>>(), [("retry", Failure::PROTOCOL); 2]);
}

#[tokio::test]
async fn rejected_request_has_one_outcome_for_all_records() {
    for (status, code, events, expected) in [
        (400, "ProvisionedThroughputExceededException", 2, ("throttled", Failure::THROTTLED)),
        (400, "KMSThrottlingException", 1, ("throttled", Failure::THROTTLED)),
        (400, "ResourceNotFoundException", 1, ("down", Failure::STREAM_UNKNOWN)),
        (400, "KMSDisabledException", 1, ("down", Failure::SERVICE)),
        (400, "AccessDeniedException", 1, ("down", Failure::CREDENTIALS)),
        (400, "UnrecognizedClientException", 2, ("down", Failure::CREDENTIALS)),
        (400, "InvalidArgumentException", 1, ("rejected", Failure::SERVICE)),
        (400, "InvalidArgumentException", 2, ("retry", Failure::SERVICE)),
        (500, "InternalFailure", 1, ("down", Failure::SERVICE)),
        (503, "ServiceUnavailable", 2, ("down", Failure::SERVICE)),
    ] {
        let body = json!({"__type": code, "message": "message of the service"}).to_string();
        let service = Receiver::start(move |_| response_with(status, body.clone())).await;
        let sink = sink(&config(&format!("http://{}", service.address())), &dev());
        let outcomes = sink.attempt((0..events).map(delivery).collect(), &always).await;
        assert_eq!(outcomes.len() as u64, events);
        for outcome in &outcomes {
            assert_eq!(class(outcome), expected, "{code}");
            let why = why(outcome);
            assert_eq!(
                (why.status, why.message.as_str()),
                (status, format!("{code}: message of the service").as_str())
            );
        }
        assert_eq!(service.requests().len(), 1, "{code} was retried by the SDK");
    }
}

#[tokio::test]
async fn private_endpoint_errors_are_hidden_from_the_owner() {
    let error_body = json!({"__type": "Secret", "message": "of the network"}).to_string();
    let rejecting = Receiver::start(move |_| response_with(400, error_body.clone())).await;
    let partial = service(|_| Some("Secret")).await;
    let private = EgressPolicy { show_private_responses: false, ..dev() };
    for service in [rejecting, partial] {
        for host in ["127.0.0.1", "localhost"] {
            let endpoint = config(&format!("http://{host}:{}", service.address().port()));
            let outcomes = sink(&endpoint, &private).attempt(vec![delivery(1)], &always).await;
            assert_eq!(why(&outcomes[0]).message, "the endpoint returned an error");
            let outcomes = sink(&endpoint, &dev()).attempt(vec![delivery(1)], &always).await;
            assert!(why(&outcomes[0]).message.contains("Secret"));
        }
    }
}

#[tokio::test]
async fn sink_is_down_without_a_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let refused = format!("http://{}", listener.local_addr().unwrap());
    drop(listener);
    let outcomes = sink(&config(&refused), &dev()).attempt(vec![delivery(1)], &always).await;
    assert_eq!(class(&outcomes[0]), ("down", Failure::CONNECT));
    let outcomes =
        sink(&config("http://no-such-host.invalid:4567"), &dev()).attempt(vec![delivery(1)], &always).await;
    assert_eq!(class(&outcomes[0]), ("down", Failure::DNS));
}

#[tokio::test]
async fn endpoint_that_resolves_to_a_forbidden_address_is_not_dialled() {
    let service = service(|_| None).await;
    let endpoint = config(&format!("http://localhost:{}", service.address().port()));
    let public_only = EgressPolicy { allow_loopback: false, ..dev() };
    let outcomes = sink(&endpoint, &public_only).attempt(vec![delivery(1)], &always).await;
    assert_eq!(class(&outcomes[0]), ("down", Failure::ADDRESS_FORBIDDEN));
    assert_eq!(service.connections(), 0);
    assert_eq!(sink(&endpoint, &dev()).attempt(vec![delivery(1)], &always).await, [Outcome::OK]);
}

/// Forwards connections from `host` and `port` to `service`, and returns the bound port.
async fn forward(host: &str, port: u16, service: &Receiver) -> (u16, AbortOnDropHandle<()>) {
    let (listener, service) = (TcpListener::bind((host, port)).await.unwrap(), service.address());
    let port = listener.local_addr().unwrap().port();
    let forwarding = TaskTracker::new().spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut service = TcpStream::connect(service).await.unwrap();
            TaskTracker::new().spawn(async move { copy_bidirectional(&mut client, &mut service).await });
        }
    });
    (port, AbortOnDropHandle::new(forwarding))
}

/// Advances the clock without letting it run ahead of the real sockets afterwards.
async fn skip(seconds: u64) {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn failures_and_dns_changes_move_the_sink_to_another_address() {
    let (failing, healthy) = (Receiver::with_status(503).await, service(|_| None).await);
    let (port, _first) = forward("127.0.0.1", 0, &failing).await;
    let _others = (forward("127.0.0.2", port, &healthy).await, forward("127.0.0.3", port, &failing).await);
    let endpoint = config(&format!("http://stream.test:{port}"));
    let network = FakeNetwork::new();
    network.set_addresses("stream.test", &["127.0.0.1", "127.0.0.2"]);
    let sink = Kinesis { network: network.clone(), ..sink(&endpoint, &dev()) };
    let is_delivered = async || sink.attempt(vec![delivery(1)], &always).await == [Outcome::OK];
    assert!(!is_delivered().await);
    skip(2).await;
    assert!(is_delivered().await || is_delivered().await, "the sink stayed with the failing address");
    network.set_addresses("stream.test", &["127.0.0.3"]);
    skip(60).await;
    assert!(!is_delivered().await, "the sink stayed with an address that the name has left");
}

#[tokio::test]
async fn service_is_reached_through_the_operators_proxy() {
    let proxy = Proxy::with_status_line("HTTP/1.1 403 No").await;
    let policy = EgressPolicy { proxy: Some(EgressProxy::new(&proxy.url()).unwrap()), ..dev() };
    let chosen = config("https://example.com").check(&policy).unwrap_err();
    assert_eq!(chosen.field, "kinesis.endpoint_override");
    let config = KinesisSink { endpoint_override: String::new(), ..config("") };
    let access = StreamAccess::new(&config, &policy).unwrap();
    let access = access.with_fixed_credentials("https://kinesis.invalid".to_owned());
    let sink = Kinesis::new(access, fixture::budget(), TIMEOUT);
    let outcomes = sink.attempt(vec![delivery(1)], &always).await;
    assert_eq!(class(&outcomes[0]), ("down", Failure::CONNECT));
    assert_eq!(proxy.targets(), ["kinesis.invalid:443"]);
    assert!(proxy.heads()[0].to_lowercase().contains("proxy-authorization: basic bm9kztpwqhnz"));
}

#[tokio::test]
async fn role_is_assumed_with_its_external_id() {
    let service = Receiver::start(|seen| match seen.headers.get("x-amz-target") {
        Some(_) => put_records(seen, &|_| None),
        None => response_with(
            200,
            "<AssumeRoleResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><AssumeRoleResult>\
             <Credentials><AccessKeyId>ASSUMED</AccessKeyId><SecretAccessKey>s</SecretAccessKey>\
             <SessionToken>token</SessionToken><Expiration>2999-01-01T00:00:00Z</Expiration></Credentials>\
             </AssumeRoleResult></AssumeRoleResponse>",
        ),
    })
    .await;
    let role = KinesisSink {
        role_arn: ROLE.to_owned(),
        external_id: Some("tenant-7".to_owned()),
        ..config(&format!("http://{}", service.address()))
    };
    let sink = sink(&role, &dev());
    for _ in 0..2 {
        assert_eq!(sink.attempt(vec![delivery(1)], &always).await, [Outcome::OK]);
    }
    let seen = service.requests();
    let request_body = String::from_utf8_lossy(&seen[0].body).into_owned();
    for part in ["Action=AssumeRole&", "role%2Fwriter", "ExternalId=tenant-7", "RoleSessionName=fanfare"] {
        assert!(request_body.contains(part), "{request_body}");
    }
    assert_eq!(seen.len(), 3, "credentials are kept between attempts");
    for put in &seen[1..] {
        assert!(put.headers["authorization"].to_str().unwrap().contains("Credential=ASSUMED/"));
        assert_eq!(put.headers["x-amz-security-token"], "token");
    }
}

#[tokio::test]
async fn sink_is_down_if_its_role_cannot_be_assumed() {
    let service = Receiver::start(|_| {
        response_with(
            403,
            "<ErrorResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><Error><Type>Sender</Type>\
             <Code>AccessDenied</Code><Message>not authorized to perform: sts:AssumeRole</Message></Error>\
             </ErrorResponse>",
        )
    })
    .await;
    let role = KinesisSink { role_arn: ROLE.to_owned(), ..config(&format!("http://{}", service.address())) };
    let outcomes = sink(&role, &dev()).attempt(vec![delivery(1)], &always).await;
    assert_eq!(class(&outcomes[0]), ("down", Failure::CREDENTIALS));
    let Outcome::SinkDown { why, .. } = &outcomes[0] else { panic!("the class was checked") };
    assert!(why.message.contains("AccessDenied"), "{}", why.message);
}

#[test]
fn requests_are_split_at_the_limits_of_the_service() {
    let cut = |sizes: &[usize]| -> Vec<usize> {
        let entry = || {
            let entry = PutRecordsRequestEntryBuilder::default().data(Blob::new([])).partition_key("k");
            entry.build().unwrap()
        };
        let records = sizes.iter().enumerate();
        let records = records.map(|(index, &bytes)| Record { index, bytes, entry: entry() }).collect();
        requests(records).iter().map(Vec::len).collect()
    };
    assert!(cut(&[]).is_empty());
    assert_eq!(cut(&[1; 500]), [500]);
    assert_eq!(cut(&[1; 501]), [500, 1]);
    assert_eq!(cut(&[RECORD_BYTES_MAX; 5]), [5]);
    assert_eq!(
        cut(&[
            RECORD_BYTES_MAX,
            RECORD_BYTES_MAX,
            RECORD_BYTES_MAX,
            RECORD_BYTES_MAX,
            RECORD_BYTES_MAX - 1,
            2
        ]),
        [5, 1]
    );
}

#[tokio::test]
async fn node_credentials_are_used_only_if_the_operator_allows_it() {
    let service = service(|_| None).await;
    let endpoint = format!("http://{}", service.address());
    let closed = EgressPolicy { allow_node_credentials: false, ..dev() };
    let roleless = config(&endpoint);
    let error = roleless.check(&closed).unwrap_err();
    assert_eq!(error.field, "kinesis.role_arn");
    assert!(error.problem.contains("sinks.kinesis.allow_node_credentials"), "{}", error.problem);
    // A configuration that was stored while the operator allowed it is rejected when the sink is built.
    let stored = crate::settings::encode(KindSettings::Kinesis(roleless.clone()));
    let error = Factory::new(closed.clone(), Environment::system())
        .build(fixture::ACCOUNT, &stored, TIMEOUT)
        .map(drop)
        .unwrap_err();
    assert_eq!(error.field, "kinesis.role_arn");
    let with_role = KinesisSink { role_arn: ROLE.to_owned(), ..roleless };
    assert_eq!(with_role.check(&closed), Ok(()));
    assert!(Factory::new(dev(), Environment::system()).build(fixture::ACCOUNT, &stored, TIMEOUT).is_ok());
    assert_eq!(service.connections(), 0);
}

#[test]
fn invalid_configuration_names_its_field() {
    let good = KinesisSink { endpoint_override: String::new(), ..config("") };
    let policy = EgressPolicy { allow_node_credentials: true, ..EgressPolicy::default() };
    assert_eq!(good.check(&policy), Ok(()));
    let with_role = |role: &str, external_id: Option<&str>| KinesisSink {
        role_arn: role.to_owned(),
        external_id: external_id.map(str::to_owned),
        ..good.clone()
    };
    assert_eq!(with_role(ROLE, Some("a+b=c,d.e@f:g/h-i_j")).check(&policy), Ok(()));
    for (bad, field) in [
        (KinesisSink { arn: "orders".to_owned(), ..good.clone() }, "kinesis.arn"),
        (with_role("writer", None), "kinesis.role_arn"),
        (with_role("arn:aws-cn:iam::210987654321:role/writer", None), "kinesis.role_arn"),
        (with_role(ROLE, Some("a")), "kinesis.external_id"),
        (with_role(ROLE, Some("a b")), "kinesis.external_id"),
        (KinesisSink { external_id: Some("id".to_owned()), ..good.clone() }, "kinesis.external_id"),
        (config("http://example.com:4567"), "kinesis.endpoint_override"),
        (config("https://169.254.169.254"), "kinesis.endpoint_override"),
        (config("https://user:secret@example.com"), "kinesis.endpoint_override"),
        (config("https://example.com/path"), "kinesis.endpoint_override"),
    ] {
        assert_eq!(bad.check(&policy).unwrap_err().field, field, "{bad:?}");
    }
}
