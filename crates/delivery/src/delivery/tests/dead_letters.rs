use fanfare_partition::{AccountFilter, AppendError, ReadError, Reason};

use super::*;
use crate::{
    DeadLetterFilter,
    dead_letters::{DeadLetterKey, DeadLetterRecord},
    query::DeadLetterOrder,
};

const KEYS: [&str; 5] = ["a", "b", "poison", "c", "d"];
const POISON: usize = 2;

pub(super) async fn dead_letters(world: &World, subscription: &Subscription) -> Vec<DeadLetter> {
    let query = DeadLetterQuery { subscription: Some(subscription.id), ..DeadLetterQuery::default() };
    world.queries().list_dead_letters(subscription.account, query).await.unwrap().dead_letters
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_key_is_parked_alone_and_becomes_dead_letters_after_its_last_attempt() {
    let world = World::new().await;
    let orders = world.subscribe("orders", &["order"]).await;
    let sink = world.sink("orders");
    sink.fail_key(KeyHash::of("poison"), busy("cannot accept it"));
    let mut poison = 0;
    let mut published = 0;
    // Other keys are delivered between the failures: two failures in a row would be an outage.
    while world.stats(&orders).dead_lettered < 3 {
        world.publish("order", &KEYS, published..published + 5).await;
        published += 5;
        poison += 1;
        world.stats_when(&orders, |stats| stats.delivered == published as u64 - poison).await;
        assert!(published < 5_000, "{:?}", world.stats(&orders));
    }
    sink.heal_key(KeyHash::of("poison"));
    let stats = world.settled(&orders, published as u64).await;
    assert_eq!(stats.reasons, BTreeMap::from([("attempts_exhausted", stats.dead_lettered)]));
    let delivered = sink.delivered();
    check_order(&delivered);
    let entries = dead_letters(&world, &orders).await;
    assert_eq!(entries.len() as u64, stats.dead_lettered);
    assert_eq!(
        entries.len() + delivered.len(),
        published,
        "each event is delivered or a dead letter, never both"
    );
    let expected = (0..entries.len()).map(|index| POISON + 5 * index).collect::<Vec<_>>();
    let stored = entries
        .iter()
        .map(|dead_letter| Event::parse(&dead_letter.event).unwrap().id.parse::<usize>().unwrap());
    assert_eq!(stored.collect::<Vec<_>>(), expected, "the oldest of the key, in order");
    assert!(
        entries
            .iter()
            .all(|dead_letter| (dead_letter.attempts, dead_letter.reason) == (4, "attempts_exhausted"))
    );
    assert!(entries[0].detail.contains("503") && entries[0].detail.contains("cannot accept it"));
    let again = world.queries().dead_letter(orders.account, &entries[0].id).await.unwrap();
    assert_eq!(again.as_ref(), Some(&entries[0]));
    assert_eq!(world.queries().dead_letter(orders.account, &"0".repeat(32)).await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_event_becomes_a_dead_letter_after_its_last_attempt() {
    let world = World::new().await;
    let orders = world.subscribe("orders", &["order"]).await;
    world.sink("orders").fail_key(KeyHash::of("poison"), busy("no"));
    world.publish("order", &["poison"], 0..1).await;
    assert_eq!(world.settled(&orders, 1).await.dead_lettered, 1);
    assert_eq!(world.sink("orders").attempts().started, 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_events_become_dead_letters_among_delivered_ones_and_are_listed_in_pages() {
    let world = World::new().await;
    let orders = world.subscribe("orders", &["order"]).await;
    let why = Failure::new(Failure::HTTP_STATUS, "bad request").with_status(400);
    world.sink("orders").fail_key(KeyHash::of("poison"), SinkOutcome::Rejected { why });
    world.publish("order", &KEYS, 0..100).await;
    let published = world.deliver_until_dead_lettered(&orders, 100, 20).await;
    let stats = world.settled(&orders, 100 + published).await;
    assert_eq!((stats.delivered, stats.reasons), (80 + published, BTreeMap::from([("rejected", 20)])));
    let (mut after, mut offsets) = (None, Vec::new());
    loop {
        let query = DeadLetterQuery { limit: 7, after, ..DeadLetterQuery::default() };
        let page = world.queries().list_dead_letters(orders.account, query).await.unwrap();
        assert!(page.dead_letters.len() <= 7);
        offsets.extend(page.dead_letters.into_iter().map(|dead_letter| dead_letter.offset));
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    assert_eq!(offsets.len(), 20);
    offsets.dedup();
    assert_eq!(offsets.len(), 20, "no dead letter is on two pages");
    let other = AccountId::from_bytes([9; 16]);
    let foreign = world.queries().list_dead_letters(other, DeadLetterQuery::default()).await.unwrap();
    assert!(foreign.dead_letters.is_empty(), "another account sees nothing");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn event_above_the_sinks_size_limit_becomes_a_dead_letter_and_the_next_is_delivered() {
    let world = World::new().await;
    let orders = world.subscribe("orders", &["order"]).await;
    let sink = world.sink("orders");
    let small = event("order", "a", 1, "{}");
    sink.set_capabilities(fanfare_sinks::Capabilities {
        event_bytes_max: small.len(),
        ..fanfare_sinks::Sink::capabilities(sink.as_ref())
    });
    world.append(vec![event("order", "a", 0, "{\"large\":true}"), small]).await;
    let stats = world.settled(&orders, 2).await;
    assert_eq!((stats.delivered, stats.reasons), (1, BTreeMap::from([("too_large", 1)])));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pinned_subscription_gets_valid_events_with_the_version_and_dead_letters_name_the_pointer() {
    let world = World::new().await;
    let tenant = world.tenant();
    let schema = r#"{"type":"object","properties":{"n":{"type":"integer"}},"required":["n"]}"#;
    world.catalog.create_schema(tenant, "order", "", schema).await.unwrap();
    world.create_type("order", Some("order")).await;
    let sink = world.create_sink("pinned").await;
    let mut new = subscription(&sink, &["order"]);
    new.types[0].schema_version = Some(1);
    let pinned = world.catalog.create_subscription(tenant, new, StartAt::Next).await.unwrap();
    world.delivery.reconciled(pinned.account, pinned.id).await.unwrap();
    world.append(vec![event("order", "a", 0, r#"{"n":1}"#), event("order", "a", 1, r#"{"n":"x"}"#)]).await;
    let stats = world.settled(&pinned, 2).await;
    assert_eq!((stats.delivered, stats.reasons), (1, BTreeMap::from([("schema_version", 1)])));
    let delivered = world.sink("pinned").delivered();
    assert_eq!(delivered[0].dataschema.as_deref(), Some("urn:fanfare:schema:order:1"));
    let entries = dead_letters(&world, &pinned).await;
    assert!(entries[0].detail.contains("/n"), "{}", entries[0].detail);
    assert_eq!(entries[0].attempts, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dataschema_published_before_the_type_had_a_schema_is_not_trusted() {
    let world = World::new().await;
    let claim = attribute("dataschema", "urn:fanfare:schema:order:1");
    world.append(vec![[event("order", "a", 0, "{}"), claim].concat()]).await;
    world.machine.clock.advance_ms(1_000);
    world.catalog.create_schema(world.tenant(), "order", "", r#"{"type":"integer"}"#).await.unwrap();
    world.create_type("order", Some("order")).await;
    let mut new = subscription(&*world.create_sink("pinned").await, &["order"]);
    new.types[0].schema_version = Some(1);
    let pinned = world.catalog.create_subscription(world.tenant(), new, StartAt::Earliest).await.unwrap();
    assert_eq!(world.settled(&pinned, 1).await.reasons, BTreeMap::from([("schema_version", 1)]));
}

pub(super) fn record<'a>(subscription: &Subscription, offset: u64, event: &'a [u8]) -> DeadLetterRecord<'a> {
    let Subscription { id, epoch, .. } = *subscription;
    DeadLetterRecord {
        key: DeadLetterKey { subscription: id, epoch, partition: 0, offset: Offset(offset) },
        append_time: Timestamp(0),
        time: Timestamp(0),
        attempts: 1,
        reason: Reason::Rejected,
        detail: "",
        event,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreadable_dead_letters_do_not_prevent_new_ones() {
    let mut setup = Setup { cache_bytes: 16 << 10, ..Setup::default() };
    setup.partition.segment_bytes = 16 << 10;
    setup.limit_dead_letters(150 << 10, 1 << 30);
    let world = World::with(setup).await;
    let orders = world.subscribe("orders", &["order"]).await;
    let event = [0; 1 << 10];
    for offset in 0..100 {
        let record = record(&orders, offset, &event);
        world.delivery.context.dead_letters.append(orders.account, KeyHash::of("a"), &record).await.unwrap();
    }
    world.damage("dead-letters");
    let unread = world.dead_letters.read(Offset::ZERO, AccountFilter::One(orders.account), 1 << 20).await;
    assert!(matches!(unread, Err(ReadError::DataLoss { .. })), "{unread:?}");

    let stream = &world.delivery.context.dead_letters;
    let append = async |offset| {
        stream.append(orders.account, KeyHash::of("a"), &record(&orders, offset, &event)).await
    };
    append(100).await.unwrap();
    let mut appended = 1;
    let rejection = loop {
        match append(100 + appended).await {
            Ok(()) => appended += 1,
            Err(error) => break error,
        }
        assert!(appended < 80, "unreadable dead letters count");
    };
    assert!(matches!(rejection, AppendError::OverQuota { .. }), "{rejection}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn page_of_large_dead_letters_ends_at_a_mebibyte_and_the_next_continues() {
    let world = World::new().await;
    let orders = world.subscribe("orders", &["order"]).await;
    let event = vec![0; 300 << 10];
    for offset in 0..8 {
        let record = record(&orders, offset, &event);
        world.delivery.context.dead_letters.append(orders.account, KeyHash::of("a"), &record).await.unwrap();
    }
    let (mut after, mut pages, mut offsets) = (None, Vec::new(), Vec::new());
    loop {
        let query = DeadLetterQuery { after, ..DeadLetterQuery::default() };
        let page = world.queries().list_dead_letters(orders.account, query).await.unwrap();
        pages.push(page.dead_letters.len());
        offsets.extend(page.dead_letters.iter().map(|dead_letter| dead_letter.offset.0));
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    assert_eq!((pages, offsets), (vec![3, 3, 2], (0..8).collect()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undecodable_dead_letter_is_an_error_that_names_its_offset() {
    let world = World::new().await;
    let orders = world.subscribe("orders", &["order"]).await;
    let stream = &world.delivery.context.dead_letters;
    let valid = record(&orders, 0, b"event");
    stream.append(orders.account, KeyHash::of("a"), &valid).await.unwrap();
    let mut unknown_version = record(&orders, 1, b"event").encode();
    unknown_version[4] = u8::MAX;
    let key = DeadLetterKey { offset: Offset(1), ..valid.key };
    let mut batch = RecordBatchBuilder::new(orders.account, 0);
    batch.push(&unknown_version, key.id(), KeyHash::of("a"));
    world.dead_letters.append(batch.finish()).unwrap().committed().await.unwrap();

    let list = async |after| {
        let query = DeadLetterQuery { after, ..DeadLetterQuery::default() };
        world.queries().list_dead_letters(orders.account, query).await
    };
    let first = list(None).await.unwrap();
    assert_eq!(first.dead_letters.len(), 1, "the page ends before the undecodable dead letter");
    let error = list(first.next).await.unwrap_err();
    let DeadLetterError::Read(ReadError::DataLoss { offsets, .. }) = &error else { panic!("{error}") };
    assert_eq!(*offsets, Offset(1)..Offset(2));
    assert!(error.to_string().contains("version 255"), "{error}");
    let id = format!("{:032x}", key.id().0);
    assert!(world.queries().dead_letter(orders.account, &id).await.is_err());
}

/// All pages: the number of dead letters on each, and the offsets of their events.
async fn pages(world: &World, account: AccountId, query: DeadLetterQuery) -> (Vec<usize>, Vec<u64>) {
    let (mut after, mut sizes, mut offsets) = (None, Vec::new(), Vec::new());
    loop {
        let query = DeadLetterQuery { after, ..query.clone() };
        let page = world.queries().list_dead_letters(account, query).await.unwrap();
        sizes.push(page.dead_letters.len());
        offsets.extend(page.dead_letters.iter().map(|dead_letter| dead_letter.offset.0));
        after = page.next;
        if after.is_none() {
            return (sizes, offsets);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sparse_dead_letters_are_listed_in_both_orders_with_bounded_page_cost() {
    let world = World::new().await;
    let orders = world.subscribe("orders", &["order"]).await;
    let rare = world.subscribe("rare", &["order"]).await;
    let stream = &world.delivery.context.dead_letters;
    let large = vec![0; 300 << 10];
    for offset in 0..50 {
        let dead_letter = match offset {
            0 | 20 | 21 | 49 => record(&rare, offset, b"event"),
            _ => record(&orders, offset, &large),
        };
        stream.append(orders.account, KeyHash::of("a"), &dead_letter).await.unwrap();
    }
    for (order, expected) in
        [(DeadLetterOrder::OldestFirst, [0, 20, 21, 49]), (DeadLetterOrder::NewestFirst, [49, 21, 20, 0])]
    {
        for limit in [1, 0] {
            let of_rare =
                DeadLetterQuery { subscription: Some(rare.id), order, limit, ..DeadLetterQuery::default() };
            let (sizes, offsets) = pages(&world, orders.account, of_rare).await;
            assert_eq!(offsets, expected, "{order:?}, {limit} on a page");
            assert!(sizes.len() > 2, "one call read the whole stream");
        }
        let reasons = [Reason::Retention].into();
        let filter = DeadLetterFilter { reasons, ..DeadLetterFilter::default() };
        let none = DeadLetterQuery { order, filter, ..DeadLetterQuery::default() };
        assert!(pages(&world, orders.account, none).await.1.is_empty());
    }
}
