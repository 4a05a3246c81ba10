//! A cluster with producers and a receiver, into which faults are injected one at a time.

use std::{
    cell::Cell,
    convert::Infallible,
    future::pending,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use fanfare_proto::v1::{GetClusterResponse, NodeState, ReplicaState, WebhookSink};
use fanfare_testkit::eventually;
use fanfare_tests::{
    acknowledged::Producers,
    client::Client,
    machine::{HOST, Machine},
    receiver::Receiver,
    variables::number,
};
use tokio::time::interval;

use crate::fault::{Fault, Target};

const EVENT_TYPE: &str = "test.faults.event";
const SETTINGS: [(&str, &str); 6] = [
    ("FANFARE_DELIVERY__ALLOW_HTTP", "true"),
    ("FANFARE_DELIVERY__ALLOW_CIDRS", "[\"10.83.0.0/24\"]"),
    ("FANFARE_PUBLISH__PARTITIONS", "4"),
    ("FANFARE_STORAGE__SEGMENT_BYTES", "4MiB"),
    ("FANFARE_STORAGE__POOL_SEGMENTS_MAX", "2"),
    ("FANFARE_STORAGE__RETENTION_BYTES", "256MiB"),
];
const DISK_BYTES: u64 = 1 << 30;
const UNARY_PRODUCERS: usize = 6;
/// These send five times as often as a unary producer, so that a leadership transfer finds several requests in flight.
const FAST_STREAMS: usize = 3;
/// These send a third as often, so that they are still sending new requests when an election ends.
const SLOW_STREAMS: usize = 18;
/// The delay between a unary producer's requests. It keeps requests in flight while letting a round fit in memory.
const REST_MS: u64 = 10;
/// The number of acknowledgements that shows that publishing works.
const EVENTS: usize = 100;
const DEADLINE: Duration = Duration::from_secs(60);
/// How often the leader is polled during a fault.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Three machines and their workload.
pub(crate) struct Cluster {
    pub(crate) machines: Vec<Machine>,
    /// One client per machine.
    pub(crate) clients: Vec<Client>,
    pub(crate) producers: Producers,
    pub(crate) receiver: Receiver,
    pub(crate) subscription: String,
}

/// The effects of one fault, from its injection until all nodes were healthy again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FaultEffects {
    /// Whether the fault took effect.
    pub(crate) took_effect: bool,
    /// The time until another node led the event partition, if that happened.
    pub(crate) moved: Option<Duration>,
    /// The longest gap between acknowledgements.
    pub(crate) pause: Duration,
    /// The number of failed publish attempts.
    pub(crate) failures: usize,
    /// The number of events acknowledged in the first 5 seconds.
    pub(crate) soon: usize,
    pub(crate) time: Duration,
}

impl Cluster {
    pub(crate) async fn start() -> anyhow::Result<Self> {
        let receiver = Receiver::start_at(HOST).await;
        let machines = Machine::start_three(DISK_BYTES, &SETTINGS).await?;
        let key = machines.iter().find_map(|machine| machine.node.key().ok()).context("a first key")?;
        let mut clients = Vec::new();
        for machine in &machines {
            clients.push(
                Client::connect(machine.node.address().context("the node is not running")?, &key).await?,
            );
        }
        let rest = Duration::from_millis(number("FANFARE_FAULTS_REST_MS", REST_MS)?);
        let batch = usize::try_from(number("FANFARE_FAULTS_BATCH", 1)?)?;
        ensure!(batch > 0, "FANFARE_FAULTS_BATCH must be at least 1");
        let webhook =
            WebhookSink { destination: receiver.url(), batch_events: batch > 1, ..WebhookSink::default() };
        clients[0].create_type(EVENT_TYPE).await?;
        let subscription = clients[0].subscribe_webhook(EVENT_TYPE, webhook).await?;
        let mut producers =
            Producers::start_with_delay(rest, batch, UNARY_PRODUCERS, EVENT_TYPE, clients.clone());
        producers.add_streams(rest / 5, batch, FAST_STREAMS, EVENT_TYPE);
        producers.add_streams(rest * 3, batch, SLOW_STREAMS, EVENT_TYPE);
        let cluster = Self { machines, clients, producers, receiver, subscription };
        cluster.wait_for_progress(Duration::ZERO).await?;
        Ok(cluster)
    }

