//! Tests the delivery, error and audit logs.

use fanfare_catalog::Role;
use fanfare_proto::v1::activity_service_client::ActivityServiceClient;
use fanfare_sinks::{Failure, Outcome};

use super::*;

const HOOK: &str = "https://user:hidden@example.com/hidden?token=hidden";
const ERROR_TYPE: &str = "com.twilio.error-logs.error.logged";

/// The clock does not advance, so all deliveries fall within the same second.
pub(super) async fn node() -> Node {
    Node::of(
        crate::tests::Node::start(NodeOptions {
            keeps_activity: true,
            partitions_here: 3,
            ..NodeOptions::default()
        })
        .await,
    )
}

pub(super) fn logs(node: &Node, caller: &Caller) -> ActivityServiceClient<Authenticated> {
    ActivityServiceClient::with_interceptor(node.channel.clone(), Bearer(caller.key.clone()))
}

async fn until<T>(mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let mut interval = tokio::time::interval(Duration::from_millis(20));
    let found = async {
        loop {
            interval.tick().await;
            if let Some(found) = check().await {
                return found;
            }
        }
    };
    timeout(DEADLINE, found).await.expect("the condition holds in time")
}

/// Returns the attempts from all pages.
async fn attempts(node: &Node, caller: &Caller, mut request: v1::ListAttemptsRequest) -> Vec<v1::Attempt> {
    let mut all = Vec::new();
    loop {
        let page = rpc(logs(node, caller).list_attempts(request.clone())).await.unwrap();
        all.extend(page.attempts);
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            return all;
        }
    }
}

pub(super) async fn status(node: &Node, caller: &Caller, subscription: &str, id: &str) -> v1::EventStatus {
    let request = v1::GetEventStatusRequest {
        subscription_id: subscription.to_owned(),
        event_source: event(id).source,
        event_id: id.to_owned(),
    };
    rpc(logs(node, caller).get_event_status(request)).await.unwrap().status()
}

fn unauthorized() -> Outcome {
    let why = Failure {
        response_body: Some("who?".into()),
        ..Failure::new(Failure::HTTP_STATUS, "no").with_status(401)
    };
    Outcome::SinkDown { after: None, why }
}

/// Creates a sink that dead-letters an event on its first 401 response.
async fn strict_sink(caller: &Caller) -> v1::Sink {
    let delivery =
        Some(v1::DeliverySettings { profile: v1::DeliveryProfile::Twilio.into(), ..Default::default() });
    let sink = caller.sink(v1::Sink { delivery, ..webhook(HOOK) }).await.unwrap();
    assert_eq!(sink.delivery.unwrap().timeout.unwrap().seconds, 5);
    sink
}

