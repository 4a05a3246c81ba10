use fanfare_proto::v1::{selector::Version, start_position::Start, *};
use fanfare_sinks::{Failure, Outcome};

use super::*;

pub(super) const HOOK: &str = "https://example.com/hook";

pub(super) fn wanted(sink: &str, types: &[&str]) -> Subscription {
    let selectors = types.iter().map(|name| Selector { r#type: (*name).to_owned(), version: None });
    Subscription { sink_id: sink.to_owned(), selectors: selectors.collect(), ..Subscription::default() }
}

pub(super) async fn create(
    caller: &Caller,
    subscription: Subscription,
    start: Option<Start>,
) -> Result<Subscription, Status> {
    let start = start.map(|start| StartPosition { start: Some(start) });
    let request = CreateSubscriptionRequest {
        subscription: Some(Subscription { start, ..subscription }),
        ..Default::default()
    };
    let created = rpc(caller.subscriptions.clone().create_subscription(request)).await;
    created.map(|created| created.subscription.unwrap())
}

pub(super) async fn stats(caller: &Caller, id: &str) -> SubscriptionStats {
    let request = GetSubscriptionStatsRequest { id: id.to_owned() };
    let stats =
        rpc(caller.subscriptions.clone().get_subscription_stats(request)).await.unwrap().stats.unwrap();
    let settled = stats.delivered + stats.dead_lettered + stats.expired + stats.cancelled;
    assert_eq!(stats.matched, settled + stats.pending, "every event is accounted for");
    stats
}

/// Waits until the statistics satisfy `expected`, and returns them.
pub(super) async fn until(caller: &Caller, id: &str, expected: impl Fn(&SubscriptionStats) -> bool) {
    let wait = async {
        while !expected(&stats(caller, id).await) {
            tokio::task::yield_now().await;
        }
    };
    let waited = timeout(DEADLINE, wait).await;
    if waited.is_err() {
        panic!("{:?}", stats(caller, id).await);
    }
}

#[tokio::test]
async fn a_subscription_delivers_pauses_resumes_and_ends() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    caller.event_type("paid").await;
    let sink = caller.sink(webhook(HOOK)).await.unwrap();
    let mut client = caller.subscriptions.clone();
    node.publish(&caller, "paid", "before").await;
    let created = create(&caller, wanted(&sink.id, &["paid"]), None).await.unwrap();
    let id = created.id.clone();
    node.publish(&caller, "paid", "a").await;
    until(&caller, &id, |stats| (stats.matched, stats.delivered) == (1, 1)).await;
    assert_eq!(stats(&caller, &id).await.state(), DeliveryState::Active);
    assert!(!created.reconciling);

    let paused =
        rpc(client.pause_subscription(PauseSubscriptionRequest { id: id.clone(), ..Default::default() }))
            .await
            .unwrap();
    assert!(paused.subscription.unwrap().paused);
    node.publish(&caller, "paid", "b").await;
    until(&caller, &id, |stats| stats.pending == 1 && stats.state() == DeliveryState::Paused).await;
    let resumed =
        rpc(client.resume_subscription(ResumeSubscriptionRequest { id: id.clone(), ..Default::default() }))
            .await
            .unwrap();
    assert!(!resumed.subscription.unwrap().paused);
    until(&caller, &id, |stats| (stats.matched, stats.delivered) == (2, 2)).await;

    let used = rpc(caller
        .sinks
        .clone()
        .delete_sink(DeleteSinkRequest { id: sink.id.clone(), ..Default::default() }))
    .await
    .unwrap_err();
    assert_eq!(summary(&used), (Code::FailedPrecondition, "SINK_IN_USE".to_owned()));
    let request = DeleteEventTypeRequest { name: "paid".to_owned(), ..Default::default() };
    let used = rpc(caller.event_types.clone().delete_event_type(request)).await.unwrap_err();
    assert_eq!(summary(&used).1, "EVENT_TYPE_IN_USE");

    rpc(client.delete_subscription(DeleteSubscriptionRequest { id: id.clone(), ..Default::default() }))
        .await
        .unwrap();
    let gone = rpc(client.get_subscription(GetSubscriptionRequest { id: id.clone() })).await.unwrap_err();
    assert_eq!(summary(&gone), (Code::NotFound, "SUBSCRIPTION_UNKNOWN".to_owned()));
    rpc(caller.sinks.clone().delete_sink(DeleteSinkRequest { id: sink.id, ..Default::default() }))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_subscription_starts_at_the_requested_position() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    caller.event_type("paid").await;
    for id in ["a", "b"] {
        node.publish(&caller, "paid", id).await;
    }
    let past = prost_types::Timestamp { seconds: 1, nanos: 0 };
    let table = [
        (None, 0),
        (Some(Start::Earliest(())), 2),
        (Some(Start::Latest(())), 0),
        (Some(Start::Time(past)), 2),
        (Some(at(0, 0)), 2),
    ];
    for (nth, (start, expected)) in table.into_iter().enumerate() {
        let destination = format!("{HOOK}/{nth}");
        let sink = caller.sink(webhook(&destination)).await.unwrap();
        let created = create(&caller, wanted(&sink.id, &["paid"]), start).await.unwrap();
        node.publish(&caller, "paid", &format!("after-{nth}")).await;
        let expected = expected + 1 + if expected > 0 { u64::try_from(nth).unwrap() } else { 0 };
        until(&caller, &created.id, |stats| (stats.matched, stats.delivered) == (expected, expected)).await;
    }
}

#[tokio::test]
async fn seek_redelivers_events() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    caller.event_type("paid").await;
    let sink = caller.sink(webhook(HOOK)).await.unwrap();
    let id = create(&caller, wanted(&sink.id, &["paid"]), None).await.unwrap().id;
    for event in ["a", "b"] {
        node.publish(&caller, "paid", event).await;
    }
    until(&caller, &id, |stats| stats.delivered == 2).await;
    let seek = async |start| {
        let start = Some(StartPosition { start: Some(start) });
        let request = SeekSubscriptionRequest { id: id.clone(), start, ..Default::default() };
        rpc(caller.subscriptions.clone().seek_subscription(request)).await
    };
    let sought = seek(Start::Earliest(())).await.unwrap().subscription.unwrap();
    assert_eq!((sought.id.as_str(), sought.sink_id.as_str()), (id.as_str(), sink.id.as_str()));
    until(&caller, &id, |stats| (stats.matched, stats.delivered) == (4, 4)).await;
    let offsets =
        |events: &[fanfare_sinks::Delivery]| events.iter().map(|event| event.offset.0).collect::<Vec<_>>();
    assert_eq!(offsets(&node.network.sink(HOOK).delivered()), [0, 1, 0, 1]);
    let ahead = seek(at(0, 99)).await.unwrap_err();
    assert_eq!(summary(&ahead), (Code::OutOfRange, "OFFSET_AHEAD".to_owned()));
    let request = SeekSubscriptionRequest { id: id.clone(), ..Default::default() };
    let nowhere = rpc(caller.subscriptions.clone().seek_subscription(request)).await.unwrap_err();
    assert_eq!(summary(&nowhere).1, "REQUEST_INVALID");
}

