//! The scheduling rule: healthy events get their first attempt within one second (p99), whatever other keys do.

use super::{
    simulator::{Published, Request, Simulator, defaults, hash, traffic},
    *,
};

const DELAY_MAX_MS: u64 = 1_000;
const BATCH: Capabilities = Capabilities { batch_events_max: 100, ..SINGLE };
/// A key that [`traffic`] is not asked to generate.
const HOT_KEY: u64 = u64::MAX;

/// Returns a receiver that fails the events selected by `fails`, given their offset and key.
fn failing(code: u16, fails: impl Fn(usize, u64) -> bool) -> impl FnMut(&Request<'_>) -> (SinkOutcome, u64) {
    move |request| {
        let fails = request.offsets.iter().any(|offset| fails(*offset, request.key));
        (if fails { status(code) } else { SinkOutcome::OK }, 5)
    }
}

/// Randomly generated traffic and receiver behaviour.
#[derive(Clone, Copy, Debug)]
struct Scenario {
    seed: u64,
    events_per_minute: u64,
    /// The number of events that are published together.
    burst: u64,
    keys: u64,
    failure: FailureMode,
    failing_percent: u64,
    status: u16,
    latency_ms: u64,
    failure_latency_ms: u64,
    /// The number of events with one key that are published at once.
    hot_key_events: u64,
    /// The number of keys that take two seconds per request.
    slow_keys: u64,
}

#[derive(Clone, Copy, Debug)]
enum FailureMode {
    Events,
    Keys,
    Requests,
}

impl Scenario {
    fn generate(seed: u64) -> Self {
        fn pick<T: Copy>(state: &mut u64, values: &[T]) -> T {
            *state = hash(*state);
            values[usize::try_from(*state % values.len() as u64).unwrap()]
        }
        let state = &mut hash(seed);
        Self {
            seed,
            events_per_minute: pick(state, &[1, 10, 60, 600, 6_000, 60_000]),
            burst: pick(state, &[1, 1, 10, 100]),
            keys: pick(state, &[2, 20, 1_000, u64::MAX, u64::MAX]),
            failure: pick(state, &[FailureMode::Events, FailureMode::Keys, FailureMode::Requests]),
            failing_percent: pick(state, &[0, 1, 5, 20, 50, 50]),
            status: pick(state, &[302, 400, 401, 403, 404, 410, 422, 500, 502, 503]),
            latency_ms: pick(state, &[1, 20, 100]),
            failure_latency_ms: pick(state, &[1, 20, 100]),
            hot_key_events: pick(state, &[0, 0, 3_000]),
            slow_keys: pick(state, &[0, 0, 1, 10]),
        }
    }

    fn log(&self) -> Vec<Published> {
        let events = (self.events_per_minute * 5).clamp(300, 8_000);
        let duration_ms = events * MINUTE_MS / self.events_per_minute;
        let regular = (0..events).map(|number| Published {
            at_ms: (number - number % self.burst) * duration_ms / events,
            key: hash(self.seed ^ number << 16) % self.keys,
        });
        let hot = (0..self.hot_key_events).map(|_| Published { at_ms: duration_ms / 4, key: HOT_KEY });
        regular.chain(hot).collect()
    }

    fn fails(&self, offset: usize, key: u64, random: u64) -> bool {
        let subject = match self.failure {
            FailureMode::Events => offset as u64,
            FailureMode::Keys => key,
            FailureMode::Requests => random,
        };
        hash(subject ^ hash(self.seed)) % 100 < self.failing_percent
    }

    fn check(self) {
        let log = self.log();
        let end_ms = log.iter().map(|event| event.at_ms).max().unwrap() + 3_000;
        let mut run = Simulator::new(log, |request| {
            match self.fails(request.offsets[0], request.key, request.random) {
                true => (status(self.status), self.failure_latency_ms),
                false => {
                    (SinkOutcome::OK, if request.key < self.slow_keys { 2_000 } else { self.latency_ms })
                }
            }
        });
        run.run_until(end_ms);
        let is_transient = matches!(self.failure, FailureMode::Requests);
        let delay_ms = run.healthy_delay_p99_ms(|offset, key| is_transient || !self.fails(offset, key, 0));
        assert!(delay_ms <= DELAY_MAX_MS, "p99 is {delay_ms} ms in {self:?}");
    }
}

