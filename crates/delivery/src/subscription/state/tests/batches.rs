//! Batches with several events of one key: order, dead letters and the counts.

use super::*;

const BATCH: Capabilities = Capabilities { batch_events_max: 4, atomic_batch: false, ..SINGLE };

fn why() -> Failure {
    Failure { class: "test", status: 400, message: String::new(), response_body: None }
}

pub(super) fn rejected() -> SinkOutcome {
    SinkOutcome::Rejected { why: why() }
}

pub(super) fn retry() -> SinkOutcome {
    SinkOutcome::Retry { after: None, why: why() }
}

fn offsets(items: &[AttemptItem]) -> Vec<u64> {
    items.iter().map(|item| item.event.offset.0).collect()
}

/// Creates a live state machine that has received these events from the fan-out.
pub(super) fn handed_over(keys: &[u64]) -> World {
    let mut world = World::new(keys.to_vec(), 0);
    world.fan_out(keys.len() as u64);
    world
}

/// Like [`handed_over`], where the schema check of one event fails.
fn handed_over_with_invalid(keys: &[u64], invalid: u64) -> World {
    let mut world = World::new(keys.to_vec(), 0);
    world.fan_out_offset = keys.len() as u64;
    for offset in 0..world.fan_out_offset {
        let mut event = world.event(offset);
        if offset == invalid {
            event.schema = SchemaCheck::Failed("not valid".into());
        }
        world.on(SubscriptionEvent::Matched(event));
    }
    world
}

/// The dead letters to write, from the last attempt and from a tick.
pub(super) fn dead_letters(world: &mut World) -> Vec<DeadLetterRequest> {
    world.begin_actions();
    std::mem::take(&mut world.works)
        .into_iter()
        .map(|work| match work {
            Work::DeadLetter(request) => request,
            Work::Attempt(_) | Work::Read(_) => panic!("only dead letters are expected"),
        })
        .collect()
}

fn dead_letters_fail(world: &mut World, requests: Vec<DeadLetterRequest>) {
    for request in requests {
        world.end_dead_letter(request, false);
    }
    world.advance();
    world.apply();
}

pub(super) fn finish(
    world: &mut World,
    items: Vec<AttemptItem>,
    outcomes: impl IntoIterator<Item = SinkOutcome>,
    atomic: bool,
) {
    let results: Vec<_> =
        items.into_iter().zip(outcomes).map(|(item, outcome)| AttemptResult { item, outcome }).collect();
    for AttemptResult { item, outcome } in &results {
        if *outcome == SinkOutcome::OK {
            world.settled.insert(item.event.offset.0);
            world.delivered.push(item.event.offset.0);
            world.delivered_since_crash.insert(item.event.offset.0);
        }
    }
    world.finish(results, atomic);
}

/// Rejects the next two attempts of a held event, each after its backoff.
pub(super) fn reject_twice(world: &mut World) {
    for _ in 0..2 {
        world.now_ms += 100;
        for _ in 0..2 {
            world.begin_actions();
            end_reads(world);
        }
        let items = world.attempt(SINGLE);
        finish(world, items, [rejected()], false);
    }
}

/// Completes the running reads successfully.
pub(super) fn end_reads(world: &mut World) {
    for work in std::mem::take(&mut world.works) {
        match work {
            read @ Work::Read(_) => world.end(read, WorkResult::Success),
            other => world.works.push(other),
        }
    }
}

fn check_all_settled(mut world: World) -> World {
    world.heal();
    assert_eq!(world.settled.len(), world.log.len());
    world
}

#[test]
fn rejected_event_is_a_dead_letter_when_it_is_rejected_again_after_a_delivery_on_another_key() {
    let mut world = handed_over(&[1, 1, 2]);
    let items = world.attempt(SINGLE);
    finish(&mut world, items, [rejected()], false);
    assert!(dead_letters(&mut world).is_empty());
    let items = world.attempt(SINGLE);
    assert_eq!(offsets(&items), [2]);
    finish(&mut world, items, [SinkOutcome::OK], false);
    reject_twice(&mut world);
    let requests = dead_letters(&mut world);
    let reasons: Vec<_> = requests.iter().map(|request| (request.reason, request.attempts)).collect();
    assert_eq!(reasons, [(Reason::Rejected, 3)]);
    dead_letters_fail(&mut world, requests);
    let world = check_all_settled(world);
    assert_eq!((world.dead_lettered, world.delivered), (BTreeSet::from([0]), vec![2, 1]));
}

#[test]
fn unsendable_event_is_dead_lettered_before_later_events_of_its_key_are_sent() {
    let mut world = handed_over_with_invalid(&[1, 1, 2], 0);
    let items = world.attempt(BATCH);
    assert_eq!(offsets(&items), [2]);
    finish(&mut world, items, [SinkOutcome::OK], false);
    let requests = dead_letters(&mut world);
    assert_eq!(requests.len(), 1);
    assert_eq!((requests[0].reason, requests[0].detail.as_str()), (Reason::SchemaVersion, "not valid"));
    dead_letters_fail(&mut world, requests);
    let world = check_all_settled(world);
    assert_eq!((world.dead_lettered, world.delivered), (BTreeSet::from([0]), vec![2, 1]));
}