    /// Injects a fault into a healthy cluster, and waits until it is healthy again.
    pub(crate) async fn run_fault(&mut self, fault: &Fault) -> anyhow::Result<FaultEffects> {
        let leader = self.wait_until_healthy().await?;
        let target = match fault.target {
            Target::Leader | Target::All => leader,
            Target::Follower => (leader + 1) % self.machines.len(),
        };
        let (started, failures) = (Instant::now(), self.producers.failures());
        let _before = self.producers.flow();
        let moved = Cell::new(None);
        let observer = self.clients[(target + 1) % self.machines.len()].clone();
        let (partition, address) = (self.partition()?, self.machines[leader].peer_address());
        let took_effect = tokio::select! {
            effective = fault.inject(self, target) => effective?,
            never = watch_leader(&observer, &partition, &address, &moved) => match never {},
        };
        self.wait_until_healthy().await?;
        self.wait_for_progress(Duration::ZERO).await?;
        let flow = self.producers.flow();
        Ok(FaultEffects {
            took_effect,
            moved: moved.get().map(|at: Instant| at.duration_since(started)),
            pause: flow.pause,
            failures: self.producers.failures() - failures,
            soon: flow.soon,
            time: started.elapsed(),
        })
    }

    /// Waits for `time`, then checks that events are being acknowledged.
    pub(crate) async fn wait_for_progress(&self, time: Duration) -> anyhow::Result<()> {
        self.producers.wait_for_progress(time, EVENTS, DEADLINE).await
    }

    /// Waits until every node is up and every replica is a voter. Returns the index of the event partition's leader.
    pub(crate) async fn wait_until_healthy(&self) -> anyhow::Result<usize> {
        eventually("a healthy cluster", DEADLINE, async || {
            let status = self.clients[0].cluster().await?;
            let is_up = |state: NodeState| state == NodeState::Up;
            ensure!(
                status.nodes.iter().all(|node| is_up(node.state()) && node.votes_in_catalog),
                "{status:?}"
            );
            let mut replicas = status.partitions.iter().flat_map(|partition| &partition.replicas);
            ensure!(replicas.all(|replica| replica.state() == ReplicaState::Voter), "{status:?}");
            ensure!(status.partitions.iter().all(|partition| partition.leader_id != 0), "{status:?}");
            self.leader(&status)
        })
        .await
    }

    /// Returns the index of the machine that leads the event partition.
    pub(crate) fn leader(&self, status: &GetClusterResponse) -> anyhow::Result<usize> {
        let address = leader_address(status, &self.partition()?)?;
        let machine = self.machines.iter().position(|machine| machine.peer_address() == address);
        machine.context("the leader's machine")
    }

    /// Returns the name of the partition that holds the events.
    pub(crate) fn partition(&self) -> anyhow::Result<String> {
        Ok(format!("events/{}", self.producers.partition().context("an acknowledged event")?))
    }
}

/// Records when `observer` first reports a partition leader other than the node at `address`.
async fn watch_leader(
    observer: &Client,
    partition: &str,
    address: &str,
    moved: &Cell<Option<Instant>>,
) -> Infallible {
    let mut samples = interval(POLL_INTERVAL);
    loop {
        samples.tick().await;
        let Ok(status) = observer.cluster().await else { continue };
        if leader_address(&status, partition).is_ok_and(|leader| leader != address) {
            moved.set(Some(Instant::now()));
            return pending().await;
        }
    }
}

fn leader_address<'a>(status: &'a GetClusterResponse, partition: &str) -> anyhow::Result<&'a str> {
    let partition = status.partitions.iter().find(|listed| listed.name == partition).context("listed")?;
    let node = status.nodes.iter().find(|node| node.id == partition.leader_id).context("a leader")?;
    Ok(&node.address)
}