#[tokio::test]
async fn failures_are_kept_deliveries_are_sampled_and_each_event_has_a_status() {
    let node = node().await;
    let (caller, stranger) = (node.caller("acme").await, node.caller("stranger").await);
    let id = caller.subscription(choice(&strict_sink(&caller).await, "order.*")).await.unwrap().id;
    let reaches = async |event: &str, wanted| {
        until(async || (status(&node, &caller, &id, event).await == wanted).then_some(())).await
    };
    for number in 0..12 {
        node.publish(&caller, "order.paid", &number.to_string()).await;
        reaches(&number.to_string(), v1::EventStatus::Delivered).await;
    }
    node.network.sink(HOOK).fail_next(1, unauthorized());
    node.publish(&caller, "order.paid", "bad").await;
    reaches("bad", v1::EventStatus::DeadLettered).await;
    node.network.sink(HOOK).hang();
    for (event_type, event, expected) in
        [("order.paid", "held", v1::EventStatus::Pending), ("other", "other", v1::EventStatus::NotMatched)]
    {
        node.publish(&caller, event_type, event).await;
        assert_eq!(status(&node, &caller, &id, event).await, expected);
    }

    let any = || v1::ListAttemptsRequest { page_size: 3, ..Default::default() };
    let all = until(async || Some(attempts(&node, &caller, any()).await).filter(|all| all.len() > 10)).await;
    assert_eq!(
        Vec::from_iter(all.iter().map(|one| one.event_id.as_str())).join(" "),
        "bad 9 8 7 6 5 4 3 2 1 0"
    );
    assert_eq!((all[0].http_status, all[0].response_body.as_str(), all[0].omitted), (401, "who?", 2));
    assert_eq!(all[1].http_status, 200);
    for (request, expected) in [
        (v1::ListAttemptsRequest { event_id: "9".to_owned(), ..any() }, &all[1..2]),
        (v1::ListAttemptsRequest { outcomes: vec![v1::AttemptOutcome::Rejected.into()], ..any() }, &all[..1]),
        (v1::ListAttemptsRequest { subscription_id: id.clone(), ..any() }, &all),
        (v1::ListAttemptsRequest { sink_id: format!("DG{:032}", 0), ..any() }, &[]),
        (
            v1::ListAttemptsRequest {
                times: Some(v1::TimeRange { start_time: None, end_time: all[10].time }),
                ..any()
            },
            &[],
        ),
    ] {
        assert_eq!(attempts(&node, &caller, request).await, expected);
    }
    assert_eq!(attempts(&node, &stranger, any()).await, []);
    let page_token = rpc(logs(&node, &caller).list_attempts(any())).await.unwrap().next_page_token;
    let foreign =
        rpc(logs(&node, &caller).list_errors(v1::ListErrorsRequest { page_token, ..Default::default() }))
            .await;
    assert_eq!(field(&foreign.unwrap_err()), "page_token");
}

#[tokio::test]
async fn errors_become_events_except_for_error_event_deliveries() {
    let node = node().await;
    let caller = node.caller("acme").await;
    caller.event_type(ERROR_TYPE).await;
    caller.subscription(choice(&strict_sink(&caller).await, "*")).await.unwrap();
    node.network.sink(HOOK).fail_next(100, unauthorized());
    node.publish(&caller, "paid", "1").await;
    let mut codes = until(async || {
        let page = rpc(logs(&node, &caller).list_errors(v1::ListErrorsRequest::default())).await.unwrap();
        (page.errors.len() >= 4).then(|| Vec::from_iter(page.errors.iter().map(|error| error.code)))
    })
    .await;
    codes.sort_unstable();
    assert_eq!(
        codes,
        [91300, 91300, 91305, 91305],
        "the event and its error events are rejected and dead-lettered"
    );
    // Once this change is listed, the writer has completed another round.
    caller.event_type("later").await;
    rpc(logs(&node, &caller).list_audit_records(v1::ListAuditRecordsRequest::default())).await.unwrap();
    assert_eq!(node.events.positions().borrow().high_watermark.0, 3);
}