#[tokio::test]
async fn invalid_subscriptions_name_their_field() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    caller.event_type("paid").await;
    let sink = caller.sink(webhook(HOOK)).await.unwrap().id;
    let nothing = format!("DG{}", "0".repeat(32));
    let pinned = Selector { r#type: "paid".to_owned(), version: Some(Version::SchemaVersion(7)) };
    let table = [
        (wanted("", &["paid"]), "subscription.sink_id"),
        (wanted("DG1", &["paid"]), "subscription.sink_id"),
        (wanted(&nothing, &["paid"]), "subscription.sink_id"),
        (wanted(&sink, &[]), "subscription.selectors"),
        (wanted(&sink, &["none"]), "subscription.selectors[0].type"),
        (wanted(&sink, &["paid", "paid"]), "subscription.selectors[1].type"),
        (
            Subscription { selectors: vec![pinned], ..wanted(&sink, &[]) },
            "subscription.selectors[0].schema_version",
        ),
    ];
    for (bad, place) in table {
        let status = create(&caller, bad, None).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument, "{place}: {status}");
        assert_eq!(field(&status), place);
    }
    let nanos = prost_types::Timestamp { seconds: 0, nanos: -1 };
    let status = create(&caller, wanted(&sink, &["paid"]), Some(Start::Time(nanos))).await.unwrap_err();
    assert_eq!(field(&status), "start.time");
}

