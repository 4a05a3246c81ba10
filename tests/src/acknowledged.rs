//! Producers that remember what was acknowledged, and what has to be true of it afterwards.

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

use crate::{
    client::{Client, assert_accounted, event},
    receiver::Receiver,
};

/// Longer than a fail-over takes.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const SOON: Duration = Duration::from_secs(5);
/// Pause after a refusal.
const RETRY: Duration = Duration::from_millis(5);

/// Id and position of the event that was acknowledged last.
pub type Newest = Option<(String, Position)>;

/// Producers of numbered events, each with keys of its own. A key has one event at a time, sent until it is acknowledged.
pub struct Producers {
    acknowledged: Arc<Mutex<BTreeMap<String, Position>>>,
    newest: watch::Sender<Newest>,
    flow: Arc<Mutex<Flow>>,
    failures: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    clients: watch::Sender<Vec<Client>>,
    tasks: JoinSet<()>,
}

/// Acknowledgements since a moment.
#[derive(Clone, Copy, Debug)]
pub struct Flow {
    begin: Instant,
    last: Instant,
    /// The longest time without one.
    pub pause: Duration,
    /// Their number in the first 5 s.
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
        if now - self.begin < SOON {
            self.soon += 1;
        }
    }
}

impl Producers {
    /// Starts `count` producers. Each has one of `clients`, and tries an event with the next ones after a failure.
    #[must_use]
    pub fn start(count: usize, event_type: &'static str, clients: Vec<Client>) -> Self {
        Self::start_at_pace(Duration::ZERO, 1, count, event_type, clients)
    }

    /// The same with a rest between the requests of a producer, and with `batch_events` keys in each request.
    #[must_use]
    pub fn start_at_pace(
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
        let mut producers =
            Self { acknowledged, newest, flow, failures, stop, clients, tasks: JoinSet::new() };
        for index in 0..count {
            let producer = Producer {
                index,
                batch_events,
                event_type,
                rest,
                clients: producers.clients.subscribe(),
                acknowledged: producers.acknowledged.clone(),
                newest: producers.newest.clone(),
                flow: producers.flow.clone(),
                failures: producers.failures.clone(),
                stop: producers.stop.clone(),
            };
            producers.tasks.spawn(producer.run());
        }
        producers
    }

    /// Has the producers go on with these.
    pub fn use_clients(&self, clients: Vec<Client>) {
        self.clients.send_replace(clients);
    }

    /// Closed when the producers have finished.
    #[must_use]
    pub fn newest(&self) -> watch::Receiver<Newest> {
        self.newest.subscribe()
    }

    /// Waits until so many events are acknowledged in all.
    ///
    /// # Errors
    /// If that takes too long.
    pub async fn reach(&self, events: usize, deadline: Duration) -> anyhow::Result<()> {
        eventually("acknowledgements", deadline, async || {
            let acknowledged = self.count();
            ensure!(acknowledged >= events, "{acknowledged} of {events} acknowledged");
            Ok(())
        })
        .await
    }

    /// The longest time without an acknowledgement since the last call.
    #[must_use]
    pub fn longest_pause(&self) -> Duration {
        self.flow().pause
    }

    /// The acknowledgements since the last call of this or of [`Self::longest_pause`].
    #[must_use]
    pub fn flow(&self) -> Flow {
        std::mem::replace(&mut *self.flow.lock(), Flow::begin())
    }

    /// Lets so much time pass, and waits until `events` more are acknowledged after it.
    ///
    /// # Errors
    /// If that takes longer than `deadline` after the time.
    pub async fn go_on(&self, time: Duration, events: usize, deadline: Duration) -> anyhow::Result<()> {
        sleep(time).await;
        self.reach(self.count() + events, deadline).await
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.acknowledged.lock().len()
    }

    /// Attempts that were refused, broken or not answered in time; their events were sent again.
    #[must_use]
    pub fn failures(&self) -> usize {
        self.failures.load(Ordering::Relaxed)
    }

