//! Slow name servers, DNS changes, and host names with several addresses.

use tokio::time::sleep_until;

use super::*;
use crate::{
    EgressProxy,
    fixture::network::{FakeNetwork, Server},
};

const HOST: &str = "hook.test";
const A: &str = "127.0.0.1";
const B: &str = "127.0.0.2";
const HEALTHY: Server = Server::Status(200);

fn sink_on(network: &Arc<FakeNetwork>, scheme: &str, policy: EgressPolicy, timeout_ms: u32) -> Webhook {
    let connector = Connector::over(network.clone(), Arc::new(policy.clone()), fixture::budget());
    let options = Options { timeout_ms, ..Options::default() };
    build(&config(&format!("{scheme}://{HOST}/")), &policy, connector, options)
}

fn proxied() -> EgressPolicy {
    EgressPolicy { proxy: Some(EgressProxy::new("http://proxy.test:3128").unwrap()), ..dev() }
}

async fn idle(seconds: u64) {
    sleep_until(Instant::now() + Duration::from_secs(seconds)).await;
}

/// Makes attempts with `pause` seconds between them, and returns the number that failed before the first success.
async fn failures_before_success(sink: &Webhook, pause: u64) -> usize {
    for failures in 0..10 {
        if attempt_one(sink).await == Outcome::OK {
            return failures;
        }
        idle(pause).await;
    }
    panic!("the sink never reached the healthy address")
}

#[tokio::test(start_paused = true)]
async fn slow_lookup_is_reported_as_dns_and_serves_the_next_attempt() {
    let network = FakeNetwork::new();
    network.serve(HOST, &[(A, HEALTHY)]);
    *network.lookup_delay.lock() = Duration::from_millis(5_010);
    assert_eq!(attempt_one(&sink_on(&network, "http", dev(), 30_000)).await, Outcome::OK);

    let sink = sink_on(&network, "http", dev(), 1_000);
    let message = "dns: the DNS lookup of the destination's host name timed out";
    assert_eq!(why(&attempt_one(&sink).await).to_string(), message);
    for _ in 0..3 {
        idle(30).await;
        assert_eq!(attempt_one(&sink).await, Outcome::OK);
    }
    network.set_addresses(HOST, &["10.0.0.1"]);
    idle(30).await;
    assert_eq!(
        why(&attempt_one(&sink).await).class,
        Failure::ADDRESS_FORBIDDEN,
        "late results are checked too"
    );
}

#[tokio::test(start_paused = true)]
async fn dns_change_takes_effect_under_constant_traffic() {
    let network = FakeNetwork::new();
    network.serve(HOST, &[(A, HEALTHY)]);
    let sink = sink_on(&network, "http", dev(), 5_000);
    for _ in 0..65 {
        assert_eq!(attempt_one(&sink).await, Outcome::OK);
        network.serve(HOST, &[(B, HEALTHY)]);
        idle(1).await;
    }
    assert_eq!(network.dialled(), [A, B]);
}

#[tokio::test(start_paused = true)]
async fn failing_connection_is_replaced_after_a_dns_change() {
    let network = FakeNetwork::new();
    network.serve(HOST, &[(A, Server::Status(503))]);
    let sink = sink_on(&network, "http", dev(), 5_000);
    assert_ne!(attempt_one(&sink).await, Outcome::OK);
    network.serve(HOST, &[(B, HEALTHY)]);
    assert_eq!(failures_before_success(&sink, 1).await, 3);
}

#[tokio::test(start_paused = true)]
async fn failures_rotate_through_the_addresses() {
    for (first, failures) in [
        (Server::Status(503), 1),
        (Server::Status(404), 1),
        (Server::Closing, 1),
        (Server::Silent, 1),
        (Server::BlackHole, 0),
    ] {
        let network = FakeNetwork::new();
        network.serve(HOST, &[(A, first), (B, HEALTHY)]);
        let sink = sink_on(&network, "http", dev(), 5_000);
        assert_eq!(failures_before_success(&sink, 10).await, failures);
        idle(10).await;
        assert_eq!(attempt_one(&sink).await, Outcome::OK, "the sink stays with the healthy address");
    }
}

#[tokio::test(start_paused = true)]
async fn addresses_beyond_the_limit_of_one_attempt_are_reached() {
    let addresses = Vec::from_iter((1..=9).map(|host| format!("127.0.1.{host}")));
    let mut servers = Vec::from_iter(addresses.iter().map(|address| (address.as_str(), Server::BlackHole)));
    servers[8].1 = HEALTHY;
    let network = FakeNetwork::new();
    network.serve(HOST, &servers);
    assert_eq!(failures_before_success(&sink_on(&network, "http", dev(), 5_000), 1).await, 1);
}

#[tokio::test(start_paused = true)]
async fn failed_tls_handshake_continues_with_the_next_address() {
    let network = FakeNetwork::new();
    network.serve(HOST, &[(A, Server::Closing), (B, Server::BlackHole)]);
    let outcome = attempt_one(&sink_on(&network, "https", dev(), 5_000)).await;
    assert_eq!(why(&outcome).to_string(), "tls: TLS handshake: the receiver closed the connection");
    assert_eq!(network.dialled(), [A, B]);

    let network = FakeNetwork::new();
    network.serve(HOST, &[(A, Server::Silent), (B, Server::Silent)]);
    let sink = sink_on(&network, "https", dev(), 5_000);
    for _ in 0..3 {
        assert_eq!(why(&attempt_one(&sink).await).to_string(), "tls: TLS handshake: timed out");
    }
    assert_eq!(network.dialled(), [A, B, A]);
}

#[tokio::test(start_paused = true)]
async fn failures_rotate_through_the_addresses_of_the_proxy() {
    for (first, failures) in [(Server::Silent, 1), (Server::Closing, 0), (Server::BlackHole, 0)] {
        let network = FakeNetwork::new();
        network.set_addresses(HOST, &["127.0.1.1", "127.0.1.2"]);
        network.serve("proxy.test", &[(A, first), (B, Server::Proxy)]);
        assert_eq!(failures_before_success(&sink_on(&network, "http", proxied(), 30_000), 1).await, failures);
    }
}

#[tokio::test(start_paused = true)]
async fn proxy_failure_names_its_step() {
    for (servers, message) in [
        (&[][..], "cannot resolve the host name of the operator's proxy"),
        (&[(A, Server::BlackHole)], "cannot connect to the operator's proxy: timed out"),
        (&[(A, Server::Silent)], "the operator's proxy did not open a tunnel to the destination in time"),
    ] {
        let network = FakeNetwork::new();
        network.set_addresses(HOST, &[B]);
        network.serve("proxy.test", servers);
        let outcome = attempt_one(&sink_on(&network, "http", proxied(), 30_000)).await;
        assert_eq!((why(&outcome).class, why(&outcome).message.as_str()), (Failure::PROXY, message));
    }
}
