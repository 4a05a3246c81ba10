//! Delivers to eleven kinds of misbehaving receiver while the node is killed at random, then checks each receiver's
//! ledger.
//!
//! Set `FANFARE_CHAOS_EVENTS`, `FANFARE_CHAOS_KILLS` and `FANFARE_CHAOS_SEED` to vary the run.

mod plan;
mod producer;
mod stops;
mod verdict;

use std::{sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use fanfare_proto::v1::{DeliverySettings, Sink, WebhookSink, sink::Kind};
use fanfare_testkit::eventually;
use fanfare_tests::{
    client::{Client, assert_accounted},
    node::Node,
    receivers::{Behaviour, Receivers, SINK_TIMEOUT},
    rng::SharedRng,
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{MissedTickBehavior, interval},
};

use crate::{
    plan::{ACCOUNTS, BEHAVIOURS, EVENT_TYPE, Plan, SETTINGS, STOPS},
    producer::{Producer, Published},
    stops::{Stopped, Stops},
    verdict::{FinalState, Verdict},
};

/// The timeout for each wait. It is long because the receivers never stop misbehaving.
const DEADLINE: Duration = Duration::from_secs(240);
/// The maximum random delay between reaching a planned event count and the kill.
const KILL_DELAY_MS: u64 = 200;
/// The delay between polls of subscription statistics.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// An account, with a client that is replaced after each node restart.
struct Account {
    key: String,
    clients: watch::Sender<Client>,
    published: Arc<Published>,
    /// One subscription for each entry in [`BEHAVIOURS`].
    subscriptions: Vec<String>,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_arrive_in_order_despite_bad_receivers_and_kills() -> anyhow::Result<()> {
    let plan = Plan::from_environment()?;
    println!("{plan}");
    run(&plan).await.with_context(|| format!("to reproduce, set {plan}"))
}

async fn run(plan: &Plan) -> anyhow::Result<()> {
    let behaviours = (0..ACCOUNTS).flat_map(|_| BEHAVIOURS).chain([Behaviour::AcceptsAll; STOPS]);
    let receivers = Arc::new(Receivers::start(plan.seed, behaviours).await?);
    let mut node = Node::start(&SETTINGS).await?;
    let accounts = create_accounts(&node, &receivers).await?;
    let first = &accounts[0];
    let stops = Stops {
        clients: first.clients.subscribe(),
        published: first.published.clone(),
        receivers: receivers.clone(),
    };
    let to_stop = subscribe_to_stop(&first.client(), &receivers).await?;
    let (stop, stopped) = watch::channel(false);
    let mut producers = JoinSet::new();
    for (number, account) in accounts.iter().enumerate() {
        let producer = Producer {
            published: account.published.clone(),
            clients: account.clients.subscribe(),
            receivers: receivers.clone(),
            rng: SharedRng::new(plan.seed.wrapping_add(number as u64)),
            events: plan.events,
        };
        producers.spawn(producer.run(stopped.clone()));
    }
    let polls = async {
        let (mut polls, mut ticker) = (0, interval(POLL_INTERVAL));
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !*stopped.borrow() {
            for (account, subscription) in subscriptions(&accounts) {
                ticker.tick().await;
                // Ignore errors, because the node may be down.
                if let Ok(stats) = account.client().stats(subscription).await {
                    assert_accounted(&stats);
                    polls += 1;
                }
            }
        }
        anyhow::Ok(polls)
    };
    let incarnations = async {
        kill_repeatedly(plan, &mut node, &accounts, &receivers).await?;
        reach(&accounts, plan.events * ACCOUNTS).await?;
        wait_for_dead_letters(plan, &accounts).await
    };
    let events = async {
        let (silences, ()) = tokio::try_join!(stops.run(to_stop), incarnations)?;
        stop.send_replace(true);
        while let Some(producer) = producers.join_next().await {
            producer??;
        }
        Ok(silences)
    };
    let (polls, silences) = tokio::try_join!(polls, events)?;
    check_no_gap(&node).await?;
    wait_for_the_end(&accounts).await?;
    check_no_gap(&node).await?;

    for (silences, receiver) in silences.iter().zip(ACCOUNTS * BEHAVIOURS.len()..) {
        receivers.ledger(receiver).check_silences(silences, &accounts[0].published.events())?;
    }
    let mut verdict = Verdict::default();
    for (receiver, (account, subscription)) in subscriptions(&accounts).enumerate() {
        let client = account.client();
        let final_state = FinalState {
            behaviour: BEHAVIOURS[receiver % BEHAVIOURS.len()],
            ledger: receivers.ledger(receiver),
            stats: client.stats(subscription).await?,
            dead_letters: client.dead_letters(subscription).await?,
        };
        let place = || format!("{:?} of account {}", final_state.behaviour, receiver / BEHAVIOURS.len());
        verdict.add(&final_state, &account.published).with_context(place)?;
    }
    verdict.report(&format!(
        "{plan}: {polls} polls had consistent counters, {} paused subscriptions received nothing",
        silences.len()
    ))
}

/// Checks that the node's own accounting check reports no gap.
async fn check_no_gap(node: &Node) -> anyhow::Result<()> {
    let (_, metrics) = node.admin_get("/metrics").await?;
    let gaps = Vec::from_iter(
        metrics.lines().filter(|line| line.starts_with("fanfare_subscription_accounting_gap{")),
    );
    anyhow::ensure!(!gaps.is_empty() && gaps.iter().all(|line| line.ends_with(" 0")), "{gaps:#?}");
    Ok(())
}

impl Account {
    fn client(&self) -> Client {
        self.clients.borrow().clone()
    }
}

/// Returns every subscription with its account, in receiver order.
fn subscriptions(accounts: &[Account]) -> impl Iterator<Item = (&Account, &str)> {
    accounts.iter().flat_map(|account| account.subscriptions.iter().map(move |id| (account, id.as_str())))
}

async fn create_accounts(node: &Node, receivers: &Receivers) -> anyhow::Result<Vec<Account>> {
    let mut keys = vec![node.key()?];
    for number in 1..ACCOUNTS {
        keys.push(node.create_account(&format!("chaos-{number}"))?);
    }
    let mut accounts = Vec::new();
    for key in keys {
        let client = connect(node, &key).await?;
        client.create_type(EVENT_TYPE).await?;
        let mut subscriptions = Vec::new();
        for behaviour in BEHAVIOURS {
            let webhook = WebhookSink {
                destination: receivers.url(accounts.len() * BEHAVIOURS.len() + subscriptions.len()),
                batch_events: behaviour == Behaviour::AcceptsBatches,
                batch_events_max: if behaviour == Behaviour::AcceptsBatches { 50 } else { 0 },
                ..WebhookSink::default()
            };
            let delivery = DeliverySettings { timeout: Some(SINK_TIMEOUT.try_into()?), ..Default::default() };
            let kind = Some(Kind::Webhook(webhook));
            let sink = client.create_sink(Sink { kind, delivery: Some(delivery), ..Sink::default() }).await?;
            subscriptions.push(client.create_subscription(EVENT_TYPE, &sink).await?);
        }
        let (clients, published) = (watch::Sender::new(client), Arc::default());
        accounts.push(Account { key, clients, published, subscriptions });
    }
    Ok(accounts)
}

async fn subscribe_to_stop(client: &Client, receivers: &Receivers) -> anyhow::Result<Vec<Stopped>> {
    let mut stopped = Vec::new();
    for receiver in (ACCOUNTS * BEHAVIOURS.len()..).take(STOPS) {
        let webhook = WebhookSink { destination: receivers.url(receiver), ..WebhookSink::default() };
        let subscription = client.subscribe_webhook(EVENT_TYPE, webhook).await?;
        stopped.push(Stopped { subscription, receiver });
    }
    Ok(stopped)
}

async fn connect(node: &Node, key: &str) -> anyhow::Result<Client> {
    Client::connect(node.address().context("the node is not running")?, key).await
}

async fn kill_repeatedly(
    plan: &Plan,
    node: &mut Node,
    accounts: &[Account],
    receivers: &Receivers,
) -> anyhow::Result<()> {
    for events in &plan.kills {
        reach(accounts, *events).await?;
        node.kill_after(Duration::from_millis(plan.rng.below(KILL_DELAY_MS))).await?;
        receivers.begin_incarnation().await?;
        node.restart().await?;
        for account in accounts {
            account.clients.send_replace(connect(node, &account.key).await?);
        }
    }
    Ok(())
}

/// Waits until a total of `events` have been acknowledged. The deadline applies to each acknowledgement, because a long
/// run has minutes between kills.
async fn reach(accounts: &[Account], events: usize) -> anyhow::Result<()> {
    let acknowledged = || accounts.iter().map(|account| account.published.count()).sum::<usize>();
    while let before = acknowledged()
        && before < events
    {
        eventually("the next acknowledgement", DEADLINE, async || {
            ensure!(acknowledged() > before, "{before} of {events}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// Waits until all rejected events are dead-lettered. Publishing must continue meanwhile, because a rejection becomes
/// final only after the receiver has accepted another event.
async fn wait_for_dead_letters(plan: &Plan, accounts: &[Account]) -> anyhow::Result<()> {
    let rejects =
        BEHAVIOURS.iter().position(|behaviour| *behaviour == Behaviour::Rejects).context("listed")?;
    for account in accounts {
        eventually("all rejected events to be dead-lettered", DEADLINE, async || {
            let published = account.published.count();
            ensure!(published >= plan.events, "{published} of {} are published", plan.events);
            let rejected_count = account.published.rejected_by(BEHAVIOURS[rejects]) as u64;
            let stats = account.client().stats(&account.subscriptions[rejects]).await?;
            ensure!(stats.dead_lettered == rejected_count, "{rejected_count} were rejected: {stats:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn wait_for_the_end(accounts: &[Account]) -> anyhow::Result<()> {
    for (account, subscription) in subscriptions(accounts) {
        eventually("an empty backlog", DEADLINE, async || {
            let stats = account.client().stats(subscription).await?;
            assert_accounted(&stats);
            ensure!(stats.pending == 0, "{stats:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}