#[tokio::test]
async fn subscription_cannot_start_at_missing_offset() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    caller.event_type("paid").await;
    let sink = caller.sink(webhook(HOOK)).await.unwrap().id;
    for (start, reason) in [(at(0, 1), "OFFSET_AHEAD"), (at(1, 0), "REQUEST_INVALID")] {
        let status = create(&caller, wanted(&sink, &["paid"]), Some(start)).await.unwrap_err();
        assert_eq!(summary(&status).1, reason, "{status}");
    }
    create(&caller, wanted(&sink, &["paid"]), Some(at(0, 0)))
        .await
        .expect("the next offset is a valid start");
}

fn at(partition: u32, offset: u64) -> Start {
    Start::Positions(Positions { positions: vec![Position { partition, offset }] })
}

#[tokio::test]
async fn an_update_replaces_types_and_sink() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    for name in ["paid", "sent"] {
        caller.event_type(name).await;
    }
    let (first, second) = (format!("{HOOK}/1"), format!("{HOOK}/2"));
    let (from, to) =
        (caller.sink(webhook(&first)).await.unwrap().id, caller.sink(webhook(&second)).await.unwrap().id);
    let created = create(&caller, wanted(&from, &["paid"]), None).await.unwrap();
    let change = Subscription { id: created.id.clone(), etag: created.etag, ..wanted(&to, &["sent"]) };
    let update = |change: Subscription| UpdateSubscriptionRequest {
        id: change.id.clone(),
        subscription: Some(change),
        update_mask: None,
        drain_old_sink: false,
    };
    let mut client = caller.subscriptions.clone();
    let updated =
        rpc(client.update_subscription(update(change.clone()))).await.unwrap().subscription.unwrap();
    assert_eq!((updated.sink_id.as_str(), updated.selectors[0].r#type.as_str()), (to.as_str(), "sent"));
    let stale = rpc(client.update_subscription(update(change))).await.unwrap_err();
    assert_eq!(summary(&stale).1, "ETAG_MISMATCH");
    node.publish(&caller, "paid", "a").await;
    node.publish(&caller, "sent", "b").await;
    until(&caller, &created.id, |stats| (stats.matched, stats.delivered) == (1, 1)).await;
    assert_eq!(node.network.sink(&first).delivered().len(), 0);
    assert_eq!(node.network.sink(&second).delivered().len(), 1);
}

#[tokio::test]
async fn committed_change_is_returned_without_partition_confirmation() {
    let options = CatalogOptions { partitions: 1, ..CatalogOptions::default() };
    let node = Node::on(damaged(&[PartitionId::events(0)]).await, options).await;
    let caller = node.caller("acme").await;
    caller.event_type("paid").await;
    let sink = caller.sink(webhook(HOOK)).await.unwrap();
    let created = create(&caller, wanted(&sink.id, &["paid"]), None).await.unwrap();
    assert!(created.reconciling && !created.id.is_empty());

    let mut client = caller.subscriptions.clone();
    let id = created.id.clone();
    let got = rpc(client.get_subscription(GetSubscriptionRequest { id: id.clone() })).await.unwrap();
    assert_eq!(got.subscription.unwrap(), created);
    let list = rpc(client.list_subscriptions(ListSubscriptionsRequest::default())).await.unwrap();
    assert_eq!(list.subscriptions, [created], "the subscription is created once");
    let paused =
        rpc(client.pause_subscription(PauseSubscriptionRequest { id: id.clone(), ..Default::default() }))
            .await
            .unwrap();
    let paused = paused.subscription.unwrap();
    assert!(paused.paused && paused.reconciling);
    let deleted = rpc(client.delete_subscription(DeleteSubscriptionRequest { id, ..Default::default() }))
        .await
        .unwrap();
    assert!(deleted.reconciling);
}

#[tokio::test]
async fn subscription_is_pinned_only_on_request() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let document = || r#"{"type": "object"}"#.to_owned();
    let schema = Some(Schema { id: "Order".to_owned(), document: document(), ..Schema::default() });
    let mut schemas = caller.schemas.clone();
    rpc(schemas.create_schema(CreateSchemaRequest { schema, ..Default::default() })).await.unwrap();
    let add = |title: &str| CreateSchemaVersionRequest {
        schema_id: "Order".to_owned(),
        document: format!(r#"{{"type": "object", "title": "{title}"}}"#),
        ..Default::default()
    };
    rpc(schemas.create_schema_version(add("second"))).await.unwrap();
    let paid = EventType { name: "paid".to_owned(), schema_id: "Order".to_owned(), ..EventType::default() };
    let request = CreateEventTypeRequest { event_type: Some(paid), ..Default::default() };
    rpc(caller.event_types.clone().create_event_type(request)).await.unwrap();
    caller.event_type("free").await;

    let sink = caller.sink(webhook(HOOK)).await.unwrap();
    let mut requested = wanted(&sink.id, &["paid", "free"]);
    requested.selectors[0].version = Some(Version::SchemaVersion(2));
    let created = create(&caller, requested, None).await.unwrap();
    let versions = |subscription: &Subscription| {
        subscription.selectors.iter().map(|selector| selector.version).collect::<Vec<_>>()
    };
    let pinned = [Some(Version::SchemaVersion(2)), Some(Version::AsPublished(()))];
    assert_eq!(versions(&created), pinned);
    rpc(schemas.create_schema_version(add("third"))).await.unwrap();
    let mut client = caller.subscriptions.clone();
    let change = Subscription { id: created.id, description: "d".to_owned(), ..Subscription::default() };
    let request = UpdateSubscriptionRequest {
        id: change.id.clone(),
        subscription: Some(change),
        update_mask: None,
        drain_old_sink: false,
    };
    let described = rpc(client.update_subscription(request)).await.unwrap().subscription.unwrap();
    assert_eq!(versions(&described), pinned, "a later version changes nothing");

    let as_published = Selector { r#type: "paid".to_owned(), version: Some(Version::AsPublished(())) };
    assert_eq!(create(&caller, wanted(&sink.id, &["paid"]), None).await.unwrap().selectors, [as_published]);
}

#[tokio::test]
async fn stats_fail_if_a_partition_is_unavailable() {
    let node = Node::with(CatalogOptions { partitions: 2, ..CatalogOptions::default() }).await;
    let here = node.caller("here").await;
    let elsewhere = node.caller("elsewhere").await;
    let mut results = Vec::new();
    for caller in [&here, &elsewhere] {
        caller.event_type("paid").await;
        let sink = caller.sink(webhook(HOOK)).await.unwrap().id.parse().unwrap();
        let types =
            vec![fanfare_model::SubscribedType { event_type: "paid".to_owned(), schema_version: None }];
        let new = fanfare_catalog::NewSubscription {
            name: None,
            description: String::new(),
            sink,
            types,
            includes_subaccounts: false,
            drains_old_sink: false,
        };
        let created = node.catalog.create_subscription(caller.tenant, new, fanfare_model::StartAt::Next);
        let id = created.await.unwrap().id.to_string();
        let request = GetSubscriptionStatsRequest { id };
        results.push(rpc(caller.subscriptions.clone().get_subscription_stats(request)).await);
    }
    assert!(results[0].is_ok(), "{results:?}");
    let rejected = results[1].as_ref().unwrap_err();
    assert_eq!(summary(rejected), (Code::Unavailable, "NO_LEADER".to_owned()));
    assert!(rejected.message().contains("events/1"), "{rejected}");
}

#[tokio::test]
async fn dead_letters_are_listed_with_their_event() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    caller.event_type("paid").await;
    let sink = caller.sink(webhook(HOOK)).await.unwrap();
    let created = create(&caller, wanted(&sink.id, &["paid"]), None).await.unwrap();
    let other = create(&caller, wanted(&sink.id, &["paid"]), None).await.unwrap();
    let why = Failure { class: "http_status", status: 422, message: "no".to_owned(), response_body: None };
    node.network.sink(HOOK).fail_next(1_000, Outcome::Rejected { why });
    node.publish(&caller, "paid", "bad").await;
    until(&caller, &created.id, |stats| stats.dead_lettered == 1).await;
    until(&caller, &other.id, |stats| stats.dead_lettered == 1).await;

    let mut client = caller.dead_letters.clone();
    let list = |subscription_id: &str, page_size, page_token| ListDeadLettersRequest {
        subscription_id: subscription_id.to_owned(),
        page_size,
        page_token,
        ..Default::default()
    };
    let own = rpc(client.list_dead_letters(list(&created.id, 10, String::new()))).await.unwrap().dead_letters;
    assert_eq!(own.len(), 1);
    assert_eq!((own[0].subscription_id.as_str(), own[0].reason.as_str()), (created.id.as_str(), "rejected"));
    let stored = own[0].event.clone().unwrap();
    assert_eq!(stored.position, Some(Position { partition: 0, offset: 0 }));
    assert_eq!(stored.event.unwrap().id, "bad");
    let request = GetDeadLetterRequest { id: own[0].id.clone() };
    let got = rpc(client.get_dead_letter(request)).await.unwrap().dead_letter;
    let full =
        ListDeadLettersRequest { view: DeadLetterView::Full.into(), ..list(&created.id, 1, String::new()) };
    let full = rpc(client.list_dead_letters(full)).await.unwrap().dead_letters;
    assert_eq!(got.as_ref(), full.first());
    let data = |dead_letter: &DeadLetter| dead_letter.event.clone().unwrap().event.unwrap().data;
    assert!(
        data(&own[0]).is_none() && data(&full[0]).is_some(),
        "lists omit event data unless it is requested"
    );
    let newest =
        ListDeadLettersRequest { order: DeadLetterOrder::NewestFirst.into(), ..list("", 10, String::new()) };
    let newest = rpc(client.list_dead_letters(newest)).await.unwrap().dead_letters;
    let mut oldest = rpc(client.list_dead_letters(list("", 10, String::new()))).await.unwrap().dead_letters;
    oldest.reverse();
    assert_eq!((newest.len(), &newest), (2, &oldest));
    let reasons = vec!["attempts_exhausted".to_owned()];
    let filter = Some(DeadLetterFilter { reasons, ..Default::default() });
    let none = ListDeadLettersRequest { filter, ..list("", 10, String::new()) };
    assert_eq!(rpc(client.list_dead_letters(none)).await.unwrap().dead_letters, []);
    let unknown = ListDeadLettersRequest { order: 9, ..list("", 10, String::new()) };
    assert_eq!(field(&rpc(client.list_dead_letters(unknown)).await.unwrap_err()), "order");

    let first = rpc(client.list_dead_letters(list("", 1, String::new()))).await.unwrap();
    let second = rpc(client.list_dead_letters(list("", 1, first.next_page_token.clone()))).await.unwrap();
    assert_eq!((first.dead_letters.len(), second.dead_letters.len()), (1, 1));
    assert_ne!(first.dead_letters[0].id, second.dead_letters[0].id);
    let elsewhere =
        rpc(client.list_dead_letters(list(&created.id, 1, first.next_page_token))).await.unwrap_err();
    assert_eq!(summary(&elsewhere).1, "PAGE_TOKEN_INVALID", "a token is valid only for the same arguments");
    for (id, code) in [("", Code::InvalidArgument), ("0123", Code::NotFound)] {
        let status =
            rpc(client.get_dead_letter(GetDeadLetterRequest { id: id.to_owned() })).await.unwrap_err();
        assert_eq!(status.code(), code, "{id}");
    }
}

#[tokio::test]
async fn requests_that_need_a_damaged_partition_name_it() {
    let (events, dead_letters) = (PartitionId::events(0), PartitionId::dead_letters(0));
    let options = CatalogOptions { partitions: 1, ..CatalogOptions::default() };
    let node = Node::on(damaged(&[events, dead_letters]).await, options).await;
    let caller = node.caller("acme").await;
    caller.event_type("paid").await;
    let sink = caller.sink(webhook(HOOK)).await.unwrap();
    let mut client = caller.subscriptions.clone();

    let created = create(&caller, wanted(&sink.id, &["paid"]), None).await.unwrap();
    assert!(created.reconciling, "the subscription exists but is not yet in effect");
    let id = created.id.clone();
    let stats = client.get_subscription_stats(GetSubscriptionStatsRequest { id });
    let stats = rpc(stats).await.unwrap_err();
    let request = ListDeadLettersRequest::default();
    let listed = rpc(caller.dead_letters.clone().list_dead_letters(request)).await.unwrap_err();
    for (rejected, partition) in [(stats, events), (listed, dead_letters)] {
        assert_eq!(summary(&rejected), (Code::DataLoss, "PARTITION_DAMAGED".to_owned()), "{rejected}");
        let place = rejected.get_details_error_info().unwrap().metadata;
        assert_eq!(place["partition"], partition.to_string());
        assert_eq!((place["first_offset"].as_str(), place["end_offset"].as_str()), ("0", "1"));
        assert!(!rejected.message().contains("/data"), "the error reveals a file path: {rejected}");
    }
}

#[tokio::test]
async fn request_id_makes_changes_idempotent() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    caller.event_type("paid").await;
    let sink = caller.sink(webhook(HOOK)).await.unwrap();
    let mut client = caller.subscriptions.clone();
    let request = |description: &str| CreateSubscriptionRequest {
        subscription: Some(Subscription {
            description: description.to_owned(),
            ..wanted(&sink.id, &["paid"])
        }),
        request_id: "deploy-1".to_owned(),
    };
    let first = rpc(client.create_subscription(request("a"))).await.unwrap().subscription.unwrap();
    let repeat = rpc(client.create_subscription(request("a"))).await.unwrap().subscription.unwrap();
    assert_eq!(first, repeat);
    let other = rpc(client.create_subscription(request("b"))).await.unwrap_err();
    assert_eq!(summary(&other), (Code::AlreadyExists, "REQUEST_ID_REUSED".to_owned()));
    assert_eq!(field(&other), "request_id");
    let listed = rpc(client.list_subscriptions(ListSubscriptionsRequest::default())).await.unwrap();
    assert_eq!(listed.subscriptions, std::slice::from_ref(&first));

    let pause = |etag: &str, request_id: &str| PauseSubscriptionRequest {
        id: first.id.clone(),
        etag: etag.to_owned(),
        request_id: request_id.to_owned(),
    };
    let paused = rpc(client.pause_subscription(pause(&first.etag, "p"))).await.unwrap().subscription.unwrap();
    let resume = ResumeSubscriptionRequest { id: first.id.clone(), ..Default::default() };
    rpc(client.resume_subscription(resume)).await.unwrap();
    let repeat = rpc(client.pause_subscription(pause(&first.etag, "p"))).await.unwrap().subscription.unwrap();
    assert!(paused.paused && !repeat.paused, "a late retry does not pause again");
    let stale = rpc(client.pause_subscription(pause(&first.etag, ""))).await.unwrap_err();
    assert_eq!(summary(&stale).1, "ETAG_MISMATCH");
    let delete = |etag: &str| DeleteSubscriptionRequest { id: first.id.clone(), etag: etag.to_owned() };
    assert_eq!(
        summary(&rpc(client.delete_subscription(delete(&first.etag))).await.unwrap_err()).1,
        "ETAG_MISMATCH"
    );
    rpc(client.delete_subscription(delete(&repeat.etag))).await.unwrap();
}