#[test]
fn event_that_must_not_be_sent_waits_for_earlier_events_of_its_key() {
    let mut world = handed_over_with_invalid(&[1, 1, 1], 1);
    let items = world.attempt(BATCH);
    assert_eq!(offsets(&items), [0]);
    assert!(dead_letters(&mut world).is_empty(), "the event is not dead-lettered before its turn");
    finish(&mut world, items, [retry()], false);
    world.advance();
    world.apply();
    assert_eq!(world.machine.parked_keys(), 1);
    assert_eq!(check_all_settled(world).delivered, [0, 1, 2], "the log has the event as valid");
}

#[test]
fn oversized_event_is_dead_lettered_without_an_attempt() {
    let mut world = handed_over(&[1, 2]);
    let small = Capabilities { event_bytes_max: 4, ..BATCH };
    assert!(world.attempt(small).is_empty());
    let requests = dead_letters(&mut world);
    let reasons: Vec<_> = requests.iter().map(|request| (request.reason, request.attempts)).collect();
    assert_eq!(reasons, [(Reason::TooLarge, 0), (Reason::TooLarge, 0)]);
    assert_eq!(requests[0].detail, "the event is 5 bytes, but the sink accepts at most 4 bytes");
}

#[test]
fn unsendable_event_starts_no_probe() {
    let mut world = handed_over(&[1]);
    world.open_breaker();
    let small = Capabilities { event_bytes_max: 4, ..BATCH };
    assert!(world.attempt(small).is_empty());
    assert_eq!(world.breaker.allowed(AttemptKind::First, world.now_ms), Allowed::OneProbe);
}

#[test]
fn only_the_event_at_fault_of_a_rejected_atomic_batch_becomes_a_dead_letter() {
    let capabilities = Capabilities { atomic_batch: true, ..BATCH };
    let mut world = handed_over(&[1, 2, 2, 3, 4, 5]);
    let at_fault = 1;
    let mut sent = Vec::new();
    loop {
        world.now_ms += 100;
        world.begin_actions();
        end_reads(&mut world);
        for request in dead_letters(&mut world) {
            world.end_dead_letter(request, true);
        }
        for _ in 0..2 {
            world.begin_actions();
            end_reads(&mut world);
        }
        let items = world.attempt(capabilities);
        if items.is_empty() {
            break;
        }
        sent.push(offsets(&items));
        let rejects = offsets(&items).contains(&at_fault);
        let outcome = if rejects { rejected() } else { SinkOutcome::OK };
        let outcomes = vec![outcome; items.len()];
        finish(&mut world, items, outcomes, true);
    }
    assert_eq!(sent[..3], [vec![0, 1, 2, 3], vec![0, 1], vec![0]]);
    assert_eq!(world.dead_lettered, BTreeSet::from([at_fault]));
    assert_eq!(world.settled.len(), 6);
}

#[test]
fn failed_atomic_batch_is_halved_and_parks_no_key() {
    let capabilities = Capabilities { atomic_batch: true, ..BATCH };
    let mut world = handed_over(&[1, 2, 3]);
    let items = world.attempt(capabilities);
    finish(&mut world, items, [retry(), retry(), retry()], true);
    assert_eq!((world.machine.parked_keys(), world.breaker.is_down()), (0, false));
    assert_eq!(offsets(&world.attempt(capabilities)), [0, 1]);
    assert_eq!(offsets(&world.attempt(capabilities)), [2]);
}

#[test]
fn parked_key_batches_limit_crash_duplicates_to_one_window() {
    let atomic = Capabilities { batch_events_max: WINDOW - 1, ..SINGLE };
    let mut world = World::new([vec![1; 3 * WINDOW], vec![2, 3, 4]].concat(), 0);
    world.fan_out(1);
    let first = world.attempt(atomic);
    finish(&mut world, first, [retry()], true);
    world.fan_out(3 * WINDOW as u64 + 2);
    let mut batch_events_max = 0;
    // No advance is replicated meanwhile.
    for _ in 0..3 * WINDOW {
        world.now_ms += 100;
        world.begin_actions();
        end_reads(&mut world);
        world.begin_actions();
        let items = world.attempt(if world.delivered.is_empty() { SINGLE } else { atomic });
        batch_events_max = batch_events_max.max(items.iter().filter(|item| item.parked).count());
        if !items.is_empty() {
            finish(&mut world, items, std::iter::repeat(SinkOutcome::OK), true);
        }
    }
    assert!(batch_events_max > 1, "the parked key was sent in a batch");
    assert_eq!(world.repeated_by_a_crash(), WINDOW);
    check_all_settled(world);
}
