//! Redrives and purges of dead letters.

use fanfare_model::DeliveryProfile;
use fanfare_partition::{RedriveKind, RedriveState};
use futures_util::FutureExt;

use super::{dead_letters::dead_letters, *};
use crate::DeadLetterFilter;

const POISON: [&str; 2] = ["x", "y"];

/// A world whose sink rejected `count` events of the keys of [`POISON`], in turn.
async fn with_dead_letters(count: usize) -> (World, Arc<Subscription>) {
    with_dead_letters_in(Setup::default(), count).await
}

async fn with_dead_letters_in(setup: Setup, count: usize) -> (World, Arc<Subscription>) {
    let world = World::with(setup).await;
    let orders = world.subscribe("orders", &["order"]).await;
    for key in POISON {
        world.sink("orders").fail_key(KeyHash::of(key), rejected());
    }
    world.publish("order", &POISON, 0..count).await;
    world.deliver_until_dead_lettered(&orders, count as u64, count as u64).await;
    assert_eq!(dead_letters(&world, &orders).await.len(), count);
    (world, orders)
}

impl World {
    async fn redrive(
        &self,
        of: &Subscription,
        number: u8,
        kind: RedriveKind,
        filter: DeadLetterFilter,
    ) -> Redrive {
        let id = RedriveId::from_bytes([number; 16]);
        let new = NewRedrive { id, subscription: of.id, kind, filter };
        self.delivery.start_redrive(of.account, new).await.unwrap()
    }

    async fn redrive_when(
        &self,
        of: &Subscription,
        number: u8,
        enough: impl Fn(&Redrive) -> bool,
    ) -> Redrive {
        let mut ticks = interval(Duration::from_millis(2));
        let waited = async {
            loop {
                ticks.tick().await;
                let redrives = self.queries().redrives(of.account).await.unwrap();
                let id = RedriveId::from_bytes([number; 16]);
                let found = redrives.into_iter().find(|redrive| redrive.start.id == id).unwrap();
                if enough(&found) {
                    return found;
                }
            }
        };
        timeout(DEADLINE, waited).await.expect("the redrive continues")
    }

    /// Redrives all dead letters of the subscription and waits until the redrive is done.
    async fn redrive_all(&self, of: &Subscription, number: u8) -> Redrive {
        self.redrive(of, number, RedriveKind::Deliver, DeadLetterFilter::default()).await;
        self.done(of, number).await
    }

    async fn use_twilio_profile(&self, of: &Subscription) {
        let delivery = DeliverySettings { profile: DeliveryProfile::Twilio, ..DeliverySettings::default() };
        let sink = NewSink { delivery, ..new_sink(webhook("orders")) };
        let change = SinkChange { sink, expected_revision: None };
        self.catalog.update_sink(self.tenant(), of.sink, change).await.unwrap();
    }

    /// Waits until a request holds a sink permit (`true`), or until none does (`false`).
    async fn wait_for_requests(&self, expected: bool) {
        let waited = async {
            while self.delivery.running_requests().is_empty() == expected {
                tokio::task::yield_now().await;
            }
        };
        timeout(DEADLINE, waited).await.expect("the number of running requests should change");
    }

    async fn done(&self, of: &Subscription, number: u8) -> Redrive {
        self.redrive_when(of, number, |redrive| redrive.state == RedriveState::Done).await
    }
}

