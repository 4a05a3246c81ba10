//! Sinks that accept some keys and fail others.

use proptest::prelude::*;

use super::*;

/// How the sink responds to one key's events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Behavior {
    Accepts,
    Fails,
    Rejects,
    /// The connection fails whenever this key is sent.
    Down,
}

impl World {
    /// Runs until `done` with these per-key behaviors. Returns the number of requests.
    fn serve(&mut self, behaviors: &[Behavior], rounds_max: usize, done: impl Fn(&Self) -> bool) -> usize {
        let mut requests = 0;
        for _ in 0..rounds_max {
            if done(self) {
                return requests;
            }
            self.fan_out(3);
            self.begin();
            for work in std::mem::take(&mut self.works) {
                let work_result = match &work {
                    Work::Attempt(item) => {
                        requests += 1;
                        match behaviors[usize::try_from(item.event.key.0).unwrap()] {
                            Behavior::Accepts => WorkResult::Success,
                            Behavior::Fails => WorkResult::Retry,
                            Behavior::Rejects => WorkResult::Rejected,
                            Behavior::Down => WorkResult::Down,
                        }
                    }
                    Work::Read(_) | Work::DeadLetter(_) => WorkResult::Success,
                };
                self.end(work, work_result);
            }
            self.advance();
            self.apply();
            self.check();
            self.now_ms += 20;
        }
        panic!("not done after {rounds_max} rounds and {requests} requests: {:?}", self.machine.low_water());
    }

    fn with_unlimited_attempts(keys: Vec<u64>, parked_keys_max: usize) -> Self {
        let mut world = Self::new(keys, 0);
        let mut options = (*options()).clone();
        options.retry.attempts_max = None;
        options.parked_keys_max = parked_keys_max;
        world.options = Arc::new(options);
        world.crash();
        world
    }
}

fn behavior() -> impl Strategy<Value = Behavior> {
    prop_oneof![Just(Behavior::Accepts), Just(Behavior::Fails), Just(Behavior::Rejects), Just(Behavior::Down)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    #[test]
    fn keys_that_the_sink_takes_are_delivered_whatever_the_others_do(
        behaviors in prop::collection::vec(behavior(), 2..8),
        taken in any::<prop::sample::Index>(),
        events in prop::collection::vec(any::<prop::sample::Index>(), 1..60),
    ) {
        let mut behaviors = behaviors;
        let keys = behaviors.len();
        behaviors[taken.index(keys)] = Behavior::Accepts;
        let log: Vec<u64> = events.iter().map(|event| event.index(keys) as u64).collect();
        let mut world = World::with_unlimited_attempts(log, keys);
        let is_taken = |world: &World, offset: u64| {
            behaviors[usize::try_from(world.key(offset).0).unwrap()] == Behavior::Accepts
        };
        world.serve(&behaviors, 2_000, |world| {
            let mut published = 0..world.log.len() as u64;
            published.all(|offset| !is_taken(world, offset) || world.settled.contains(&offset))
        });
        for offset in 0..world.log.len() as u64 {
            if is_taken(&world, offset) {
                prop_assert!(world.delivered.contains(&offset), "{offset} is not dead-lettered");
            }
        }
        let counters = world.machine.counters();
        let dead_lettered = counters.settled.keys().filter(|outcome| **outcome != Outcome::Delivered);
        prop_assert!(dead_lettered.clone().all(|outcome| *outcome == Outcome::DeadLettered(Reason::Rejected)));
        // The sink accepts everything from here on.
        world.heal();
        prop_assert_eq!(world.settled.len(), world.log.len());
    }
}

#[test]
fn permanently_failing_event_does_not_block_a_healthy_sink() {
    // The bad event is the first to meet an outage of all keys.
    let behaviors = [Behavior::Fails, Behavior::Accepts, Behavior::Accepts, Behavior::Accepts];
    let mut world = World::with_unlimited_attempts((0..400).map(|event| event % 4).collect(), 4);
    world.open_breaker();
    let requests = world.serve(&behaviors, 2_000, |world| world.delivered.len() == 300);
    assert!(requests < 450, "{requests} requests for 300 events");
}

#[test]
fn sink_that_rejects_everything_loses_nothing() {
    let mut world = World::with_unlimited_attempts((0..60).map(|event| event % 30).collect(), 30);
    let rejects = [Behavior::Rejects; 30];
    world.serve(&rejects, 1_001, |world| world.now_ms >= 20_000);
    assert_eq!((world.settled.len(), world.breaker.outage()), (0, Some(OutageReason::RejectsEverything)));
    world.heal();
    assert_eq!((world.delivered.len(), world.dead_lettered.len()), (60, 0));
}

#[test]
fn throttled_batch_stays_a_batch_and_counts_no_attempt() {
    let capabilities = Capabilities { batch_events_max: 4, atomic_batch: true, ..SINGLE };
    let mut world = batches::handed_over(&[1, 2, 2, 3]);
    let items = world.attempt(capabilities);
    let after = Some(std::time::Duration::from_secs(1));
    batches::finish(&mut world, items, vec![throttled(after); 4], true);
    assert_eq!(world.tick().wake_at_ms, Some(1_000));
    assert!(world.attempt(capabilities).is_empty(), "nothing is sent before the sink's retry time");
    world.now_ms = 1_000;
    let probe = world.attempt(capabilities);
    assert_eq!(probe.len(), 1);
    batches::finish(&mut world, probe, [SinkOutcome::OK], true);
    assert_eq!((world.attempt(capabilities).len(), world.machine.parked_keys()), (3, 0));
}

#[test]
fn withheld_batch_is_retried_without_counting_an_attempt() {
    let capabilities = Capabilities { batch_events_max: 4, atomic_batch: true, ..SINGLE };
    let mut world = batches::handed_over(&[1, 2, 2, 3]);
    world.open_breaker();
    for (round, events) in [1, 1, 3].into_iter().enumerate() {
        let items = world.attempt(capabilities);
        assert_eq!(items.len(), events, "round {round}");
        let outcome = if round == 1 { SinkOutcome::OK } else { SinkOutcome::Withheld };
        batches::finish(&mut world, items, vec![outcome; events], true);
        world.now_ms += 100;
    }
    assert_eq!((world.machine.parked_keys(), world.machine.last_failure()), (0, ""));
}

#[test]
fn partly_throttled_batch_keeps_its_deliveries_and_waits_with_the_rest() {
    let mut world = batches::handed_over(&[1, 2, 3, 4]);
    let items = world.attempt(Capabilities { batch_events_max: 4, atomic_batch: false, ..SINGLE });
    let why = Failure { class: "throttled", status: 0, message: String::new(), response_body: None };
    let throttled = SinkOutcome::Throttled { after: None, why };
    let outcomes = [SinkOutcome::OK, throttled.clone(), throttled, SinkOutcome::OK];
    batches::finish(&mut world, items, outcomes, false);
    assert_eq!(world.delivered, [0, 3]);
    assert_eq!(world.breaker.outage(), Some(OutageReason::Throttled));
    let wake_at_ms = world.tick().wake_at_ms.expect("the rest is sent again");
    assert!(world.attempt(SINGLE).is_empty() && wake_at_ms > world.now_ms);
    world.now_ms = wake_at_ms;
    assert_eq!(world.attempt(SINGLE).len(), 1);
    assert_eq!(world.machine.parked_keys(), 0);
}
