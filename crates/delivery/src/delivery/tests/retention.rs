use fanfare_partition::AppendError;

use super::*;

const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_past_retention_become_dead_letters_before_the_log_is_trimmed() {
    let world = World::with(Setup::of_small_segments()).await;
    let orders = world.subscribe("orders", &["order"]).await;
    world.sink("orders").down();
    for start in (0..400).step_by(10) {
        world.publish("order", &KEYS, start..start + 10).await;
    }
    world.stats_when(&orders, |stats| stats.matched == 400 && stats.state == State::SinkDown).await;
    world.machine.clock.advance_ms(120_000);
    let stats = world.stats_when(&orders, |stats| stats.dead_lettered > 100).await;
    assert_eq!(stats.delivered, 0);
    let trimmed = async |partition: &Partition| {
        let mut positions = partition.positions();
        let trimmed = positions.wait_for(|positions| positions.log_start > Offset::ZERO).await.map(drop);
        trimmed.unwrap();
    };
    let home = world.catalog.view().account(orders.account).unwrap().account.shard.partitions[0];
    timeout(DEADLINE, trimmed(&world.events[usize::from(home)])).await.expect("the log is trimmed");
    world.sink("orders").up();
    let stats = world.settled(&orders, 400).await;
    assert_eq!(stats.delivered + stats.dead_lettered, 400);
    assert_eq!(stats.reasons, BTreeMap::from([("retention", stats.dead_lettered)]));
    let listed = world.queries().list_dead_letters(orders.account, DeadLetterQuery::default()).await.unwrap();
    assert_eq!(listed.dead_letters.len() as u64, stats.dead_lettered);
    check_order(&world.sink("orders").delivered());
    assert_eq!(world.stats(&orders).times.oldest_pending, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_follow_the_retention_of_their_own_stream() {
    let world = World::with(Setup::of_small_segments()).await;
    let orders = world.subscribe("orders", &["order"]).await;
    let why = Failure::new(Failure::HTTP_STATUS, "bad request").with_status(400);
    for key in KEYS {
        world.sink("orders").fail_key(KeyHash::of(key), SinkOutcome::Rejected { why: why.clone() });
    }
    for start in (0..100).step_by(10) {
        world.publish("order", &KEYS, start..start + 10).await;
    }
    world.deliver_until_dead_lettered(&orders, 100, 100).await;
    world.machine.clock.advance_ms(120_000);
    let mut ticks = interval(Duration::from_millis(5));
    let trimmed = async {
        loop {
            ticks.tick().await;
            let page =
                world.queries().list_dead_letters(orders.account, DeadLetterQuery::default()).await.unwrap();
            if page.dead_letters.len() < 100 {
                return;
            }
        }
    };
    timeout(DEADLINE, trimmed).await.expect("old dead letters are trimmed");
    assert_eq!(world.stats(&orders).dead_lettered, 100, "the counter stays");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_is_trimmed_while_progress_of_new_events_is_not_replicated() {
    let mut setup = Setup::of_small_segments();
    // Progress is replicated at half a window only.
    setup.delivery.advance_interval_ms = 600_000;
    let world = World::with(setup).await;
    let orders = world.subscribe("orders", &["order"]).await;
    let home = world.catalog.view().account(orders.account).unwrap().account.shard.partitions[0];
    let partition = &world.events[usize::from(home)];
    let replicated = || {
        partition.counters(orders.account, orders.id).map_or(0, |kept| kept.counters.settled.values().sum())
    };
    let mut published = 0;
    let mut waiting = 0;
    while published < 400 || waiting == 0 {
        world.publish("order", &KEYS, published..published + 1).await;
        published += 1;
        let count = published as u64;
        world.stats_when(&orders, |stats| stats.delivered == count && count - replicated() < 8).await;
        waiting = count - replicated();
    }
    world.machine.clock.advance_ms(120_000);
    let mut positions = partition.positions();
    let trimmed = positions.wait_for(|positions| positions.log_start > Offset::ZERO);
    timeout(DEADLINE, trimmed).await.expect("the log is trimmed").unwrap();
    assert_eq!(world.stats(&orders).dead_lettered, 0, "everything was delivered in time");
}

/// Appends an event of another account to the partition.
async fn flood(world: &World, partition: &Partition, number: usize) -> Result<(), AppendError> {
    let bytes = event("order", "flood", 100_000 + number, &format!("\"{}\"", "x".repeat(60)));
    let event = Event::parse(&bytes).unwrap();
    let shard = world.catalog.view().account(world.tenant().account()).unwrap().account.shard.clone();
    let mut batch = RecordBatchBuilder::new(AccountId::from_bytes([9; 16]), shard.epoch);
    batch.push(&bytes, event.id_hash(), event.key_hash());
    // The dedup window is short, and nothing within it is trimmed.
    world.machine.clock.advance_ms(20);
    partition.append(batch.finish())?.committed().await?;
    // The log is so small that the flood could spend its credit while the leader's thread waits for a core.
    let (slot, end) =
        (world.delivery.slot(partition).unwrap(), partition.positions().borrow().high_watermark);
    let seen = async {
        while slot.leader.borrow().as_ref().is_none_or(|leader| leader.fan_out_offset() < end) {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, seen).await.expect("the leader sees the event");
    Ok(())
}

fn setup_with_shares() -> Setup {
    let mut setup = Setup::of_small_segments();
    setup.partition.retention_ms = 100_000_000;
    setup.partition.retention_bytes = 64 << 10;
    setup.partition.quota = Some(Quota::Share { family_bytes_max: 32 << 10 });
    setup
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flood_is_rejected_between_retention_checks() {
    let mut setup = setup_with_shares();
    setup.intervals.retention_check_ms = 3_600_000;
    let world = World::with(setup).await;
    let orders = world.subscribe("orders", &["order"]).await;
    world.sink("orders").down();
    world.publish("order", &KEYS, 0..20).await;
    let (partition, mut number) = (world.home(&orders), 0);
    let rejection = loop {
        if let Err(error) = flood(&world, partition, number).await {
            break error;
        }
        assert!(partition.log_size_bytes() <= 80 << 10, "the flood continues");
        number += 1;
    };
    assert!(matches!(rejection, AppendError::OverQuota { .. }), "{rejection}");
    assert_eq!(world.stats(&orders).pending, 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flood_is_rejected_before_it_evicts_events_of_another_account() {
    let world = World::with(setup_with_shares()).await;
    let orders = world.subscribe("orders", &["order"]).await;
    let partition = world.home(&orders);
    let log_start = || partition.positions().borrow().log_start;
    for number in 0..400 {
        flood(&world, partition, number).await.expect("no other account needs the capacity");
    }
    timeout(DEADLINE, async {
        partition.positions().wait_for(|at| at.log_start > Offset::ZERO).await.map(drop)
    })
    .await
    .expect("the size trims the log")
    .unwrap();

    world.sink("orders").down();
    world.publish("order", &KEYS, 0..20).await;
    let mut numbers = 400..100_000;
    let rejection = loop {
        let number = numbers.next().expect("the flood is eventually rejected");
        if let Err(error) = flood(&world, partition, number).await {
            break error;
        }
    };
    assert!(matches!(rejection, AppendError::OverQuota { .. }), "{rejection}");
    world.publish("order", &KEYS, 20..40).await;
    let held = world.stats_when(&orders, |stats| stats.matched == 40).await;
    assert_eq!((held.pending, held.dead_lettered, held.expired), (40, 0, 0));

    let held_from = log_start();
    world.sink("orders").up();
    assert_eq!(world.settled(&orders, 40).await.delivered, 40);
    timeout(DEADLINE, async {
        partition.positions().wait_for(|at| at.log_start > held_from).await.map(drop)
    })
    .await
    .expect("the log is trimmed when nothing holds it back")
    .unwrap();
    let mut ticks = interval(Duration::from_millis(5));
    let taken = async {
        while flood(&world, partition, numbers.next().unwrap()).await.is_err() {
            ticks.tick().await;
        }
    };
    timeout(DEADLINE, taken).await.expect("the account may publish again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_node_neither_sends_nor_expires_events_until_restarted_unpaused() {
    let mut world = World::with(Setup::of_small_segments()).await;
    let orders = world.subscribe("orders", &["order"]).await;
    world.machine.setup.delivery.paused = true;
    let mut world = world.restart().await;
    for start in (0..400).step_by(10) {
        world.publish("order", &KEYS, start..start + 10).await;
        // Move all earlier events past retention before the next check.
        world.machine.clock.advance_ms(10_000);
        let matched = u64::try_from(start + 10).unwrap();
        world.stats_when(&orders, |stats| stats.matched == matched && stats.state == State::NodePaused).await;
    }
    let stats = world.stats(&orders);
    assert_eq!((stats.pending, stats.dead_lettered), (400, 0), "{stats:?}");
    assert!(world.sink("orders").delivered().is_empty());
    world.machine.setup.delivery.paused = false;
    let world = world.restart().await;
    let stats = world.settled(&orders, 400).await;
    assert!(stats.delivered > 0, "{stats:?}");
}
