//! The memory budget. An account with hanging sinks cannot use other accounts' shares.

use futures_util::FutureExt;

use super::*;

const HANGING: usize = 100;
const BACKLOG: usize = 150;
const NODE_BYTES: usize = 4 << 20;
const ACCOUNT_BYTES: usize = 1 << 20;
const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Sets a budget several times smaller than the windows of 100 subscriptions.
fn setup() -> Setup {
    let mut setup = Setup::default();
    setup.delivery.window_events = 64;
    (setup.delivery.memory_bytes, setup.delivery.account_memory_bytes) = (NODE_BYTES, ACCOUNT_BYTES);
    setup
}

impl World {
    fn memory_used(&self) -> usize {
        let used = self.delivery.context.limits.memory.used();
        assert!(used <= NODE_BYTES, "{used} bytes are held");
        used
    }

    async fn memory_when(&self, enough: impl Fn(usize) -> bool) {
        let mut ticks = interval(Duration::from_millis(2));
        let waited = async {
            while !enough(self.memory_used()) {
                ticks.tick().await;
            }
        };
        timeout(DEADLINE, waited).await.unwrap_or_else(|_| panic!("{} bytes are held", self.memory_used()));
    }

    /// Switches to a new account and returns the previous account's key.
    async fn switch_to_new_account(&mut self) -> String {
        let account = self.catalog.create_account("other").await.unwrap();
        let key = NewKey::generate(&**Environment::system().random(), fanfare_catalog::Role::Admin);
        self.catalog.create_key(account.id, &key).await.unwrap();
        std::mem::replace(&mut self.key, key.text.expose().to_owned())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hanging_sinks_stay_within_their_account_budget_and_delay_no_other_account() {
    let mut world = World::with(setup()).await;
    world.create_type("order", None).await;
    world.publish("order", &KEYS, 0..BACKLOG).await;
    let mut hanging = Vec::new();
    for number in 0..HANGING {
        let name = format!("hanging-{number}");
        world.sink(&name).hang();
        let sink = world.create_sink(&name).await;
        let subscription = world.subscribe_to(&sink, &["order"], StartAt::Earliest).await;
        hanging.push((world.sink(&name), subscription));
    }
    for (sink, _) in &hanging {
        let begun = sink.attempts_when(|attempts| attempts.running > 0);
        timeout(DEADLINE, begun).await.expect("every subscription has an event in flight");
    }
    let held = world.memory_used();
    assert!((ACCOUNT_BYTES / 2..=ACCOUNT_BYTES).contains(&held), "{held} bytes are held");

    world.switch_to_new_account().await;
    let healthy = world.subscribe("healthy", &["order"]).await;
    for start in (0..1_000).step_by(50) {
        world.publish("order", &KEYS, start..start + 50).await;
        assert!(world.memory_used() <= 2 * ACCOUNT_BYTES);
    }
    assert_eq!(world.settled(&healthy, 1_000).await.delivered, 1_000);
    assert!(hanging.iter().all(|(sink, _)| sink.delivered().is_empty()));

    for (sink, _) in &hanging {
        sink.up();
    }
    for (sink, subscription) in &hanging {
        assert_eq!(world.settled(subscription, BACKLOG as u64).await.delivered, BACKLOG as u64);
        check_order(&sink.delivered());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_that_waited_for_memory_goes_out_after_a_pause_is_acknowledged() {
    let world = World::with(setup()).await;
    let paused = world.subscribe("paused", &["order"]).await;
    let limits = world.delivery.context.limits.memory.of(paused.account);
    let mut taken = vec![limits.request(0).await];
    while let Some(more) = limits.request(0).now_or_never() {
        taken.push(more);
    }
    world.publish("order", &KEYS, 0..20).await;
    world.stats_when(&paused, |stats| stats.matched == 20).await;
    let running = async {
        while world.delivery.context.sinks.running_requests().is_empty() {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, running).await.expect("an attempt has its permit and waits for memory");
    world.catalog.set_paused(world.tenant(), paused.id, true).await.unwrap();
    world.delivery.reconciled(paused.account, paused.id).await.unwrap();
    drop(taken);
    let ended = async {
        while !world.delivery.context.sinks.running_requests().is_empty() {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, ended).await.expect("the attempt releases its permit");
    assert_eq!(world.sink("paused").attempts().started, 0);
    world.catalog.set_paused(world.tenant(), paused.id, false).await.unwrap();
    assert_eq!(world.settled(&paused, 20).await.delivered, 20);
    check_order(&world.sink("paused").delivered());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_is_released_on_delete_repoint_outage_and_shutdown() {
    let world = World::with(setup()).await;
    let mut subscriptions = Vec::new();
    for name in ["deleted", "repointed", "down", "stopped"] {
        world.sink(name).hang();
        subscriptions.push(world.subscribe(name, &["order"]).await);
    }
    world.publish("order", &KEYS, 0..BACKLOG).await;
    for subscription in &subscriptions {
        world.stats_when(subscription, |stats| stats.matched == BACKLOG as u64).await;
    }
    let tenant = world.tenant();
    let held = world.memory_used();
    world.catalog.delete_subscription(tenant, subscriptions[0].id).await.unwrap();
    world.memory_when(|used| used < held).await;

    let other = world.create_sink("other").await;
    let repointed = subscription(&other, &["order"]);
    world.catalog.update_subscription(tenant, subscriptions[1].id, repointed, None).await.unwrap();
    world.sink("repointed").down();
    assert_eq!(world.settled(&subscriptions[1], BACKLOG as u64).await.pending, 0);
    world.sink("down").down();
    world.stats_when(&subscriptions[2], |stats| stats.state == State::SinkDown).await;
    let held = world.memory_used();
    assert!(held > 0, "one sink hangs");

    let memory = world.delivery.context.limits.memory.clone();
    world.delivery.shutdown(Duration::ZERO).await;
    drop(world);
    assert_eq!(memory.used(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_subscription_frees_its_state_machine_and_keeps_its_counters() {
    let world = World::new().await;
    let orders = world.subscribe("orders", &["order"]).await;
    let slots = world.delivery.slots.borrow().clone();
    let attached = || slots.values().find_map(|slot| slot.subscription(orders.account, orders.id)).unwrap();
    for round in 1..=3 {
        world.publish("order", &KEYS, round * 10 - 10..round * 10).await;
        world
            .stats_when(&orders, |stats| {
                stats.delivered == round as u64 * 10 && attached().lock().machine.awake().is_none()
            })
            .await;
    }
    assert_eq!(sorted(&world.sink("orders").delivered()), Vec::from_iter(0..30));
    assert!(size_of_val(&*attached()) <= 320, "{} bytes", size_of_val(&*attached()));
}