/// Creates a paused subscription with two pending events, and returns its ID.
async fn with_backlog(node: &Node, caller: &Caller) -> String {
    caller.event_type("paid").await;
    let sink = caller.sink(webhook(HOOK)).await.unwrap();
    let id = create(caller, wanted(&sink.id, &["paid"]), None).await.unwrap().id;
    let pause = PauseSubscriptionRequest { id: id.clone(), ..Default::default() };
    rpc(caller.subscriptions.clone().pause_subscription(pause)).await.unwrap();
    for event in ["a", "b"] {
        node.publish(caller, "paid", event).await;
    }
    until(caller, &id, |stats| stats.pending == 2).await;
    id
}

#[tokio::test]
async fn seek_past_pending_events_requires_confirmation() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let id = with_backlog(&node, &caller).await;
    let seek = async |start, discard_pending| {
        let start = Some(StartPosition { start: Some(start) });
        let request =
            SeekSubscriptionRequest { id: id.clone(), start, discard_pending, ..Default::default() };
        rpc(caller.subscriptions.clone().seek_subscription(request)).await
    };
    for start in [Start::Latest(()), at(0, 1)] {
        let rejected = seek(start, false).await.unwrap_err();
        assert_eq!(summary(&rejected), (Code::FailedPrecondition, "EVENTS_PENDING".to_owned()));
        assert!(rejected.message().contains("up to 2"), "{rejected}");
    }
    seek(Start::Latest(()), true).await.unwrap();
    until(&caller, &id, |stats| stats.pending == 0).await;
}

