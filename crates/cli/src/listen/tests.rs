use std::os::unix::fs::PermissionsExt;

use std::{convert::Infallible, sync::Arc};

use fanfare_proto::cloudevents::v1::CloudEvent;
use http::Response;
use http_body_util::Empty;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpListener, sync::mpsc};
use tokio_util::task::TaskTracker;

use super::*;
use fanfare_client::EventBuilder;

#[test]
fn secret_is_reused_and_readable_only_by_its_owner() {
    let home = tempfile::tempdir().unwrap();
    let directory = home.path().join("fanfare");
    let first = stable_secret(Some(&directory)).unwrap();
    let second = stable_secret(Some(&directory)).unwrap();
    assert_eq!(first.expose(), second.expose());
    let mode = fs::metadata(directory.join(SECRET_FILE)).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn corrupt_secret_file_is_reported_and_not_overwritten() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join(SECRET_FILE);
    fs::write(&path, "whsec_short").unwrap();
    let failure = stable_secret(Some(home.path())).err().unwrap();
    assert!(failure.summary().contains(SECRET_FILE), "{}", failure.summary());
    assert_eq!(fs::read_to_string(&path).unwrap(), "whsec_short");
}

#[test]
fn forward_target_accepts_a_url_host_or_port() {
    for (text, url) in [
        ("http://localhost:3000/hook", "http://localhost:3000/hook"),
        ("https://x.test/", "https://x.test/"),
        ("3000", "http://localhost:3000/"),
        (":3000/hook", "http://localhost:3000/hook"),
        ("localhost:3000", "http://localhost:3000/"),
        ("127.0.0.1:3000/hook?a=1", "http://127.0.0.1:3000/hook?a=1"),
    ] {
        assert_eq!(forward_target(text).unwrap().as_str(), url);
    }
    for bad in ["", "http://", "ftp://x/", "/hook", "70000"] {
        assert!(forward_target(bad).is_err(), "{bad} should be rejected");
    }
}

/// Starts a server that responds with `status`. Returns its URL and a channel with each request's headers and body.
async fn receiver(status: u16) -> (Url, mpsc::Receiver<(http::HeaderMap, Bytes)>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/hook?a=1", listener.local_addr().unwrap()).parse().unwrap();
    let (seen, requests) = mpsc::channel(16);
    let seen = Arc::new(seen);
    TaskTracker::new().spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let service = service_fn(|request: Request<hyper::body::Incoming>| {
            let seen = seen.clone();
            async move {
                assert_eq!(request.uri(), "/hook?a=1");
                let (parts, body) = request.into_parts();
                let body = body.collect().await.unwrap().to_bytes();
                seen.send((parts.headers, body)).await.unwrap();
                let response = Response::builder().status(status).body(Empty::<Bytes>::new()).unwrap();
                Ok::<_, Infallible>(response)
            }
        });
        http1::Builder::new().serve_connection(TokioIo::new(stream), service).await
    });
    (url, requests)
}

fn event() -> CloudEvent {
    EventBuilder::new("a.b").id("e1").source("/s").json("{\"total\": 1.50}").unwrap().build()
}

#[tokio::test]
async fn forwarding_signs_the_event_and_returns_the_status() {
    let (target, mut requests) = receiver(503).await;
    let secret = Secret::random();
    let forwarder = Forwarder::new(target, secret.clone()).unwrap();
    let body = to_json(&event()).into_bytes();
    assert_eq!(forwarder.forward("e1", body.clone()).await, Ok(503));
    let (headers, received) = requests.recv().await.unwrap();
    assert_eq!(received, body);
    assert!(received.ends_with(b"\"data\":{\"total\": 1.50}}"));
    assert_eq!(headers["content-type"], "application/json");
    assert_eq!(headers["webhook-id"], "e1");
    let seconds: i64 = headers["webhook-timestamp"].to_str().unwrap().parse().unwrap();
    assert_eq!(headers["webhook-signature"], secret.sign("e1", seconds, &body).as_str());
}

#[tokio::test]
async fn forwarding_reports_a_refused_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = format!("http://{}/", listener.local_addr().unwrap()).parse().unwrap();
    drop(listener);
    let result = Forwarder::new(target, Secret::random()).unwrap().forward("e1", Vec::new()).await;
    assert!(result.as_ref().is_err_and(|text| text.contains("refused")), "{result:?}");
}
