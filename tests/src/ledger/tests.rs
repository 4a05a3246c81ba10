//! Tests that each check accepts a correct ledger and rejects it after a single change.

use super::*;

const WINDOW: usize = 2;

fn event(key: u32, number: u32) -> EventName {
    EventName { key, number }
}

/// Returns a correct ledger. All events of key 1 are accepted. For key 2, the first event is rejected twice and the
/// second is accepted. A kill then causes the latest event of each key to be redelivered.
fn ledger() -> Ledger {
    let rows = [
        (1, event(1, 0), Outcome::Accepted),
        (1, event(2, 0), Outcome::Rejected),
        (1, event(1, 1), Outcome::Failed),
        (1, event(1, 1), Outcome::Accepted),
        (1, event(2, 0), Outcome::Rejected),
        (1, event(2, 1), Outcome::Accepted),
        (2, event(1, 1), Outcome::Accepted),
        (2, event(2, 1), Outcome::AcceptedUnconfirmed),
        (2, event(2, 1), Outcome::Accepted),
        (2, event(1, 2), Outcome::Accepted),
    ];
    let receipts = (0..).zip(rows).map(|(at, (incarnation, event, outcome))| Receipt {
        event,
        at: Duration::from_secs(at),
        incarnation,
        outcome,
    });
    Ledger { receipts: receipts.collect(), requests: 10 }
}

fn published() -> BTreeSet<EventName> {
    [event(1, 0), event(1, 1), event(1, 2), event(2, 0), event(2, 1)].into()
}

fn dead_letters() -> BTreeSet<EventName> {
    [event(2, 0)].into()
}

/// Returns a silence that never ends. The arguments are in seconds.
fn silence(acknowledged: u64, complete: u64) -> Silence {
    let [acknowledged, complete] = [acknowledged, complete].map(Duration::from_secs);
    Silence { acknowledged, complete, ends: Duration::MAX }
}

#[track_caller]
fn assert_violation<T: fmt::Debug>(result: anyhow::Result<T>, expected: &str) {
    let text = result.expect_err("the check should reject the modified ledger").to_string();
    assert!(text.contains(expected), "{text}");
}

#[test]
fn correct_ledger_passes_every_check() {
    let ledger = ledger();
    ledger.check_complete(&published(), &dead_letters()).unwrap();
    ledger.check_order().unwrap();
    ledger.check_dead_letters(&dead_letters()).unwrap();
    assert_eq!(ledger.check_repeats(WINDOW).unwrap(), 2);
    ledger.check_silences(&[silence(9, 10)], &BTreeMap::new()).unwrap();
    assert_eq!((ledger.accepted().len(), ledger.repeats()), (4, 3));
}

#[test]
fn detects_skipped_and_unpublished_events() {
    let mut skipped = ledger();
    skipped.receipts.pop();
    assert_violation(skipped.check_complete(&published(), &dead_letters()), "skipped, first 1-2");
    assert_violation(ledger().check_complete(&published(), &BTreeSet::new()), "skipped, first 2-0");
    let mut known = published();
    known.remove(&event(1, 0));
    assert_violation(ledger().check_complete(&known, &dead_letters()), "not published");
}

#[test]
fn detects_out_of_order_delivery() {
    let mut swapped = ledger();
    swapped.receipts[0].event = event(1, 1);
    swapped.receipts[3].event = event(1, 0);
    assert_violation(swapped.check_order(), "1-0 was accepted after");
}

#[test]
fn detects_incorrect_dead_letters() {
    let with = |extra| dead_letters().into_iter().chain([extra]).collect();
    assert_violation(
        ledger().check_dead_letters(&with(event(1, 0))),
        "1-0 was delivered and is a dead letter",
    );
    assert_violation(ledger().check_dead_letters(&with(event(1, 9))), "never rejected");
    assert_violation(ledger().check_dead_letters(&BTreeSet::new()), "not dead-lettered");
}

#[test]
fn detects_redelivery_beyond_window_or_without_kill() {
    assert_violation(ledger().check_repeats(WINDOW - 1), "2 events were redelivered");
    let mut repeated = ledger();
    repeated.receipts[9].event = event(1, 1);
    assert_violation(repeated.check_repeats(WINDOW), "1-1 was redelivered without a kill");
}

#[test]
fn late_response_allows_retry_but_counts_towards_window() {
    let mut late = ledger();
    late.receipts[7].outcome = Outcome::AcceptedLate;
    late.receipts[3].outcome = Outcome::AcceptedLate;
    assert_eq!(late.check_repeats(WINDOW).unwrap(), 2);
    assert_violation(late.check_repeats(WINDOW - 1), "2 events were redelivered");
}

#[test]
fn detects_delivery_while_paused() {
    assert_violation(ledger().check_silences(&[silence(8, 9)], &BTreeMap::new()), "arrived during");
    let new = [(event(1, 2), Duration::from_millis(8_500))].into();
    assert_violation(ledger().check_silences(&[silence(8, 10)], &new), "number: 2");
}

#[test]
fn event_name_round_trips() {
    let name = event(7, 1_234);
    assert_eq!(name.to_string().parse::<EventName>().unwrap(), name);
    assert!("seven".parse::<EventName>().is_err());
}