#[tokio::test]
async fn seek_before_all_pending_events_needs_no_confirmation() {
    let node = Node::new().await;
    let caller = node.caller("acme").await;
    let id = with_backlog(&node, &caller).await;
    let start = Some(StartPosition { start: Some(at(0, 0)) });
    let request = SeekSubscriptionRequest { id, start, ..Default::default() };
    rpc(caller.subscriptions.clone().seek_subscription(request)).await.unwrap();
}

#[tokio::test]
async fn deleting_account_with_pending_events_requires_confirmation() {
    let node = Node::new().await;
    let own = node.caller("operations").await.tenant.account();
    let operator = new_key(&node.catalog, own, fanfare_catalog::Role::Operator).await;
    let mut accounts = account_service_client::AccountServiceClient::with_interceptor(
        node.channel.clone(),
        Bearer(operator),
    );
    let caller = node.caller("acme").await;
    with_backlog(&node, &caller).await;
    let id = caller.tenant.account().to_string();
    let request =
        |discard_pending, dry_run| DeleteAccountRequest { id: id.clone(), discard_pending, dry_run };

    let contents = rpc(accounts.delete_account(request(true, true))).await.unwrap().contents;
    assert_eq!(contents, Some(AccountContents { sinks: 1, subscriptions: 1, pending_events: 2 }));
    let rejected = rpc(accounts.delete_account(request(false, false))).await.unwrap_err();
    assert_eq!(summary(&rejected), (Code::FailedPrecondition, "EVENTS_PENDING".to_owned()));
    rpc(accounts.delete_account(request(true, false))).await.unwrap();
    assert!(node.catalog.view().account(caller.tenant.account()).is_none());
}