    /// The partition of the events: those of one account are in one. None before the first acknowledgement.
    #[must_use]
    pub fn partition(&self) -> Option<u32> {
        self.acknowledged.lock().values().next().map(|position| position.partition)
    }

    /// Ends the producers; the positions of all acknowledged events, by id.
    ///
    /// # Errors
    /// If a producer has panicked.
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
                let client = {
                    let clients = self.clients.borrow();
                    clients[next % clients.len()].clone()
                };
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

    /// Answers the events that have no position.
    fn note_acknowledged(
        &self,
        events: Vec<CloudEvent>,
        positions: Vec<Option<Position>>,
    ) -> Vec<CloudEvent> {
        assert_eq!(events.len(), positions.len(), "one result for each event");
        let mut refused = Vec::new();
        for (event, position) in events.into_iter().zip(positions) {
            if let Some(position) = position {
                self.newest.send_replace(Some((event.id.clone(), position)));
                self.acknowledged.lock().insert(event.id, position);
                self.flow.lock().add();
            } else {
                refused.push(event);
            }
        }
        refused
    }
}

/// A position for each event that was stored; none at all if the call failed.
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

/// Every acknowledged event is stored once, at the position that was acknowledged.
///
/// # Errors
/// If one is not.
pub async fn check_stored(client: &Client, acknowledged: &BTreeMap<String, Position>) -> anyhow::Result<()> {
    let wrong = find_misplaced(client, acknowledged).await?;
    ensure!(wrong.is_empty(), "{} events are wrong in the log, the first: {}", wrong.len(), wrong[0]);
    Ok(())
}

/// A line for each event that is stored twice, and for each acknowledged one that is not where it was said to be.
///
/// # Errors
/// If the log cannot be read.
pub async fn find_misplaced(
    client: &Client,
    acknowledged: &BTreeMap<String, Position>,
) -> anyhow::Result<Vec<String>> {
    let (mut stored, mut wrong) = (BTreeMap::new(), Vec::new());
    for found in client.read_all().await? {
        let event = found.event.context("a stored event")?;
        let position = found.position.context("a position")?;
        if let Some(before) = stored.insert(event.id.clone(), position) {
            wrong.push(format!("{} is stored twice: at {before:?} and {position:?}", event.id));
        }
    }
    for (id, position) in acknowledged {
        if stored.get(id) != Some(position) {
            wrong.push(format!("{id} was acknowledged at {position:?}, found {:?}", stored.get(id)));
        }
    }
    Ok(wrong)
}

/// Waits until the receiver has every acknowledged event.
///
/// # Errors
/// If that takes too long.
pub async fn check_delivered(
    receiver: &Receiver,
    acknowledged: &BTreeMap<String, Position>,
    deadline: Duration,
) -> anyhow::Result<()> {
    eventually("delivery of everything acknowledged", deadline, async || {
        let delivered: BTreeSet<String> = receiver.delivered().into_iter().map(|event| event.id).collect();
        let missing = acknowledged.keys().filter(|id| !delivered.contains(*id)).count();
        ensure!(missing == 0, "{missing} of {} are missing", acknowledged.len());
        Ok(())
    })
    .await
}

/// Waits until the subscription has delivered all that it matched, and nothing else became of any event.
///
/// # Errors
/// If that takes too long.
pub async fn check_settled(client: &Client, subscription: &str, deadline: Duration) -> anyhow::Result<()> {
    eventually("an empty backlog", deadline, async || {
        let stats = client.stats(subscription).await?;
        assert_accounted(&stats);
        ensure!(stats.pending == 0 && stats.delivered == stats.matched, "{stats:?}");
        Ok(())
    })
    .await
}

/// First deliveries of each key came in the order of its events. The number of repeats.
///
/// # Errors
/// If an event came before an earlier one of its key.
pub fn check_order(receiver: &Receiver) -> anyhow::Result<usize> {
    let (late, repeats) = find_late(receiver);
    ensure!(late.is_empty(), "{} events came after later ones, the first: {}", late.len(), late[0]);
    Ok(repeats)
}

/// Events whose first delivery came after that of a later event of their key, and the number of repeats.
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
