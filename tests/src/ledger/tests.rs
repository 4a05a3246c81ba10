//! Each check passes a ledger that is right, and fails the same ledger with one thing changed.

use super::*;

const WINDOW: usize = 2;

fn event(key: u32, number: u32) -> EventName {
    EventName { key, number }
}

/// Key 1 is taken, of key 2 the first event is refused twice and the second taken; a kill repeats the last of each.
fn ledger() -> Ledger {
    let rows = [
        (1, event(1, 0), Answer::Accepted),
        (1, event(2, 0), Answer::Rejected),
        (1, event(1, 1), Answer::Failed),
        (1, event(1, 1), Answer::Accepted),
        (1, event(2, 0), Answer::Rejected),
        (1, event(2, 1), Answer::Accepted),
        (2, event(1, 1), Answer::Accepted),
        (2, event(2, 1), Answer::AcceptedUnheard),
        (2, event(2, 1), Answer::Accepted),
        (2, event(1, 2), Answer::Accepted),
    ];
    let receipts = (0..).zip(rows).map(|(at, (life, event, answer))| Receipt {
        event,
        at: Duration::from_secs(at),
        life,
        answer,
    });
    Ledger { receipts: receipts.collect(), requests: 10 }
}

fn published() -> BTreeSet<EventName> {
    [event(1, 0), event(1, 1), event(1, 2), event(2, 0), event(2, 1)].into()
}

fn letters() -> BTreeSet<EventName> {
    [event(2, 0)].into()
}

/// In seconds; it does not end.
fn silence(acknowledged: u64, complete: u64) -> Silence {
    let [acknowledged, complete] = [acknowledged, complete].map(Duration::from_secs);
    Silence { acknowledged, complete, ends: Duration::MAX }
}

#[track_caller]
fn assert_found<T: fmt::Debug>(found: anyhow::Result<T>, expected: &str) {
    let text = found.expect_err("a doctored ledger").to_string();
    assert!(text.contains(expected), "{text}");
}

#[test]
fn right_ledger_passes_every_check() {
    let ledger = ledger();
    ledger.check_complete(&published(), &letters()).unwrap();
    ledger.check_order().unwrap();
    ledger.check_letters(&letters()).unwrap();
    assert_eq!(ledger.check_repeats(WINDOW).unwrap(), 2);
    ledger.check_silences(&[silence(9, 10)], &BTreeMap::new()).unwrap();
    assert_eq!((ledger.accepted().len(), ledger.repeats()), (4, 3));
}

#[test]
fn skipped_and_invented_events_are_found() {
    let mut skipped = ledger();
    skipped.receipts.pop();
    assert_found(skipped.check_complete(&published(), &letters()), "skipped, first 1-2");
    assert_found(ledger().check_complete(&published(), &BTreeSet::new()), "skipped, first 2-0");
    let mut known = published();
    known.remove(&event(1, 0));
    assert_found(ledger().check_complete(&known, &letters()), "not published");
}

#[test]
fn acceptance_before_an_earlier_event_is_found() {
    let mut swapped = ledger();
    swapped.receipts[0].event = event(1, 1);
    swapped.receipts[3].event = event(1, 0);
    assert_found(swapped.check_order(), "1-0 was taken after");
}

#[test]
fn wrong_dead_letters_are_found() {
    let with = |extra| letters().into_iter().chain([extra]).collect();
    assert_found(ledger().check_letters(&with(event(1, 0))), "1-0 was delivered and is a dead letter");
    assert_found(ledger().check_letters(&with(event(1, 9))), "never refused for good");
    assert_found(ledger().check_letters(&BTreeSet::new()), "is no dead letter");
}

#[test]
fn repeats_beyond_the_window_or_without_a_kill_are_found() {
    assert_found(ledger().check_repeats(WINDOW - 1), "2 events came again");
    let mut repeated = ledger();
    repeated.receipts[9].event = event(1, 1);
    assert_found(repeated.check_repeats(WINDOW), "1-1 came again without a kill");
}

#[test]
fn a_late_answer_excuses_a_retry_and_not_a_repeat_beyond_the_window() {
    let mut late = ledger();
    late.receipts[7].answer = Answer::AcceptedLate;
    late.receipts[3].answer = Answer::AcceptedLate;
    assert_eq!(late.check_repeats(WINDOW).unwrap(), 2);
    assert_found(late.check_repeats(WINDOW - 1), "2 events came again");
}

#[test]
fn requests_in_a_silence_are_found() {
    assert_found(ledger().check_silences(&[silence(8, 9)], &BTreeMap::new()), "came in");
    let new = [(event(1, 2), Duration::from_millis(8_500))].into();
    assert_found(ledger().check_silences(&[silence(8, 10)], &new), "number: 2");
}

#[test]
fn names_are_read_as_they_are_written() {
    let name = event(7, 1_234);
    assert_eq!(name.to_string().parse::<EventName>().unwrap(), name);
    assert!("seven".parse::<EventName>().is_err());
}
