//! Connections through the operator's proxy.

use super::*;
use crate::{egress::EgressProxy, fixture::proxy::Proxy};

fn through(proxy: EgressProxy, policy: EgressPolicy) -> EgressPolicy {
    EgressPolicy { proxy: Some(proxy), ..policy }
}

#[tokio::test]
async fn sink_connects_through_the_proxy_to_an_address_that_was_checked() {
    let receiver = Receiver::with_status(200).await;
    let proxy = Proxy::with_status_line("HTTP/1.1 200 Connection established").await;
    let policy = through(EgressProxy::new(&proxy.url()).unwrap(), dev());
    let named = config(&format!("http://localhost:{}/", receiver.address().port()));
    let sink = sink_under(&named, policy.clone());
    for _ in 0..2 {
        assert_eq!(attempt_one(&sink).await, Outcome::OK);
    }
    assert_eq!((receiver.requests().len(), receiver.connections()), (2, 1));
    let head = proxy.heads()[0].clone();
    assert!(head.contains("\r\nproxy-authorization: Basic bm9kZTpwQHNz\r\n"), "{head}");
    let target = proxy.targets()[0].parse::<SocketAddr>().expect("an address, not the name");
    assert!(target.ip().is_loopback() && target.port() == receiver.address().port());

    let private = EgressPolicy { allow_loopback: false, ..policy };
    let outcome = attempt_one(&sink_under(&named, private)).await;
    assert_eq!(why(&outcome).class, Failure::ADDRESS_FORBIDDEN);
    assert_eq!(proxy.targets().len(), 1, "the proxy was not contacted");
}

#[tokio::test]
async fn proxy_that_resolves_names_gets_them_and_no_forbidden_address() {
    let receiver = Receiver::start(|_| response_with(500, "secret of the network")).await;
    let proxy = Proxy::with_status_line("HTTP/1.1 200 OK").await;
    let resolving = EgressProxy::new(&proxy.url()).unwrap().resolving_names();
    let policy = EgressPolicy { allow_http: true, proxy: Some(resolving), ..EgressPolicy::default() };
    let port = receiver.address().port();
    let named = config(&format!("http://no-such-host.invalid:{port}/"));
    let outcome = attempt_one(&sink_under(&named, policy.clone())).await;
    assert_eq!(why(&outcome).message, "500 Internal Server Error", "the peer's address is unknown");
    assert_eq!(proxy.targets(), [format!("no-such-host.invalid:{port}")]);

    let literal = webhook(
        &config(&receiver.url()),
        &dev(),
        Connector::without_roots(Arc::new(policy), fixture::budget()),
    );
    assert_eq!(why(&attempt_one(&literal).await).class, Failure::ADDRESS_FORBIDDEN);
    assert_eq!(proxy.targets().len(), 1);
}

#[tokio::test]
async fn proxy_rejection_is_an_outage_without_a_receiver_status() {
    let receiver = Receiver::with_status(200).await;
    for (status, problem) in [
        ("HTTP/1.1 403 No", "the operator's proxy denied access to the destination (403 Forbidden)"),
        (
            "HTTP/1.1 407 No",
            "the operator's proxy rejected the node's credentials (407 Proxy Authentication Required)",
        ),
        ("HTTP/1.0 502 No", "the operator's proxy could not reach the destination (502 Bad Gateway)"),
        ("SSH-2.0", "the operator's proxy returned an invalid HTTP response"),
    ] {
        let proxy = Proxy::with_status_line(status).await;
        let policy = through(EgressProxy::new(&proxy.url()).unwrap(), dev());
        let outcome = attempt_one(&sink_under(&config(&receiver.url()), policy)).await;
        assert!(matches!(outcome, Outcome::SinkDown { .. }), "{outcome:?}");
        assert_eq!((why(&outcome).class, why(&outcome).status), (Failure::PROXY, 0));
        assert_eq!(why(&outcome).message, problem);
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gone = EgressProxy::new(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
    drop(listener);
    let outcome = attempt_one(&sink_under(&config(&receiver.url()), through(gone, dev()))).await;
    assert_eq!(why(&outcome).message, "cannot connect to the operator's proxy: connection refused");
    assert_eq!(receiver.connections(), 0);
}

#[tokio::test]
async fn credentials_from_a_file_are_sent_literally() {
    use base64::{Engine, engine::general_purpose::STANDARD};
    let proxy = Proxy::with_status_line("HTTP/1.1 403 No").await;
    let credentials = "n%41 de@:p%40ss:/%";
    let egress =
        EgressProxy::new(&proxy.url()).unwrap().with_credentials(&Secret::new(credentials.to_owned()));
    attempt_one(&sink_under(&config("http://127.0.0.1:8080/"), through(egress, dev()))).await;
    let head = proxy.heads().remove(0);
    assert!(head.contains(&format!("Basic {}\r\n", STANDARD.encode(credentials))), "{head}");
}
