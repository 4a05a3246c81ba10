//! Producers that record which events were acknowledged, and checks that those events were stored and delivered.

mod stream;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use fanfare_proto::{cloudevents::v1::CloudEvent, v1::Position};
use fanfare_testkit::eventually;
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use self::stream::StreamProducer;
use crate::{
    client::{Client, assert_accounted, event},
    receiver::Receiver,
};

/// The timeout of a publish request. It is longer than a failover takes.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const FAULT_WINDOW: Duration = Duration::from_secs(5);
/// The delay before a failed publish is retried.
const RETRY: Duration = Duration::from_millis(5);

/// The ID and position of the most recently acknowledged event.
pub type Newest = Option<(String, Position)>;

/// A group of producers that publish numbered events, each with its own keys. A unary producer has one event per key in
/// flight, which it retries until it is acknowledged. For pipelined producers, see [`Self::add_streams`].
pub struct Producers {
    acknowledged: Arc<Mutex<BTreeMap<String, Position>>>,
    newest: watch::Sender<Newest>,
    flow: Arc<Mutex<Flow>>,
    failures: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    clients: watch::Sender<Vec<Client>>,
    rejected: Arc<Mutex<BTreeSet<String>>>,
    tasks: JoinSet<()>,
}

/// Acknowledgement statistics for a period of time.
#[derive(Clone, Copy, Debug)]
pub struct Flow {
    begin: Instant,
    last: Instant,
    /// The longest gap between acknowledgements.
    pub pause: Duration,
    /// The number of acknowledgements in the first 5 seconds.
    pub soon: usize,
}

impl Flow {
    fn begin() -> Self {
        let now = Instant::now();
        Self { begin: now, last: now, pause: Duration::ZERO, soon: 0 }
    }

    fn add(&mut self) {
        let now = Instant::now();
        self.pause = self.pause.max(now - self.last);
        self.last = now;
        if now - self.begin < FAULT_WINDOW {
            self.soon += 1;
        }
    }
}

impl Producers {
    /// Starts `count` producers. Each starts with one of `clients` and retries with the next one after a failure.
    #[must_use]
    pub fn start(count: usize, event_type: &'static str, clients: Vec<Client>) -> Self {
        Self::start_with_delay(Duration::ZERO, 1, count, event_type, clients)
    }

    /// Like [`Self::start`], but sends `batch_events` events per request, one per key, and pauses for `rest` between
    /// batches.
    #[must_use]
    pub fn start_with_delay(
        rest: Duration,
        batch_events: usize,
        count: usize,
        event_type: &'static str,
        clients: Vec<Client>,
    ) -> Self {
        let clients = watch::Sender::new(clients);
        let (acknowledged, stop) = (Arc::default(), Arc::default());
        let flow = Arc::new(Mutex::new(Flow::begin()));
        let (newest, failures) = (watch::Sender::default(), Arc::default());
        let (rejected, tasks) = (Arc::default(), JoinSet::new());
        let mut producers = Self { acknowledged, newest, flow, failures, stop, clients, rejected, tasks };
        for _ in 0..count {
            let producer = producers.next_producer(rest, batch_events, event_type);
            producers.tasks.spawn(producer.run());
        }
        producers
    }

    /// Adds `count` producers that use `PublishStream`. Each sends a request every `rest` without waiting for results,
    /// and regularly moves on to the next node.
    pub fn add_streams(
        &mut self,
        rest: Duration,
        batch_events: usize,
        count: usize,
        event_type: &'static str,
    ) {
        for _ in 0..count {
            let producer = self.next_producer(rest, batch_events, event_type);
            self.tasks.spawn(StreamProducer::new(producer, self.rejected.clone()).run());
        }
    }

    fn next_producer(&self, rest: Duration, batch_events: usize, event_type: &'static str) -> Producer {
        Producer {
            index: self.tasks.len(),
            batch_events,
            event_type,
            rest,
            clients: self.clients.subscribe(),
            acknowledged: self.acknowledged.clone(),
            newest: self.newest.clone(),
            flow: self.flow.clone(),
            failures: self.failures.clone(),
            stop: self.stop.clone(),
        }
    }

    /// Returns the IDs of the events that a stream rejected and that were never resent. None of them may be stored.
    #[must_use]
    pub fn rejected(&self) -> BTreeSet<String> {
        self.rejected.lock().clone()
    }

