use super::*;

const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

async fn drain_to(world: &World, orders: &Subscription, sink: &str) {
    let change = NewSubscription {
        drains_old_sink: true,
        ..subscription(&*world.create_sink(sink).await, &["order"])
    };
    world.catalog.update_subscription(world.tenant(), orders.id, change, None).await.unwrap();
    world.delivery.reconciled(orders.account, orders.id).await.unwrap();
}

fn check_got(world: &World, sink: &str, expected: std::ops::Range<usize>) {
    let delivered = world.sink(sink).delivered();
    check_order(&delivered);
    assert_eq!(sorted(&delivered), Vec::from_iter(expected), "{sink}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_drained_sink_receives_exactly_its_own_events_across_a_crash() {
    let world = World::new().await;
    let orders = world.subscribe("first", &["order"]).await;
    world.sink("first").down();
    world.publish("order", &KEYS, 0..600).await;
    drain_to(&world, &orders, "second").await;
    world.publish("order", &KEYS, 600..620).await;
    drain_to(&world, &orders, "unused").await;
    drain_to(&world, &orders, "last").await;
    world.publish("order", &KEYS, 620..650).await;
    let world = world.crash().await;
    world.sink("first").up();
    assert_eq!(world.settled(&orders, 650).await.delivered, 650);
    for (sink, expected) in [("first", 0..600), ("second", 600..620), ("unused", 0..0), ("last", 620..650)] {
        check_got(&world, sink, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_parked_key_takes_no_later_event_to_the_old_sink() {
    let mut setup = Setup::default();
    setup.delivery.retry.attempts_max = None;
    let world = World::with(setup).await;
    let orders = world.subscribe("old", &["order"]).await;
    world.sink("old").fail_key(KeyHash::of("a"), busy("not now"));
    world.publish("order", &KEYS, 0..50).await;
    world.stats_when(&orders, |stats| stats.delivered == 40).await;
    drain_to(&world, &orders, "new").await;
    world.publish("order", &KEYS, 50..100).await;
    world.stats_when(&orders, |stats| stats.matched == 100).await;
    check_got(&world, "new", 0..0);
    let draining = || world.queries().draining_sink(orders.account, orders.id);
    assert_eq!(draining(), Some(orders.sink));
    world.sink("old").heal_key(KeyHash::of("a"));
    world.settled(&orders, 100).await;
    world.stats_when(&orders, |_| draining().is_none()).await;
    check_got(&world, "old", 0..50);
    check_got(&world, "new", 50..100);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_last_event_of_a_draining_sink_is_dead_lettered() {
    let world = World::new().await;
    let orders = world.subscribe("old", &["order"]).await;
    world.sink("old").down();
    world.publish("order", &["poison"], 0..1).await;
    drain_to(&world, &orders, "new").await;
    world.publish("order", &KEYS, 1..11).await;
    world.sink("old").fail_key(KeyHash::of("poison"), rejected());
    world.sink("old").up();
    assert_eq!(world.settled(&orders, 11).await.dead_lettered, 1);
    check_got(&world, "new", 1..11);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_a_sink_that_never_drains_moves_its_events() {
    let world = World::new().await;
    let orders = world.subscribe("old", &["order"]).await;
    world.sink("old").down();
    world.publish("order", &KEYS, 0..20).await;
    drain_to(&world, &orders, "new").await;
    world.publish("order", &KEYS, 20..40).await;
    world.catalog.delete_sink(world.tenant(), orders.sink).await.unwrap();
    world.settled(&orders, 40).await;
    check_got(&world, "new", 0..40);
}