#[tokio::test]
async fn each_change_is_audited_once_with_its_key_and_without_secrets() {
    let node = node().await;
    let (mut caller, stranger) = (node.caller("acme").await, node.caller("stranger").await);
    let create = v1::CreateSinkRequest { sink: Some(webhook(HOOK)), request_id: "once".to_owned() };
    rpc(caller.sinks.create_sink(create.clone())).await.unwrap();
    let id = rpc(caller.sinks.create_sink(create)).await.unwrap().sink.unwrap().id;
    rpc(caller
        .sinks
        .rotate_sink_secret(v1::RotateSinkSecretRequest { id: id.clone(), ..Default::default() }))
    .await
    .unwrap();
    let delete = v1::DeleteSinkRequest { id: id.clone(), ..Default::default() };
    rpc(caller.sinks.delete_sink(delete.clone())).await.unwrap();
    rpc(caller.sinks.delete_sink(delete)).await.unwrap_err();

    let audit = async |caller| {
        rpc(logs(&node, caller).list_audit_records(v1::ListAuditRecordsRequest::default()))
            .await
            .unwrap()
            .records
    };
    let records = audit(&caller).await;
    let [deleted, rotated, created] = &records[..] else { panic!("{records:?}") };
    assert!(created.before.is_empty() && deleted.after.is_empty() && created.after == rotated.before);
    assert!(
        rotated.after.contains(r#""signing_secret":"*** (changed)""#)
            && rotated.after.contains("example.com"),
        "{rotated:?}"
    );
    assert!(records.iter().all(|one| one.name == id && one.key_id == caller.tenant.key().to_string()));
    assert!(
        ["hidden", "whsec_"].iter().all(|secret| !format!("{records:?}").contains(secret)),
        "{records:?}"
    );
    assert_eq!(audit(&stranger).await, []);
}

#[tokio::test]
async fn failure_records_are_isolated_between_tenants() {
    let node = node().await;
    let owner = node.caller("acme").await;
    let subscription_id = owner.subscription(choice(&strict_sink(&owner).await, "*")).await.unwrap().id;
    node.catalog.create_schema(owner.tenant, "Paid", "", "{}").await.unwrap();
    node.network.sink(HOOK).fail_next(1, unauthorized());
    node.publish(&owner, "paid", "bad").await;
    let dead_letters = async |caller: &Caller| {
        rpc(caller.dead_letters.clone().list_dead_letters(v1::ListDeadLettersRequest::default()))
            .await
            .unwrap()
            .dead_letters
    };
    let lengths = async |caller: &Caller| {
        [
            dead_letters(caller).await.len(),
            attempts(&node, caller, v1::ListAttemptsRequest::default()).await.len(),
            rpc(logs(&node, caller).list_errors(v1::ListErrorsRequest::default()))
                .await
                .unwrap()
                .errors
                .len(),
            rpc(caller.schemas.clone().list_schemas(v1::ListSchemasRequest::default()))
                .await
                .unwrap()
                .schemas
                .len(),
            rpc(caller.sinks.clone().list_sinks(v1::ListSinksRequest::default())).await.unwrap().sinks.len(),
            rpc(caller.subscriptions.clone().list_subscriptions(v1::ListSubscriptionsRequest::default()))
                .await
                .unwrap()
                .subscriptions
                .len(),
            rpc(caller
                .subscriptions
                .clone()
                .list_subscription_stats(v1::ListSubscriptionStatsRequest::default()))
            .await
            .unwrap()
            .stats
            .len(),
        ]
    };
    until(async || (!lengths(&owner).await.contains(&0)).then_some(())).await;
    let get = v1::GetDeadLetterRequest { id: dead_letters(&owner).await.remove(0).id };
    let purge = v1::PurgeDeadLettersRequest { subscription_id, ..Default::default() };
    let child = node.catalog.create_subaccount(owner.tenant.account(), "child").await.unwrap().id;
    let stranger = node.caller("stranger").await.tenant.account();
    for (account, role) in [
        (stranger, Role::Operator),
        (stranger, Role::Admin),
        (stranger, Role::Reader),
        (child, Role::Admin),
        (child, Role::Reader),
    ] {
        let mut other = node.caller_of(account, role).await;
        assert_eq!(lengths(&other).await, [0; 7], "{role:?}");
        assert_eq!(
            rpc(other.dead_letters.get_dead_letter(get.clone())).await.unwrap_err().code(),
            Code::NotFound
        );
        if role != Role::Reader {
            let id =
                rpc(other.dead_letters.purge_dead_letters(purge.clone())).await.unwrap().redrive.unwrap().id;
            until(async || {
                let purge = rpc(other.dead_letters.get_redrive(v1::GetRedriveRequest { id: id.clone() }))
                    .await
                    .unwrap()
                    .redrive?;
                (purge.state() == v1::RedriveState::Done).then_some(())
            })
            .await;
        }
        assert_eq!(dead_letters(&owner).await.len(), 1);
    }
    let mut own = owner.dead_letters.clone();
    assert_eq!(rpc(own.list_redrives(v1::ListRedrivesRequest::default())).await.unwrap().redrives, []);
    rpc(own.get_dead_letter(get)).await.unwrap();
    rpc(own.purge_dead_letters(purge)).await.unwrap();
    until(async || dead_letters(&owner).await.is_empty().then_some(())).await;
}