    /// Replaces the clients that the producers use.
    pub fn use_clients(&self, clients: Vec<Client>) {
        self.clients.send_replace(clients);
    }

    /// Subscribes to the most recently acknowledged event. The channel closes when the producers finish.
    #[must_use]
    pub fn newest(&self) -> watch::Receiver<Newest> {
        self.newest.subscribe()
    }

    /// Waits up to `deadline` until a total of `events` have been acknowledged.
    pub async fn reach(&self, events: usize, deadline: Duration) -> anyhow::Result<()> {
        eventually("acknowledgements", deadline, async || {
            let acknowledged = self.count();
            ensure!(acknowledged >= events, "{acknowledged} of {events} acknowledged");
            Ok(())
        })
        .await
    }

    /// Returns the longest gap between acknowledgements since the previous call.
    #[must_use]
    pub fn longest_pause(&self) -> Duration {
        self.flow().pause
    }

    /// Returns the statistics since the previous call to this method or [`Self::longest_pause`].
    #[must_use]
    pub fn flow(&self) -> Flow {
        std::mem::replace(&mut *self.flow.lock(), Flow::begin())
    }

    /// Sleeps for `time`, then waits up to `deadline` for `events` more acknowledgements.
    pub async fn wait_for_progress(
        &self,
        time: Duration,
        events: usize,
        deadline: Duration,
    ) -> anyhow::Result<()> {
        sleep(time).await;
        self.reach(self.count() + events, deadline).await
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.acknowledged.lock().len()
    }

    /// Returns the number of publish attempts that failed or timed out and were retried.
    #[must_use]
    pub fn failures(&self) -> usize {
        self.failures.load(Ordering::Relaxed)
    }

    /// Returns the partition that holds all of the account's events, or `None` before the first acknowledgement.
    #[must_use]
    pub fn partition(&self) -> Option<u32> {
        self.acknowledged.lock().values().next().map(|position| position.partition)
    }

    /// Stops the producers and returns the position of every acknowledged event, keyed by ID.
    pub async fn finish(mut self) -> anyhow::Result<BTreeMap<String, Position>> {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(producer) = self.tasks.join_next().await {
            producer?;
        }
        Ok(std::mem::take(&mut self.acknowledged.lock()))
    }
}

struct Producer {
    index: usize,
    batch_events: usize,
    event_type: &'static str,
    rest: Duration,
    clients: watch::Receiver<Vec<Client>>,
    acknowledged: Arc<Mutex<BTreeMap<String, Position>>>,
    newest: watch::Sender<Newest>,
    flow: Arc<Mutex<Flow>>,
    failures: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
}

impl Producer {
    async fn run(self) {
        let keys = self.index * self.batch_events..(self.index + 1) * self.batch_events;
        for number in 0_u64.. {
            let data = serde_json::json!({ "number": number });
            let numbered =
                |key| event(self.event_type, &format!("key-{key}-{number:06}"), &format!("key-{key}"), &data);
            let mut open: Vec<_> = keys.clone().map(numbered).collect();
            for next in self.index.. {
                if self.stop.load(Ordering::Relaxed) {
                    return;
                }
                let client = self.client(next);
                if let Ok(Some(positions)) = timeout(CALL_TIMEOUT, publish(&client, &open)).await {
                    open = self.note_acknowledged(open, positions);
                }
                if open.is_empty() {
                    break;
                }
                self.failures.fetch_add(1, Ordering::Relaxed);
                sleep(RETRY).await;
            }
            if !self.rest.is_zero() {
                sleep(self.rest).await;
            }
        }
    }

    fn client(&self, number: usize) -> Client {
        let clients = self.clients.borrow();
        clients[number % clients.len()].clone()
    }

    fn acknowledge(&self, id: String, position: Position) {
        self.newest.send_replace(Some((id.clone(), position)));
        self.acknowledged.lock().insert(id, position);
        self.flow.lock().add();
    }

    /// Records the events that have a position and returns the others.
    fn note_acknowledged(
        &self,
        events: Vec<CloudEvent>,
        positions: Vec<Option<Position>>,
    ) -> Vec<CloudEvent> {
        assert_eq!(events.len(), positions.len(), "one result for each event");
        let mut rejected = Vec::new();
        for (event, position) in events.into_iter().zip(positions) {
            if let Some(position) = position {
                self.acknowledge(event.id, position);
            } else {
                rejected.push(event);
            }
        }
        rejected
    }
}

