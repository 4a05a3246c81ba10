use std::time::Duration;

use fanfare_client::{Client, EventBuilder, Options};
use tokio::{io::AsyncWriteExt, net::TcpListener, sync::oneshot};
use tokio_util::task::TaskTracker;

use super::*;

#[test]
fn every_status_code_has_an_exit_code() {
    let expected = [
        (Code::Cancelled, Exit::Failed),
        (Code::Unknown, Exit::Failed),
        (Code::InvalidArgument, Exit::Usage),
        (Code::DeadlineExceeded, Exit::Unavailable),
        (Code::NotFound, Exit::NotFound),
        (Code::AlreadyExists, Exit::Conflict),
        (Code::PermissionDenied, Exit::Auth),
        (Code::ResourceExhausted, Exit::Unavailable),
        (Code::FailedPrecondition, Exit::Conflict),
        (Code::Aborted, Exit::Conflict),
        (Code::OutOfRange, Exit::Conflict),
        (Code::Unimplemented, Exit::Failed),
        (Code::Internal, Exit::Failed),
        (Code::Unavailable, Exit::Unavailable),
        (Code::DataLoss, Exit::Failed),
        (Code::Unauthenticated, Exit::Auth),
    ];
    for (code, exit) in expected {
        let failure = Failure::from_status("get sink DG1", &Status::new(code, "example message"));
        assert_eq!(failure.exit(), exit, "{code:?}");
        assert_eq!(failure.message, "get sink DG1: example message", "{code:?}");
    }
}

#[test]
fn exit_codes_are_the_documented_numbers() {
    let exits = [Exit::Failed, Exit::Usage, Exit::NotFound, Exit::Conflict, Exit::Unavailable, Exit::Auth];
    assert_eq!(exits.map(|exit| exit as u8), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn details_include_the_field_reason_and_retry_delay() {
    let mut details = ErrorDetails::new();
    details.add_bad_request_violation("/total", "\"x\" is not a number");
    details.set_error_info(
        "SCHEMA_VIOLATION",
        "fanfare.dev",
        [("schema".to_owned(), "Acme.Order".to_owned())],
    );
    details.set_retry_info(Some(Duration::from_millis(1500)));
    let status = Status::with_error_details(Code::InvalidArgument, "data is invalid", details);
    let failure = Failure::from_status("publish a.b", &status);
    assert_eq!(
        failure.summary(),
        "publish a.b: data is invalid (SCHEMA_VIOLATION); /total: \"x\" is not a number; \
         schema = Acme.Order; retry after 1500 ms"
    );
    assert!(failure.next.contains("schema get"), "{}", failure.next);
    let json: serde_json::Value = serde_json::from_str(&failure.as_json(None)).unwrap();
    assert_eq!(json["error"]["reason"], "SCHEMA_VIOLATION");
    assert_eq!(json["error"]["exit"], 2);
}

#[test]
fn details_already_in_the_message_are_omitted() {
    let mut details = ErrorDetails::new();
    details.add_bad_request_violation("", "\"total\" is required");
    details.add_bad_request_violation("", "\"id\" is required");
    let status = Status::with_error_details(Code::InvalidArgument, "no: \"total\" is required", details);
    let summary = Failure::from_status("publish a.b", &status).summary();
    assert_eq!(summary, "publish a.b: no: \"total\" is required; \"id\" is required");
}

#[test]
fn broken_pipe_exits_successfully() {
    let failure = Failure::from_output(io::Error::from(io::ErrorKind::BrokenPipe));
    assert_eq!(format!("{:?}", failure.report(Format::Table)), format!("{:?}", ExitCode::SUCCESS));
    assert!(!Failure::from_output(io::Error::from(io::ErrorKind::StorageFull)).silent);
}

#[tokio::test]
async fn unreachable_node_is_unavailable_and_its_address_is_reported() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = format!("http://{}", listener.local_addr().unwrap());
    drop(listener);
    let options = Options { addr: addr.clone(), ca_pem: None, key: None, timeout: Duration::from_secs(5) };
    let failure = Failure::from_connect(Client::connect(options).await.unwrap_err());
    assert_eq!(failure.exit(), Exit::Unavailable);
    let summary = failure.summary();
    assert!(summary.contains(&addr) && summary.contains("refused"), "{summary}");
}

#[tokio::test]
async fn connection_lost_during_a_call_is_unavailable() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = format!("http://{}", listener.local_addr().unwrap());
    let (connected, lose) = oneshot::channel::<()>();
    TaskTracker::new().spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        // An empty SETTINGS frame, which is the HTTP/2 server preface.
        stream.write_all(b"\0\0\0\x04\0\0\0\0\0").await.unwrap();
        lose.await.unwrap();
    });
    let options = Options { addr, ca_pem: None, key: None, timeout: Duration::from_secs(30) };
    let client = Client::connect(options).await.unwrap();
    connected.send(()).unwrap();
    let status = client.publish(EventBuilder::new("t").build()).await.unwrap_err();
    let failure = Failure::from_status("publish t", &status);
    assert_eq!(failure.exit(), Exit::Unavailable, "{failure:?} from {status:?}");
    assert!(failure.summary().contains("the connection was lost"), "{failure:?}");
}

#[test]
fn tls_errors_have_a_hint() {
    let addr = || "https://h:1".to_owned();
    let tls = |source| ConnectError::Tls { addr: addr(), source };
    let cases = [
        (ConnectError::Encrypted { addr: addr() }, Exit::Usage, "https://"),
        (ConnectError::UnexpectedResponse { addr: addr() }, Exit::Unavailable, "https://"),
        (ConnectError::InvalidCaFile, Exit::Usage, "--ca"),
        (tls(TlsError::Plaintext), Exit::Usage, "http://"),
        (tls(TlsError::UnknownIssuer), Exit::Failed, "--ca"),
        (tls(TlsError::Expired(jiff::Timestamp::UNIX_EPOCH)), Exit::Failed, "new certificate"),
        (tls(TlsError::Timeout), Exit::Unavailable, "gRPC port"),
    ];
    for (error, exit, next) in cases {
        let failure = Failure::from_connect(error);
        assert_eq!(failure.exit(), exit, "{failure:?}");
        assert!(failure.next.contains(next), "{failure:?}");
    }
}