/// The numbers of the poison events, without those whose delivery proved that the sink takes events.
fn poison(delivered: &[Delivered]) -> Vec<Delivered> {
    delivered.iter().filter(|delivered| number(delivered) < 10_000).cloned().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redriven_dead_letters_are_delivered_in_key_order_and_removed() {
    let (world, orders) = with_dead_letters(20).await;
    world.sink("orders").heal_key(KeyHash::of("x"));
    let first = world.redrive(&orders, 1, RedriveKind::Deliver, DeadLetterFilter::default()).await;
    assert_eq!(first.state, RedriveState::Running);
    let done = world.done(&orders, 1).await;
    assert_eq!((done.withdrawn, done.stayed), (10, 10), "{done:?}");
    assert!(done.last_failure.contains("400"), "{done:?}");
    let left = dead_letters(&world, &orders).await;
    assert!(
        left.len() == 10
            && left
                .iter()
                .all(|dead_letter| Event::parse(&dead_letter.event).unwrap().key_hash() == KeyHash::of("y"))
    );
    let delivered = poison(&world.sink("orders").delivered());
    check_order(&delivered);
    assert_eq!(numbers(&delivered), (0..20).step_by(2).collect::<Vec<_>>());

    world.sink("orders").heal_key(KeyHash::of("y"));
    world.redrive(&orders, 2, RedriveKind::Deliver, DeadLetterFilter::default()).await;
    assert_eq!(world.done(&orders, 2).await.withdrawn, 10);
    assert_eq!(dead_letters(&world, &orders).await, []);
    let withdrawals = world.queries().withdrawals(orders.account, orders.id);
    assert_eq!((world.stats(&orders).dead_lettered, withdrawals.redriven, withdrawals.purged), (20, 20, 0));
    check_order(&poison(&world.sink("orders").delivered()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purge_removes_only_the_selected_dead_letters() {
    let (world, orders) = with_dead_letters(6).await;
    let entries = dead_letters(&world, &orders).await;
    let number = |dead_letter: &DeadLetter| u128::from_str_radix(&dead_letter.id, 16).unwrap();
    let ids = [&entries[1], &entries[4]].into_iter().map(number).collect();
    world
        .redrive(&orders, 1, RedriveKind::Purge, DeadLetterFilter { ids, ..DeadLetterFilter::default() })
        .await;
    assert_eq!(world.done(&orders, 1).await.withdrawn, 2);
    let left = dead_letters(&world, &orders).await;
    let expected = [0, 2, 3, 5].map(|index| entries[index].clone());
    assert_eq!(left, expected);
    assert_eq!(world.queries().dead_letter(orders.account, &entries[1].id).await.unwrap(), None);
    let reasons = [fanfare_partition::Reason::Retention].into();
    world
        .redrive(&orders, 2, RedriveKind::Purge, DeadLetterFilter { reasons, ..DeadLetterFilter::default() })
        .await;
    assert_eq!(world.done(&orders, 2).await.withdrawn, 0);

    let world = world.crash().await;
    assert_eq!(dead_letters(&world, &orders).await, expected, "a crash restores none of them");
    world.redrive(&orders, 3, RedriveKind::Purge, DeadLetterFilter::default()).await;
    assert_eq!(world.done(&orders, 3).await.withdrawn, 4);
    assert_eq!(dead_letters(&world, &orders).await, []);
    let withdrawals = world.queries().withdrawals(orders.account, orders.id);
    assert_eq!((withdrawals.redriven, withdrawals.purged), (0, 6));
    assert_eq!(world.stats_when(&orders, |stats| stats.pending == 0).await.dead_lettered, 6);
    assert_eq!(poison(&world.sink("orders").delivered()).len(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redrive_waits_out_an_outage_and_resumes_after_a_crash() {
    let (world, orders) = with_dead_letters(10).await;
    world.sink("orders").down();
    world.redrive(&orders, 1, RedriveKind::Deliver, DeadLetterFilter::default()).await;
    world.stats_when(&orders, |stats| stats.state == State::SinkDown).await;
    assert_eq!(dead_letters(&world, &orders).await.len(), 10, "no dead letter is lost");
    let world = world.crash().await;
    let again = world.redrive(&orders, 1, RedriveKind::Deliver, DeadLetterFilter::default()).await;
    assert_eq!((again.state, again.withdrawn, again.stayed), (RedriveState::Running, 0, 0));
    for key in POISON {
        world.sink("orders").heal_key(KeyHash::of(key));
    }
    world.sink("orders").up();
    assert_eq!(world.done(&orders, 1).await.withdrawn, 10);
    assert_eq!(dead_letters(&world, &orders).await, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_redrive_keeps_dead_letters_and_allows_new_redrive() {
    let mut setup = Setup::default();
    // Without an attempt limit, the failing key keeps the redrive running until it is cancelled.
    setup.delivery.retry.attempts_max = None;
    let (world, orders) = with_dead_letters_in(setup, 10).await;
    world.sink("orders").heal_key(KeyHash::of("x"));
    world.sink("orders").fail_key(KeyHash::of("y"), busy("later"));
    world.redrive(&orders, 1, RedriveKind::Deliver, DeadLetterFilter::default()).await;
    let second_redrive = NewRedrive {
        id: RedriveId::from_bytes([2; 16]),
        subscription: orders.id,
        kind: RedriveKind::Purge,
        filter: DeadLetterFilter::default(),
    };
    assert!(world.delivery.start_redrive(orders.account, second_redrive).await.is_err(), "one runs already");
    world.redrive_when(&orders, 1, |redrive| redrive.withdrawn == 5).await;
    let id = RedriveId::from_bytes([1; 16]);
    let cancelled = world.delivery.cancel_redrive(orders.account, id).await.unwrap();
    assert_eq!(cancelled.state, RedriveState::Cancelled);
    assert!(world.delivery.cancel_redrive(AccountId::from_bytes([9; 16]), id).await.is_err());
    assert_eq!(dead_letters(&world, &orders).await.len(), 5);
    world.sink("orders").heal_key(KeyHash::of("y"));
    world.redrive(&orders, 3, RedriveKind::Deliver, DeadLetterFilter::default()).await;
    assert_eq!(world.done(&orders, 3).await.withdrawn, 5);
    check_order(&poison(&world.sink("orders").delivered()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rate_limited_redrive_follows_a_sink_change() {
    let (world, orders) = with_dead_letters(2).await;
    let old = world.sink("orders");
    POISON.iter().for_each(|key| old.heal_key(KeyHash::of(key)));
    let update = async |name| {
        let delivery = DeliverySettings { requests_per_second_max: Some(1), ..DeliverySettings::default() };
        let change =
            SinkChange { sink: NewSink { delivery, ..new_sink(webhook(name)) }, expected_revision: None };
        world.catalog.update_sink(world.tenant(), orders.sink, change).await.unwrap();
    };
    update("orders").await;
    let before = old.attempts().started;
    world.redrive(&orders, 1, RedriveKind::Deliver, DeadLetterFilter::default()).await;
    timeout(DEADLINE, old.attempts_when(|attempts| attempts.started > before)).await.expect("one is sent");
    update("moved").await;
    let by_the_change = old.attempts().started;
    world.done(&orders, 1).await;
    assert_eq!(old.attempts().started, by_the_change);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twilio_profile_treats_a_404_during_a_redrive_as_a_rejection() {
    let (world, orders) = with_dead_letters(1).await;
    world.use_twilio_profile(&orders).await;
    let sink = world.sink("orders");
    let why = Failure::new(Failure::HTTP_STATUS, "not found").with_status(404);
    sink.fail_key(KeyHash::of("x"), SinkOutcome::Retry { after: None, why });
    let before = sink.attempts().started;
    let done = world.redrive_all(&orders, 1).await;
    assert_eq!((done.withdrawn, done.stayed, sink.attempts().started - before), (0, 1, 1));
    assert_eq!(world.stats(&orders).state, State::Active);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twilio_age_limit_does_not_apply_to_a_redrive() {
    let (world, orders) = with_dead_letters(0).await;
    world.use_twilio_profile(&orders).await;
    world.machine.clock.advance_ms(5 * 3_600_000);
    let event = event("order", "a", 0, "{}");
    let old = super::dead_letters::record(&orders, 0, &event);
    world.delivery.dead_letters().append(orders.account, KeyHash::of("a"), &old).await.unwrap();
    assert!(world.dead_letters.now().millis_since(old.append_time) > 4 * 3_600_000);
    assert_eq!(world.redrive_all(&orders, 1).await.withdrawn, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redrive_counts_in_the_attempt_metrics_but_not_in_the_delivery_latency() {
    let (world, orders) = with_dead_letters(2).await;
    world.sink("orders").heal_key(KeyHash::of("x"));
    let metrics = world.delivery.metrics().attempts["webhook"].clone();
    let counts = || {
        let outcomes = BTreeMap::from(metrics.outcomes());
        [outcomes["delivered"], outcomes["rejected"]]
    };
    let ([delivered, rejected], latencies) = (counts(), metrics.latencies.distribution());
    world.redrive_all(&orders, 1).await;
    assert_eq!(counts(), [delivered + 1, rejected + 1]);
    assert_eq!(metrics.latencies.distribution(), latencies);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redrive_waits_for_request_memory_and_does_not_send_after_a_pause() {
    let (world, orders) = with_dead_letters(1).await;
    let sink = world.sink("orders");
    sink.heal_key(KeyHash::of("x"));
    let memory = world.delivery.context.limits.memory.of(orders.account);
    let taken: Vec<_> = std::iter::from_fn(|| memory.request(0).now_or_never()).collect();
    let before = sink.attempts().started;
    world.redrive(&orders, 1, RedriveKind::Deliver, DeadLetterFilter::default()).await;
    world.wait_for_requests(true).await;
    world.catalog.set_paused(world.tenant(), orders.id, true).await.unwrap();
    drop(taken);
    world.wait_for_requests(false).await;
    assert_eq!(sink.attempts().started, before);
    world.catalog.set_paused(world.tenant(), orders.id, false).await.unwrap();
    assert_eq!(world.done(&orders, 1).await.withdrawn, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redrive_of_a_single_failing_dead_letter_stops_at_the_attempt_limit() {
    let (world, orders) = with_dead_letters(1).await;
    let sink = world.sink("orders");
    sink.fail_key(KeyHash::of("x"), busy("later"));
    let before = sink.attempts().started;
    let done = world.redrive_all(&orders, 1).await;
    assert_eq!((done.withdrawn, done.stayed, sink.attempts().started - before), (0, 1, 4));
}
