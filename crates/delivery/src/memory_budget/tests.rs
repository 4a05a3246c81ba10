//! Tests that the budget is enforced and that all memory is released.

use futures_util::FutureExt;

use super::*;

const NODE_BYTES: usize = 64 << 20;
const ACCOUNT_BYTES: usize = 4 << 20;
const EVENT: &[u8] = &[7; 10_000];

fn budget() -> MemoryBudget {
    MemoryBudget::with_limits(NODE_BYTES, ACCOUNT_BYTES)
}

fn account(number: u8) -> AccountId {
    AccountId::from_bytes([number; 16])
}

fn copies(memory: &AccountMemory) -> Vec<Bytes> {
    let copy = || memory.try_hold(EVENT.len(), || Bytes::from_static(EVENT));
    std::iter::from_fn(copy).collect()
}

#[test]
fn events_hold_their_memory_until_the_last_copy_of_their_bytes_is_dropped() {
    let budget = budget();
    let mut events = copies(&budget.of(account(1)));
    assert_eq!(events.len(), ACCOUNT_BYTES / 2 / (EVENT.len() + OVERHEAD_BYTES));
    let sent = events.pop().expect("there are some").slice(5..6);
    drop(events);
    assert_eq!((budget.used(), &*sent), (EVENT.len() + OVERHEAD_BYTES, &EVENT[..1]));
    drop(sent);
    assert_eq!(budget.used(), 0);
}

#[tokio::test]
async fn subscription_without_events_gets_one_while_others_of_its_account_hold_all() {
    let budget = budget();
    let memory = budget.of(account(1));
    let held = copies(&memory);
    let mut waiting = ReadMemory::new(memory.clone(), None);
    assert!(waiting.try_copy(EVENT).is_none() && waiting.is_short());
    assert!(!waiting.wait_for_single_event().await, "the subscription has other events to deliver");
    waiting.takes_single_event = true;
    assert!(waiting.wait_for_single_event().await);
    let single = waiting.try_copy(EVENT).expect("its memory is granted");
    assert!(waiting.try_copy(EVENT).is_none(), "one and no more");
    drop((held, single, waiting));
    assert_eq!(budget.used(), 0);
}

#[tokio::test]
async fn released_memory_and_unused_grants_go_to_waiters() {
    let budget = budget();
    let memory = budget.of(account(1));
    let mut held = copies(&memory);
    let mut first = Box::pin(memory.clone().turn());
    let mut second = Box::pin(memory.clone().turn());
    assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());
    held.truncate(held.len() - 7);
    let granted = (&mut first).now_or_never().expect("its turn has come");
    assert!((&mut second).now_or_never().is_none());
    let mut read = ReadMemory::new(memory, Some(granted));
    assert!(read.try_copy(EVENT).is_some());
    drop(read);
    assert!(second.now_or_never().is_some());
    drop(held);
    assert_eq!(budget.used(), 0);
}

#[test]
fn event_larger_than_the_account_budget_is_eventually_admitted() {
    let budget = MemoryBudget::with_limits(1 << 20, 1 << 20);
    let memory = budget.of(account(1));
    let event = memory.try_hold(3 << 20, || Bytes::from(vec![0; 3 << 20]));
    assert!(event.is_some() && memory.request(3 << 20).now_or_never().is_some());
}

#[test]
fn parked_keys_have_an_account_limit_and_a_subscription_minimum() {
    let budget = budget();
    let memory = budget.of(account(1));
    let parked =
        |reservation: &mut ParkedKeyReservation| (0..PARKED_KEYS_MAX).find(|&keys| !reservation.resize(keys));
    let mut reservations = [memory.parked_key_reservation(), memory.parked_key_reservation()];
    let first = parked(&mut reservations[0]).expect("one account does not get all");
    assert!((PARKED_KEYS_MAX / 10..=PARKED_KEYS_MAX / 8).contains(&first), "{first}");
    assert_eq!(parked(&mut reservations[1]), Some(PARKED_KEYS_MIN));
    assert_eq!(parked(&mut budget.of(account(2)).parked_key_reservation()), Some(first));
    assert!(
        reservations[0].resize(0) && reservations[1].resize(PARKED_KEYS_MIN),
        "the reservation is released"
    );
    drop(reservations);
    assert_eq!(budget.0.parked_keys.used(), 0);
}

#[test]
fn greedy_accounts_leave_memory_for_the_next_account() {
    let budget = budget();
    let greedy: Vec<_> = (0..10).map(|number| copies(&budget.of(account(number)))).collect();
    assert_eq!(copies(&budget.of(account(10))).len(), greedy[0].len());
    assert!(budget.used() <= NODE_BYTES);
}