#[test]
fn healthy_events_are_not_delayed_by_random_traffic_and_receivers() {
    (0..100).map(Scenario::generate).for_each(Scenario::check);
}

#[test]
fn failing_events_do_not_delay_a_quiet_subscription() {
    for failing_events in [1, 2, 5, 20, 100, 1_000] {
        let quiet = (1..=15).map(|minute| Published { at_ms: minute * MINUTE_MS, key: HOT_KEY - minute });
        let log = traffic(failing_events, 1, |number| number).into_iter().chain(quiet).collect();
        let mut run = Simulator::new(log, failing(500, |_, key| key < failing_events));
        run.run_until(16 * MINUTE_MS);
        let delay_ms = run.healthy_delay_p99_ms(|_, key| key >= failing_events);
        assert!(delay_ms <= DELAY_MAX_MS + 20 && run.delivered() == 15, "{failing_events}: {delay_ms} ms");
    }
}

#[test]
fn slow_keys_do_not_fill_the_window() {
    for (slow_keys, event_bytes) in [(1, 100), (50, 100), (200, 100), (5, 4_096)] {
        let log =
            traffic(
                10_000,
                10_000,
                |number| if number % 2 == 0 { number / 2 % slow_keys } else { number + 1_000 },
            );
        let options = DeliveryOptions { window_bytes: 1 << 20, ..defaults() };
        let mut run = Simulator::with_options(options, log, |request| {
            (SinkOutcome::OK, if request.key < slow_keys { 10_000 } else { 5 })
        });
        run.event_bytes = event_bytes;
        run.run_until(25_000);
        assert!(run.healthy_delay_p99_ms(|_, _| true) <= DELAY_MAX_MS, "{slow_keys} slow keys");
    }
}

#[test]
fn full_table_dead_letters_the_oldest_failing_events() {
    let fails = |offset: usize, _| hash(offset as u64).is_multiple_of(2);
    let options = DeliveryOptions { parked_keys_max: 1_024, ..defaults() };
    let mut run =
        Simulator::with_options(options, traffic(10_000, 20_000, |number| number), failing(500, fails));
    run.run_until(25_000);
    assert!(run.healthy_delay_p99_ms(|offset, key| !fails(offset, key)) <= DELAY_MAX_MS);
    let dead_letters = run.dead_letters();
    assert!(
        dead_letters.len() > 3_000 && dead_letters.iter().all(|offset| fails(*offset, 0) && *offset < 9_000)
    );
}

#[test]
fn full_table_dead_letters_nothing_during_an_outage() {
    let options = DeliveryOptions { parked_keys_max: 16, ..defaults() };
    let mut run = Simulator::with_options(options, traffic(3_000, 60_000, |number| number), |request| {
        (if (5_000..90_000).contains(&request.now_ms) { status(500) } else { SinkOutcome::OK }, 5)
    });
    run.run_until(100_000);
    assert_eq!(run.delivered(), 3_000);
}

/// Runs two keys for an hour. Returns the dead letters and the time of the first.
fn run_with_poison(
    policy: RetryPolicy,
    code: u16,
    fails: fn(usize, u64) -> bool,
) -> (Vec<usize>, Option<u64>) {
    let options = DeliveryOptions { retry: policy, ..defaults() };
    let log = traffic(720, 60 * MINUTE_MS, |number| number % 2);
    let mut run = Simulator::with_options(options, log, failing(code, fails));
    run.run_until(60 * MINUTE_MS);
    (run.dead_letters(), run.traces[0].settled_ms)
}

#[test]
fn poison_event_blocks_its_key_for_fifteen_minutes() {
    for code in [500, 404] {
        let (dead_letters, at_ms) = run_with_poison(POLICY, code, |offset, _| offset == 0);
        assert_eq!(dead_letters, [0]);
        assert!((15 * MINUTE_MS..16 * MINUTE_MS).contains(&at_ms.unwrap()), "{at_ms:?}");
    }
}

