//! Measures the cost of finding an event's subscriptions among many that do not match.

use std::hint::black_box;

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use fanfare_benches::event;
use fanfare_delivery::{Filter, FilterIndex};
use fanfare_model::{AccountId, Event, Offset, SubscriptionId};

const EVENTS: u32 = 100;
const WANTED: &str = "com.acme.order.paid";
const ACCOUNT: AccountId = AccountId::from_bytes([0xac; 16]);

/// The kind of non-matching subscriptions: those of other accounts, or those for other event types in the same account.
#[derive(Clone, Copy)]
enum Others {
    Accounts,
    Types,
}

fn numbered(number: u32) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..4].copy_from_slice(&number.to_le_bytes());
    bytes
}

/// Builds an index with one subscription that matches the event and `count` that do not.
fn index(others: Others, count: u32) -> FilterIndex<u32> {
    let mut index = FilterIndex::default();
    let mut insert = |account, number: u32, event_type: &str| {
        let filter = Filter::of_types([event_type]);
        let offsets = Offset::ZERO..Offset(u64::MAX);
        let id = SubscriptionId::from_bytes(numbered(number));
        index.insert(account, id, number, [(offsets, &filter)]);
    };
    insert(ACCOUNT, 0, WANTED);
    for number in 1..=count {
        match others {
            Others::Accounts => insert(AccountId::from_bytes(numbered(number)), number, WANTED),
            Others::Types => insert(ACCOUNT, number, &format!("com.acme.other.type{number}")),
        }
    }
    index
}

fn matching(criterion: &mut Criterion) {
    let events: Vec<Vec<u8>> = (0..EVENTS).map(|number| event(number, WANTED)).collect();
    for (name, others) in [("accounts", Others::Accounts), ("types", Others::Types)] {
        let mut group =
            criterion.benchmark_group(format!("match 100 events among subscriptions of other {name}"));
        group.throughput(Throughput::Elements(EVENTS.into()));
        for count in [10, 1_000, 100_000] {
            let index = index(others, count);
            group.bench_function(BenchmarkId::from_parameter(count), |bencher| {
                bencher.iter(|| assert_eq!(matches(&index, &events), EVENTS));
            });
        }
        group.finish();
    }
}

fn wildcards(criterion: &mut Criterion) {
    let mut index = FilterIndex::default();
    for number in 0..10_000 {
        let filter = Filter::of_prefix(&format!("com.acme.part{}.", number % 100));
        index.insert(
            ACCOUNT,
            SubscriptionId::from_bytes(numbered(number)),
            number,
            [(Offset::ZERO..Offset(u64::MAX), &filter)],
        );
    }
    let events: Vec<_> =
        (0..EVENTS).map(|number| event(number, &format!("com.acme.part{number}.made"))).collect();
    let mut group = criterion.benchmark_group("match 100 events by wildcards");
    group.throughput(Throughput::Elements(EVENTS.into()));
    group.bench_function("100 of 10000", |bencher| {
        bencher.iter(|| assert_eq!(matches(&index, &events), 100 * EVENTS))
    });
    group.finish();
}

/// Counts the matches, treating each event as a separate batch.
fn matches(index: &FilterIndex<u32>, events: &[Vec<u8>]) -> u32 {
    let mut matches = 0;
    for bytes in events {
        let filters = index.account(black_box(ACCOUNT)).expect("the account has a subscription");
        let event_type = Event::type_of(black_box(bytes)).expect("an event");
        filters.match_event(event_type, Offset(1), |_| matches += 1);
    }
    matches
}

criterion_group!(benches, matching, wildcards);
criterion_main!(benches);
