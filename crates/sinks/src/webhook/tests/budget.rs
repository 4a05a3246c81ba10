//! Per-account connection limits. A request over the limit waits, and a timeout does not count against its events.

use fanfare_model::AccountId;

use super::*;
use crate::egress::{ConnectionLimits, ConnectionPermit, EgressBudget};

const NEIGHBOUR: AccountId = AccountId::from_bytes([2; 16]);

fn one_connection_each() -> EgressBudget {
    let limits = ConnectionLimits { connections_max: 4, account_connections_max: 1 };
    EgressBudget::new(limits, Environment::system())
}

fn sink_of(account: AccountId, budget: &EgressBudget, url: &str) -> Arc<Webhook> {
    let policy = Arc::new(dev());
    let connector = Connector::without_roots(policy.clone(), budget.of(account));
    Arc::new(webhook(&config(url), &policy, connector))
}

/// Starts an attempt that holds a connection to a server that never responds. Returns the server's end of the
/// connection and the attempt.
async fn hanging(budget: &EgressBudget) -> (tokio::net::TcpStream, AbortOnDropHandle<Outcome>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let sink = sink_of(fixture::ACCOUNT, budget, &format!("http://{}/", listener.local_addr().unwrap()));
    let attempt = TaskTracker::new().spawn(async move { attempt_one(&sink).await });
    let (stream, _) = listener.accept().await.unwrap();
    (stream, AbortOnDropHandle::new(attempt))
}

#[tokio::test]
async fn request_over_the_budget_waits_and_delays_no_other_account() {
    let budget = one_connection_each();
    let (stream, attempt) = hanging(&budget).await;
    let receiver = Receiver::with_status(200).await;
    let sink = sink_of(fixture::ACCOUNT, &budget, &receiver.url());
    let waiting = TaskTracker::new().spawn(async move { attempt_one(&sink).await });
    while !budget.of(fixture::ACCOUNT).is_awaited() {
        tokio::task::yield_now().await;
    }
    let neighbour = sink_of(NEIGHBOUR, &budget, &receiver.url());
    assert_eq!(attempt_one(&neighbour).await, Outcome::OK);
    assert!(!waiting.is_finished());
    drop(stream);
    assert_eq!(why(&attempt.await.unwrap()).class, Failure::CONNECTION_LOST);
    assert_eq!(waiting.await.unwrap(), Outcome::OK);
}

#[tokio::test]
async fn connection_wait_times_out_without_blaming_an_event() {
    let budget = one_connection_each().with_wait_max(Duration::from_millis(1));
    let _hanging = hanging(&budget).await;
    let receiver = Receiver::with_status(200).await;
    let outcome = attempt_one(&sink_of(fixture::ACCOUNT, &budget, &receiver.url())).await;
    assert!(matches!(outcome, Outcome::SinkDown { .. }), "{outcome:?}");
    assert_eq!(why(&outcome).class, Failure::CONNECTION_BUDGET);
    assert_eq!(receiver.connections(), 0);
}

#[tokio::test]
async fn idle_connection_is_evicted_for_another_account() {
    let limits = ConnectionLimits { connections_max: 1, account_connections_max: 1 };
    let (budget, receiver) =
        (EgressBudget::new(limits, Environment::system()), Receiver::with_status(200).await);
    let mut idle = sink_of(fixture::ACCOUNT, &budget, &receiver.url());
    Arc::get_mut(&mut idle).unwrap().client.set_idle_max(Duration::from_secs(3600));
    assert_eq!(attempt_one(&idle).await, Outcome::OK);
    assert_eq!(attempt_one(&sink_of(NEIGHBOUR, &budget, &receiver.url())).await, Outcome::OK);
}

/// Returns a budget of 64 connections in which `others` other accounts each hold one permit.
async fn budget_beside(others: u8) -> (EgressBudget, Vec<ConnectionPermit>) {
    let limits = ConnectionLimits { connections_max: 64, account_connections_max: 8 };
    let (budget, mut permits) = (EgressBudget::new(limits, Environment::system()), Vec::new());
    for other in 100..100 + others {
        permits.push(budget.of(AccountId::from_bytes([other; 16])).connection().await.unwrap());
    }
    (budget, permits)
}

#[tokio::test]
async fn a_burst_shares_one_connection_only_while_connections_are_scarce() {
    for (others, connections) in [(0, 3), (40, 1)] {
        let ((budget, _permits), receiver) = (budget_beside(others).await, Receiver::with_status(200).await);
        let mut sink = sink_of(fixture::ACCOUNT, &budget, &receiver.url());
        Arc::get_mut(&mut sink).unwrap().client.set_reuse_wait_max(Duration::from_secs(60));
        let outcomes = tokio::join!(attempt_one(&sink), attempt_one(&sink), attempt_one(&sink));
        assert_eq!(outcomes, (Outcome::OK, Outcome::OK, Outcome::OK));
        assert_eq!(receiver.connections(), connections);
    }
}

#[tokio::test]
async fn a_request_dials_in_spite_of_scarcity_when_the_busy_connection_hangs() {
    let (budget, _permits) = budget_beside(40).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let sink = sink_of(fixture::ACCOUNT, &budget, &format!("http://{}/", listener.local_addr().unwrap()));
    let accept_two = async { (listener.accept().await.unwrap(), listener.accept().await.unwrap()) };
    tokio::select! {
        outcome = attempt_one(&sink) => panic!("{outcome:?}"),
        outcome = attempt_one(&sink) => panic!("{outcome:?}"),
        _ = accept_two => {}
    }
}