/// Returns the position of each event that was stored, or `None` if the whole request failed.
async fn publish(client: &Client, events: &[CloudEvent]) -> Option<Vec<Option<Position>>> {
    if let [only] = events {
        return Some(vec![Some(client.publish(only.clone()).await.ok()?.position.expect("a position"))]);
    }
    let results = client.publish_batch(events.to_vec()).await.ok()?.into_iter();
    Some(
        results
            .map(|result| result.ok().map(|at| Position { partition: at.partition, offset: at.offset }))
            .collect(),
    )
}

/// Checks that every acknowledged event is stored exactly once, at the acknowledged position.
pub async fn check_stored(client: &Client, acknowledged: &BTreeMap<String, Position>) -> anyhow::Result<()> {
    let wrong = find_misplaced(client, acknowledged, &BTreeSet::new()).await?;
    ensure!(wrong.is_empty(), "{} events are duplicated or misplaced; first: {}", wrong.len(), wrong[0]);
    Ok(())
}

/// Returns a message for each event that is stored twice, is not at its acknowledged position, or is stored although it
/// is in `rejected`.
pub async fn find_misplaced(
    client: &Client,
    acknowledged: &BTreeMap<String, Position>,
    rejected: &BTreeSet<String>,
) -> anyhow::Result<Vec<String>> {
    let (mut stored, mut wrong) = (BTreeMap::new(), Vec::new());
    for found in client.read_all().await? {
        let event = found.event.context("a stored event")?;
        let position = found.position.context("a position")?;
        if let Some(before) = stored.insert(event.id.clone(), position) {
            wrong.push(format!("{} is stored twice: at {before:?} and {position:?}", event.id));
        }
    }
    for (id, position) in stored.iter().filter(|(id, _)| rejected.contains(*id)) {
        wrong.push(format!("{id} was rejected, but is stored at {position:?}"));
    }
    for (id, position) in acknowledged {
        if stored.get(id) != Some(position) {
            wrong.push(format!("{id} was acknowledged at {position:?}, found {:?}", stored.get(id)));
        }
    }
    Ok(wrong)
}

/// Waits up to `deadline` until the receiver has every acknowledged event.
pub async fn check_delivered(
    receiver: &Receiver,
    acknowledged: &BTreeMap<String, Position>,
    deadline: Duration,
) -> anyhow::Result<()> {
    eventually("delivery of all acknowledged events", deadline, async || {
        let delivered: BTreeSet<String> = receiver.delivered().into_iter().map(|event| event.id).collect();
        let missing = acknowledged.keys().filter(|id| !delivered.contains(*id)).count();
        ensure!(missing == 0, "{missing} of {} are missing", acknowledged.len());
        Ok(())
    })
    .await
}

/// Waits up to `deadline` until the subscription has delivered every event that it matched.
pub async fn check_settled(client: &Client, subscription: &str, deadline: Duration) -> anyhow::Result<()> {
    eventually("an empty backlog", deadline, async || {
        let stats = client.stats(subscription).await?;
        assert_accounted(&stats);
        ensure!(stats.pending == 0 && stats.delivered == stats.matched, "{stats:?}");
        Ok(())
    })
    .await
}

/// Checks that the first deliveries of each key arrived in order, and returns the number of redeliveries.
pub fn check_order(receiver: &Receiver) -> anyhow::Result<usize> {
    let (late, repeats) = find_late(receiver);
    ensure!(late.is_empty(), "{} events were delivered out of order; first: {}", late.len(), late[0]);
    Ok(repeats)
}

/// Returns the events that were first delivered after a later event of the same key, and the number of redeliveries.
#[must_use]
pub fn find_late(receiver: &Receiver) -> (Vec<String>, usize) {
    let (mut seen, mut last, mut late) = (BTreeSet::new(), BTreeMap::new(), Vec::new());
    let delivered = receiver.delivered();
    for event in &delivered {
        if seen.insert(event.id.clone()) {
            let before = last.insert(event.subject.clone(), event.id.clone());
            if before.is_some_and(|before| before > event.id) {
                late.push(event.id.clone());
            }
        }
    }
    (late, delivered.len() - seen.len())
}
