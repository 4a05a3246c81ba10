use fanfare_environment::Clock;

use super::*;

const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_subscription_holds_its_matches_and_continues_where_it_stopped() {
    let world = World::new().await;
    let orders = world.subscribe("orders", &["order"]).await;
    world.publish("order", &KEYS, 0..20).await;
    world.settled(&orders, 20).await;
    world.catalog.set_paused(world.tenant(), orders.id, true).await.unwrap();
    world.delivery.reconciled(orders.account, orders.id).await.unwrap();
    let started = world.sink("orders").attempts().started;
    world.publish("order", &KEYS, 20..120).await;
    let stats = world.stats_when(&orders, |stats| stats.matched == 120).await;
    assert_eq!((stats.pending, stats.state), (100, State::Paused));
    assert_eq!(world.sink("orders").attempts().started, started);
    world.catalog.set_paused(world.tenant(), orders.id, false).await.unwrap();
    assert_eq!(world.settled(&orders, 120).await.delivered, 120);
    let delivered = world.sink("orders").delivered();
    check_order(&delivered);
    assert_eq!(sorted(&delivered), (0..120).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delete_aborts_running_attempts_and_counts_pending_events_as_cancelled() {
    let world = World::new().await;
    let orders = world.subscribe("orders", &["order"]).await;
    let sink = world.sink("orders");
    world.publish("order", &KEYS, 0..10).await;
    world.stats_when(&orders, |stats| stats.delivered == 10).await;
    sink.hang();
    world.publish("order", &KEYS, 10..110).await;
    timeout(DEADLINE, sink.attempts_when(|attempts| attempts.running == 5)).await.unwrap();
    world.stats_when(&orders, |stats| stats.matched == 110).await;
    world.catalog.delete_subscription(world.tenant(), orders.id).await.unwrap();
    world.delivery.reconciled(orders.account, orders.id).await.unwrap();
    let aborted = timeout(DEADLINE, sink.attempts_when(|attempts| attempts.running == 0)).await.unwrap();
    sink.up();
    world.publish("order", &KEYS, 110..120).await;
    let stats = world.settled(&orders, 110).await;
    assert_eq!((stats.delivered, stats.cancelled), (10, 100));
    assert_eq!(stats.reasons, BTreeMap::from([("deleted", 100)]));
    assert_eq!(sink.attempts().started, aborted.started, "nothing starts after the deletion is confirmed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_matched_before_a_repoint_go_to_the_new_sink() {
    let world = World::new().await;
    let orders = world.subscribe("old", &["order", "refund"]).await;
    let new = world.create_sink("new").await;
    world.sink("old").down();
    world.publish("order", &KEYS, 0..60).await;
    world.publish("refund", &KEYS, 60..120).await;
    world.stats_when(&orders, |stats| stats.matched == 120 && stats.state == State::SinkDown).await;
    let change = subscription(&new, &["order"]);
    world.catalog.update_subscription(world.tenant(), orders.id, change, None).await.unwrap();
    world.delivery.reconciled(orders.account, orders.id).await.unwrap();
    world.publish("refund", &KEYS, 120..140).await;
    world.publish("order", &KEYS, 140..150).await;
    let stats = world.settled(&orders, 130).await;
    assert_eq!(stats.delivered, 130);
    let expected: Vec<_> = (0..120).chain(140..150).collect();
    assert_eq!(sorted(&world.sink("new").delivered()), expected, "refunds matched before are delivered too");
    assert!(world.sink("old").delivered().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sink_change_applies_immediately() {
    let world = World::new().await;
    world.create_type("order", None).await;
    let sink = world.create_sink("wrong").await;
    let orders = world.subscribe_to(&sink, &["order"], StartAt::Next).await;
    world.sink("wrong").down();
    world.publish("order", &KEYS, 0..50).await;
    world.stats_when(&orders, |stats| stats.state == State::SinkDown).await;
    let change = SinkChange { sink: new_sink(webhook("right")), expected_revision: None };
    world.catalog.update_sink(world.tenant(), sink.id, change).await.unwrap();
    assert_eq!(world.settled(&orders, 50).await.delivered, 50);
    assert_eq!(sorted(&world.sink("right").delivered()), (0..50).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sink_settings_apply_to_all_subscriptions_without_a_restart() {
    let world = World::new().await;
    world.create_type("order", None).await;
    let settings = |concurrency_max, requests_per_second_max| DeliverySettings {
        concurrency_max: Some(concurrency_max),
        requests_per_second_max,
        ..DeliverySettings::default()
    };
    let limited = NewSink { delivery: settings(2, None), ..new_sink(webhook("limited")) };
    let sink = world.catalog.create_sink(world.tenant(), limited.clone()).await.unwrap();
    let one = world.subscribe_to(&sink, &["order"], StartAt::Next).await;
    let other = world.subscribe_to(&sink, &["order"], StartAt::Next).await;
    let receiver = world.sink("limited");
    receiver.hang();
    world.publish("order", &KEYS, 0..40).await;
    timeout(DEADLINE, receiver.attempts_when(|attempts| attempts.running == 2)).await.expect("two run");
    let update = async |delivery| {
        let change = SinkChange { sink: NewSink { delivery, ..limited.clone() }, expected_revision: None };
        world.catalog.update_sink(world.tenant(), sink.id, change).await.unwrap();
    };
    update(settings(5, None)).await;
    timeout(DEADLINE, receiver.attempts_when(|attempts| attempts.running == 5)).await.expect("five run");
    assert_eq!(receiver.attempts().running_max, 5);
    // The node's limit of 8 is only the default.
    update(settings(100, None)).await;
    timeout(DEADLINE, receiver.attempts_when(|attempts| attempts.running > 8)).await.expect("more run");
    receiver.up();
    for subscription in [&one, &other] {
        assert_eq!(world.settled(subscription, 40).await.delivered, 40);
    }

    update(settings(8, Some(20))).await;
    let before = receiver.attempts().started;
    world.publish("order", &KEYS, 40..50).await;
    for subscription in [&one, &other] {
        assert_eq!(world.settled(subscription, 50).await.delivered, 50);
    }
    assert_eq!(receiver.attempts().started - before, 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsendable_events_are_dead_lettered_without_causing_an_outage() {
    let world = World::new().await;
    let orders = world.subscribe("orders", &["order"]).await;
    for key in KEYS {
        let why = Failure::new(Failure::ENCODING, "the data is not an object");
        world.sink("orders").fail_key(KeyHash::of(key), SinkOutcome::Rejected { why });
    }
    world.publish("order", &KEYS, 0..20).await;
    let stats = world.settled(&orders, 20).await;
    assert_eq!((stats.dead_lettered, stats.state), (20, State::Active));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twilio_profile_sends_no_event_older_than_four_hours() {
    let mut setup = Setup::default();
    setup.partition.retention_ms = 24 * 3_600_000;
    let world = World::with(setup).await;
    world.create_type("order", None).await;
    let delivery =
        DeliverySettings { profile: fanfare_model::DeliveryProfile::Twilio, ..DeliverySettings::default() };
    let sink = NewSink { delivery, ..new_sink(webhook("twilio")) };
    let sink = world.catalog.create_sink(world.tenant(), sink).await.unwrap();
    world.publish("order", &KEYS, 0..5).await;
    world.machine.clock.advance_ms(5 * 3_600_000);
    let world = world.restart().await;
    world.publish("order", &KEYS, 5..10).await;
    let orders = world.subscribe_to(&sink, &["order"], StartAt::Earliest).await;
    assert_eq!(world.settled(&orders, 10).await.dead_lettered, 5);
    assert_eq!(sorted(&world.sink("twilio").delivered()), [5, 6, 7, 8, 9]);
}

#[tokio::test]
async fn subscriptions_share_a_single_request_sink_fairly() {
    let world = World::new().await;
    let delivery = DeliverySettings { concurrency_max: Some(1), ..DeliverySettings::default() };
    let sink = NewSink { delivery, ..new_sink(webhook("narrow")) };
    let sink = world.catalog.create_sink(world.tenant(), sink).await.unwrap();
    let receiver = world.sink("narrow");
    receiver.hang();
    let mut subscriptions = Vec::new();
    for (name, published) in [("order", 0..20), ("refund", 20..21)] {
        world.create_type(name, None).await;
        subscriptions.push(world.subscribe_to(&sink, &[name], StartAt::Next).await);
        world.publish(name, &KEYS, published).await;
        timeout(DEADLINE, receiver.attempts_when(|attempts| attempts.running == 1)).await.expect("one runs");
    }
    world.stats_when(&subscriptions[1], |stats| stats.matched == 1).await;
    receiver.up();
    world.settled(&subscriptions[0], 20).await;
    world.settled(&subscriptions[1], 1).await;
    let position = numbers(&receiver.delivered()).iter().position(|number| *number == 20);
    assert!(position.is_some_and(|position| position < 3), "the refund is delivery {position:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sink_attempt_limit_applies() {
    let world = World::new().await;
    world.create_type("order", None).await;
    let delivery = DeliverySettings { attempts_max: Some(2), ..DeliverySettings::default() };
    let sink = NewSink { delivery, ..new_sink(webhook("two-attempts")) };
    let sink = world.catalog.create_sink(world.tenant(), sink).await.unwrap();
    let orders = world.subscribe_to(&sink, &["order"], StartAt::Next).await;
    let receiver = world.sink("two-attempts");
    receiver.fail_key(KeyHash::of(KEYS[0]), busy("overloaded"));
    world.publish("order", &KEYS, 0..20).await;
    let final_stats = world.stats_when(&orders, |stats| stats.pending == 0).await;
    assert_eq!(final_stats.reasons.get("attempts_exhausted"), Some(&final_stats.dead_lettered));
    assert!(final_stats.dead_lettered > 0);
    let tries = receiver.attempts().started as u64;
    assert_eq!(tries, final_stats.delivered + 2 * final_stats.dead_lettered);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscriptions_are_created_changed_and_deleted_while_another_one_is_busy() {
    let world = World::new().await;
    let busy = world.subscribe("busy", &["order"]).await;
    world.create_type("refund", None).await;
    let mut published = 0;
    let publish = async {
        loop {
            world.publish("order", &KEYS, published..published + 10).await;
            published += 10;
            world.stats_when(&busy, |stats| stats.delivered + 40 > published as u64).await;
        }
    };
    let change = async {
        for round in 0..5 {
            let sink = world.create_sink(&format!("other{round}")).await;
            let other = world.subscribe_to(&sink, &["order"], StartAt::Next).await;
            world.stats_when(&other, |stats| stats.delivered > 10).await;
            let updated = subscription(&sink, &["order", "refund"]);
            world.catalog.update_subscription(world.tenant(), other.id, updated, None).await.unwrap();
            world.delivery.reconciled(other.account, other.id).await.unwrap();
            world.catalog.delete_subscription(world.tenant(), other.id).await.unwrap();
            world.delivery.reconciled(other.account, other.id).await.unwrap();
            let stats = world.stats(&other);
            assert_eq!((stats.state, stats.pending), (State::Deleted, 0));
            let delivered = stats.delivered;
            let sent = world.sink(&format!("other{round}")).delivered().len() as u64;
            // Deletion does not wait for in-flight responses.
            assert!((sent - KEYS.len() as u64..=sent).contains(&delivered), "{delivered} of {sent}");
        }
    };
    tokio::select! {
        () = publish => unreachable!("it never ends"),
        changed = timeout(DEADLINE, change) => changed.expect("changes take effect"),
    }
    world.stats_when(&busy, |stats| stats.pending == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_does_not_wait_for_attempts_of_a_deleted_subscription() {
    let world = World::new().await;
    let rejected_subscription = world.subscribe("rejected", &["refund"]).await;
    let deleted = world.subscribe("deleted", &["order"]).await;
    world.sink("deleted").hang();
    world.publish("order", &KEYS, 0..5).await;
    timeout(DEADLINE, world.sink("deleted").attempts_when(|attempts| attempts.running == 5)).await.unwrap();
    // Propose a change that is rejected, so that the following deletion is delayed.
    let Subscription { id, account, start, .. } = Subscription::clone(&rejected_subscription);
    let filter = [].into();
    let attach = fanfare_partition::Attach {
        subscription: id,
        account,
        epoch: u64::MAX,
        filter_revision: 1,
        filter,
        start,
    };
    world.home(&rejected_subscription).attach(attach).await.unwrap();
    let home = world.home(&rejected_subscription).id();
    let slot = world.delivery.slots.borrow()[&home].clone();
    let mut changed = slot.changed.subscribe();
    let before = *changed.borrow();
    world.catalog.set_paused(world.tenant(), rejected_subscription.id, true).await.unwrap();
    // Wait until the change is read from the catalog and rejected.
    timeout(DEADLINE, changed.wait_for(|now| *now >= before + 2)).await.unwrap().unwrap();
    world.catalog.delete_subscription(world.tenant(), deleted.id).await.unwrap();
    timeout(DEADLINE, changed.wait_for(|now| *now >= before + 3)).await.unwrap().unwrap();
    let stopped = world.delivery.shutdown(DEADLINE * 2);
    timeout(DEADLINE, stopped).await.expect("it stops without waiting for the attempts' grace period");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_busy_subscriptions_do_not_delay_an_attachment() {
    const EVENTS: usize = 2_000;
    let mut setup = Setup::default();
    setup.delivery.window_events = 64;
    let world = World::with(setup).await;
    let names = ["one", "two", "three", "four", "five", "six"];
    let mut busy = Vec::new();
    for name in names {
        busy.push(world.subscribe(name, &["order"]).await);
        world.sink(name).down();
    }
    for start in (0..EVENTS).step_by(100) {
        world.publish("order", &KEYS, start..start + 100).await;
    }
    for subscription in &busy {
        world.stats_when(subscription, |stats| stats.matched == EVENTS as u64).await;
    }
    let late = world.create_sink("late").await;
    names.iter().for_each(|name| world.sink(name).up());
    for name in names {
        world.delivered(name, 10).await;
    }
    world.subscribe_to(&late, &["order"], StartAt::Next).await;
    let pending: u64 = busy.iter().map(|busy| world.stats(busy).pending).sum();
    assert!(
        pending > (names.len() * EVENTS / 2) as u64,
        "it was attached after most else: {pending} are left"
    );
    for subscription in &busy {
        world.settled(subscription, EVENTS as u64).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_time_in_a_damaged_part_of_the_log_delays_no_other_subscription() {
    let mut setup = Setup { cache_bytes: 16 << 10, ..Setup::default() };
    setup.partition.segment_bytes = 16 << 10;
    setup.partition.entry_bytes_max = 1 << 10;
    let world = World::with(setup).await;
    let orders = world.subscribe("orders", &["order"]).await;
    let started = Timestamp(world.machine.clock.unix_ms());
    for start in (0..1_000).step_by(10) {
        world.publish("order", &KEYS, start..start + 10).await;
        world.machine.clock.advance_ms(1);
    }
    world.settled(&orders, 1_000).await;
    let home = world.home(&orders).clone();
    world.damage(&format!("events-{}", home.id().index));
    let start = Timestamp(started.0 + 10);
    assert!(home.offset_at(start).await.is_err(), "it is damaged there");

    let mut leading = world.delivery.slots.borrow()[&home.id()].leader.subscribe();
    assert!(leading.borrow_and_update().is_some());
    let sink = world.create_sink("past").await;
    let past = subscription(&sink, &["order"]);
    world.catalog.create_subscription(world.tenant(), past, StartAt::Time(start)).await.unwrap();
    let others = world.subscribe("others", &["order"]).await;
    world.publish("order", &KEYS, 1_000..1_010).await;
    assert_eq!(world.settled(&others, 10).await.delivered, 10);
    assert_eq!(world.settled(&orders, 1_010).await.delivered, 1_010);
    assert!(!leading.has_changed().unwrap(), "the partition's delivery restarted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_an_account_stops_its_deliveries() {
    let world = World::new().await;
    let orders = world.subscribe("orders", &["order"]).await;
    let (sink, home) = (world.sink("orders"), world.home(&orders).clone());
    sink.hang();
    world.publish("order", &KEYS, 0..100).await;
    timeout(DEADLINE, sink.attempts_when(|attempts| attempts.running == 5)).await.unwrap();
    world.catalog.delete_account(orders.account).await.unwrap();
    let aborted = timeout(DEADLINE, sink.attempts_when(|attempts| attempts.running == 0)).await.unwrap();
    let detached = async {
        while home.attachment(orders.id).is_some() {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, detached).await.expect("the partition forgets the subscription");
    sink.up();
    assert_eq!(sink.attempts().started, aborted.started);
}