#[test]
fn key_is_held_if_the_successor_of_a_poison_event_fails_too() {
    assert_eq!(run_with_poison(POLICY, 500, |_, key| key == 0).0, [0]);
}

#[test]
fn poison_rule_has_exceptions() {
    let held = (Vec::new(), None);
    for code in [502, 503, 504] {
        assert_eq!(run_with_poison(POLICY, code, |offset, _| offset == 0), held, "{code}");
    }
    assert_eq!(run_with_poison(POLICY, 500, |_, _| true), held, "no other key succeeds");
    let mut without_keys =
        Simulator::new(traffic(720, 60 * MINUTE_MS, |number| number), failing(500, |_, key| key == 0));
    without_keys.run_until(60 * MINUTE_MS);
    assert!(without_keys.dead_letters().is_empty(), "no event is blocked");
    let disabled = RetryPolicy { poison_after_ms: None, ..POLICY };
    assert_eq!(run_with_poison(disabled, 500, |offset, _| offset == 0), held);
}

#[test]
fn erratic_receiver_causes_almost_no_dead_letters() {
    let mut responses = [status(400), status(500), throttled(None), SinkOutcome::OK].into_iter().cycle();
    let mut run = Simulator::new(traffic(600, 60_000, |number| number), |_| (responses.next().unwrap(), 5));
    run.run_until(240 * MINUTE_MS);
    assert!(run.delivered() >= 598, "{} delivered, dead letters: {:?}", run.delivered(), run.dead_letters());
}

#[test]
fn batches_shrink_to_the_size_that_the_receiver_accepts() {
    for (keys, rejections_min) in [(1, 10), (1, 0), (u64::MAX, 0)] {
        let options = DeliveryOptions { retry: RetryPolicy { rejections_min, ..POLICY }, ..defaults() };
        let mut run =
            Simulator::with_options(options, traffic(5_000, 1, |number| number % keys), |request| {
                (if request.offsets.len() > 24 { status(413) } else { SinkOutcome::OK }, 5)
            });
        run.capabilities = BATCH;
        run.run_until(5_000);
        assert_eq!(run.delivered(), 5_000, "{keys} keys");
        assert!(run.request_times_ms.len() < 600, "{} requests", run.request_times_ms.len());
    }
}

#[test]
fn only_the_rejected_event_of_a_batch_with_one_key_is_dead_lettered() {
    let options = DeliveryOptions { retry: RetryPolicy { rejections_min: 0, ..POLICY }, ..defaults() };
    let mut run =
        Simulator::with_options(options, traffic(100, 1, |_| 1), failing(400, |offset, _| offset == 99));
    run.capabilities = BATCH;
    run.run_until(1_000);
    assert_eq!((run.delivered(), run.dead_letters()), (99, vec![99]));
}

#[test]
fn throughput_follows_the_concurrency_limit() {
    for (concurrency_max, events_per_second) in [(256, 2_000), (1_024, 8_000)] {
        let events = 3 * events_per_second;
        let mut run = Simulator::new(traffic(events, 1, |number| number), |_| (SinkOutcome::OK, 100));
        run.breaker.set_limits(1, concurrency_max);
        run.run_until(3_000);
        assert_eq!(run.delivered() as u64, events, "{concurrency_max}");
    }
}

#[test]
fn concurrency_drops_when_requests_queue_at_the_receiver() {
    // The receiver handles one request at a time, in 50 ms.
    let (mut free_at_ms, mut late_latency_ms) = (0, 0);
    let mut run = Simulator::new(traffic(2_000, 1, |number| number), |request| {
        free_at_ms = request.now_ms.max(free_at_ms) + 50;
        if request.now_ms > 30_000 {
            late_latency_ms = late_latency_ms.max(free_at_ms - request.now_ms);
        }
        (SinkOutcome::OK, free_at_ms - request.now_ms)
    });
    run.run_until(105_000);
    assert_eq!(run.delivered(), 2_000);
    drop(run);
    assert!(late_latency_ms < 4_000, "{late_latency_ms} ms");
}
