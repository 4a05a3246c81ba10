//! Runs one seed against a three-node cluster in a single runtime. Machines and links fail while clients publish to all
//! nodes.

mod clients;
mod faults;
mod member;
mod observer;
mod operator;

use std::{
    collections::BTreeSet,
    process::ExitCode,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, ensure};
use fanfare_model::{PartitionId, ReplicaId};
use fanfare_raft::memory::MemoryNetwork;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    faults::Injector,
    member::{Member, MemberIncarnation},
};
use crate::{
    accounting::Accounting,
    closing,
    incarnation::{end_at_panic, runtime, tick},
    invariants::replicas::NodeState,
    ledger::IncarnationStart,
    node::{NODES, PARTITIONS, partitions},
    producer::{PRODUCERS, Producer},
    reader,
    receiver::ReceiverMode,
    retention::Retention,
    seed,
    setup::Account,
    world::{End, Power, SharedRng, Topology, World},
};

/// The simulated time within which nodes must start, provided that they have a quorum.
const STARTED_WITHIN: Duration = Duration::from_secs(60);
/// The simulated time within which a fault-free cluster must deliver everything.
const SETTLED_WITHIN: Duration = Duration::from_secs(120);
/// The simulated time within which every replica must apply the last write.
const CONVERGED_WITHIN: Duration = Duration::from_secs(5);
const PRODUCER_PAUSE_MS_MAX: u64 = 120;

/// Runs `seed` and prints the verdict as a line of JSON, preceded by the trace if `prints` is set.
pub(crate) fn run(seed: u64, prints: bool) -> ExitCode {
    let rng = SharedRng::new(seed);
    let keys = seed::first_key(&rng);
    let world = seed::world(seed, &rng, Retention::draw(&rng), Topology::Cluster, prints);
    world
        .oracle
        .lock()
        .ledger
        .begin_incarnation(IncarnationStart { has_peers: true, ..IncarnationStart::default() });
    let runtime = runtime(seed);
    fanfare_raft::seed_elections(seed);
    end_at_panic(&world, &Arc::new(Power::default()));
    let cluster = Arc::new(Cluster::new(world.clone()));
    let elapsed = runtime.block_on(async {
        let began = Instant::now();
        let result = tokio::select! {
            biased;
            result = cluster.execute(&keys) => result,
            () = cluster.first_violation() => Ok(()),
            () = tick(&world, 0) => unreachable!("the ticker never finishes"),
        };
        if let Err(error) = result {
            world.oracle.lock().violate(format!("{error:#}"));
        }
        began.elapsed()
    });
    let ends = cluster.ends.lock().clone();
    let code = seed::report(&world, &ends, u64::try_from(elapsed.as_micros()).expect("a short simulation"));
    // Skip the runtime's teardown. The verdict is already reported, so the remaining tasks do not matter.
    std::mem::forget(runtime);
    code
}

pub(crate) struct Cluster {
    world: Arc<World>,
    network: MemoryNetwork,
    members: Vec<Member>,
    receiver_mode: Arc<Mutex<ReceiverMode>>,
    tasks: TaskTracker,
    ends: Mutex<Vec<End>>,
    /// Set once the accounts have been created.
    accounts: OnceLock<Vec<Account>>,
    /// The event types whose creation was acknowledged during the faults.
    created_types: Mutex<Vec<String>>,
    /// The node whose files are currently damaged, or 0 if there is none.
    damaged: AtomicU64,
    /// While set, clients do not write.
    is_quiet: AtomicBool,
}

impl Cluster {
    fn new(world: Arc<World>) -> Self {
        Self {
            world,
            network: MemoryNetwork::default(),
            members: (1..=NODES).map(Member::new).collect(),
            receiver_mode: Arc::new(Mutex::new(ReceiverMode::Healthy)),
            tasks: TaskTracker::new(),
            ends: Mutex::default(),
            accounts: OnceLock::new(),
            created_types: Mutex::default(),
            damaged: AtomicU64::new(0),
            is_quiet: AtomicBool::new(false),
        }
    }

    fn accounts(&self) -> &[Account] {
        self.accounts.get().expect("accounts should be created before clients start")
    }

    fn any_member(&self) -> &Member {
        &self.members[usize::try_from(self.world.rng.below(NODES)).expect("few nodes")]
    }

    fn is_damaged(&self, node: u64) -> bool {
        self.damaged.load(Ordering::Relaxed) == node
    }

    fn damage_begins(&self, node: u64) {
        self.damaged.store(node, Ordering::Relaxed);
    }

    fn damage_ends(&self) {
        self.damaged.store(0, Ordering::Relaxed);
    }

    /// Exchanges wall clock readings between all running nodes, as happens when they connect.
    fn compare_clocks(&self) {
        let clocks = || self.members.iter().filter_map(|member| Some((member.number(), member.clock()?)));
        for (recipient, clock) in clocks() {
            for (peer, other) in clocks().filter(|(peer, _)| *peer != recipient) {
                clock.record_peer_time(peer, other.own_unix_ms());
            }
        }
    }

    /// Completes at the first violation, since nothing after it can change the verdict.
    async fn first_violation(&self) {
        while self.world.oracle.lock().violation().is_none() {
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn execute(self: &Arc<Self>, keys: &Mutex<Vec<fanfare_catalog::NewKey>>) -> anyhow::Result<()> {
        let started = try_join_all(self.members.iter().map(|member| member.start(self)));
        timeout(STARTED_WITHIN, started).await??;
        let first = self.members[0].running().expect("it has just started");
        let accounts = timeout(STARTED_WITHIN, Account::ensure_all(&first.node, keys)).await??;
        drop(first);
        let accounts = self.accounts.get_or_init(|| accounts).as_slice();
        self.world.oracle.lock().register_accounts(accounts);
        self.world.trace.add(format_args!("ready"));
        self.world.trace.reset_logged();
        for (index, account) in (0..PRODUCERS).zip(accounts.iter().cycle()) {
            self.tasks.spawn(self.clone().produce(index, account.tenant));
        }
        self.tasks.spawn(self.clone().observe());
        self.tasks.spawn(self.clone().read_often());
        self.tasks.spawn(self.clone().change_catalog());
        let is_ending = CancellationToken::new();
        let operator = self.tasks.spawn(self.clone().operate(is_ending.clone()));
        Injector::new(self).fail_often().await?;
        is_ending.cancel();
        timeout(SETTLED_WITHIN, operator).await.context("a seek was never acknowledged")??;
        *self.receiver_mode.lock() = ReceiverMode::Healthy;
        sleep(Duration::from_secs(2)).await;
        self.world.producers.lock().iter_mut().for_each(|producer| producer.end());
        self.settle(accounts).await?;
        self.redrive(accounts).await?;
        for member in &self.members {
            self.verify(member, accounts).await?;
        }
        self.converge().await
    }

    /// Waits until all nodes have the same replicated state.
    async fn converge(&self) -> anyhow::Result<()> {
        self.is_quiet.store(true, Ordering::Relaxed);
        let deadline = Instant::now() + CONVERGED_WITHIN;
        loop {
            let incarnations = self.members.iter().filter_map(Member::running);
            let states: Vec<NodeState> =
                incarnations.map(|incarnation| NodeState::of(&incarnation.node)).collect();
            let compared = states[1..].iter().try_for_each(|state| states[0].check_equal(state));
            if compared.is_ok() || Instant::now() >= deadline {
                return compared;
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Runs producer `index`, publishing each stream or batch through a random running node.
    async fn produce(self: Arc<Self>, index: u32, tenant: fanfare_catalog::Tenant) {
        let on_any_node = || {
            self.any_member().running().map(|incarnation| Producer {
                index,
                world: self.world.clone(),
                power: incarnation.power.clone(),
                ingest: incarnation.node.ingest.clone(),
                tenant,
                pause_ms_max: PRODUCER_PAUSE_MS_MAX,
            })
        };
        loop {
            if let Some(producer) = on_any_node().filter(|_| !self.is_quiet.load(Ordering::Relaxed)) {
                producer.step(on_any_node().as_ref().unwrap_or(&producer), &self.is_quiet).await;
            }
            sleep(Duration::from_millis(self.world.rng.below(PRODUCER_PAUSE_MS_MAX))).await;
        }
    }

    /// Waits until every node reports that all published events are settled.
    async fn settle(&self, accounts: &[Account]) -> anyhow::Result<()> {
        let deadline = Instant::now() + SETTLED_WITHIN;
        let mut number = 0;
        while let Err(error) = self.is_settled(accounts) {
            ensure!(
                Instant::now() < deadline,
                "not everything was delivered in {SETTLED_WITHIN:?}: {error:#}"
            );
            let incarnation = self.any_member().running();
            for account in accounts {
                if let Some(incarnation) = &incarnation {
                    closing::publish(&self.world, &incarnation.node, account, &mut number).await;
                }
            }
            // Let the delivery progress for these events replicate before publishing more.
            sleep(Duration::from_millis(500.max(2 * self.world.advance_interval_ms))).await;
        }
        Ok(())
    }

    /// Redrives or purges dead letters through a random node, and waits until every node reports completion.
    async fn redrive(&self, accounts: &[Account]) -> anyhow::Result<()> {
        let deadline = Instant::now() + SETTLED_WITHIN;
        for account in accounts {
            let Some(incarnation) = self.any_member().running() else { continue };
            Accounting::new(&self.world, &incarnation.node, account).redrive().await?;
            for member in &self.members {
                let Some(incarnation) = member.running() else { continue };
                let checker = Accounting::new(&self.world, &incarnation.node, account);
                while checker.redrives_run().await? {
                    ensure!(
                        Instant::now() < deadline,
                        "a redrive did not finish on node {}",
                        member.number()
                    );
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
        self.settle(accounts).await
    }

    fn is_settled(&self, accounts: &[Account]) -> anyhow::Result<()> {
        for producer in self.world.producers.lock().iter() {
            ensure!(producer.is_done(), "not acknowledged: {:?}", producer.pending());
        }
        self.check_members()?;
        for member in &self.members {
            let number = member.number();
            let Some(incarnation) = member.running() else { anyhow::bail!("node {number} is not running") };
            for partition in 0..PARTITIONS {
                let positions =
                    *incarnation.node.directory.local(PartitionId::events(partition))?.positions().borrow();
                let promised_end = self.world.oracle.lock().promised_end(partition);
                ensure!(
                    positions.high_watermark.0 >= promised_end
                        && positions.frontier == positions.high_watermark,
                    "node {number} has {positions:?} of partition {partition}, which ends at {promised_end}"
                );
            }
            for account in accounts {
                for subscription in &account.subscriptions {
                    let stats =
                        incarnation.node.control.subscription_stats(account.tenant, &subscription.id)?;
                    ensure!(stats.pending == 0, "node {number}: {} has {stats:?}", subscription.route.path);
                }
            }
        }
        Ok(())
    }

    /// Checks on every node that no replica is damaged and that each Raft group's members match the catalog.
    fn check_members(&self) -> anyhow::Result<()> {
        for member in &self.members {
            let Some(incarnation) = member.running() else {
                anyhow::bail!("node {} is not running", member.number())
            };
            let MemberIncarnation { number, node, .. } = &*incarnation;
            let cluster = node.catalog.view().cluster.clone();
            let brokers: BTreeSet<ReplicaId> = cluster.brokers.keys().map(|id| ReplicaId(id.0)).collect();
            let members = node.catalog.members();
            ensure!(members.voters == brokers, "node {number}: the catalog has {members:?}, not {brokers:?}");
            for id in partitions() {
                let placed = cluster.replicas.iter().filter(|placed| placed.partition == id);
                let placed: BTreeSet<ReplicaId> = placed.map(|placed| placed.id).collect();
                let partition = node.directory.local(id)?;
                ensure!(
                    partition.damage().is_none() && partition.is_intact(),
                    "node {number}: {id} is damaged"
                );
                let members = partition.members();
                let is_settled = members.voters == placed && members.learners.is_empty();
                ensure!(is_settled, "node {number}: {id} has {members:?}, not {placed:?}");
            }
        }
        Ok(())
    }

    /// Checks that a node has every acknowledged event and the correct counters.
    async fn verify(&self, member: &Member, accounts: &[Account]) -> anyhow::Result<()> {
        let Some(incarnation) = member.running() else {
            anyhow::bail!("node {} is not running", member.number())
        };
        self.check_catalog(&incarnation).await?;
        for partition in 0..PARTITIONS {
            let positions = incarnation.node.directory.local(PartitionId::events(partition))?.positions();
            let before = *positions.borrow();
            let mut events = Vec::new();
            for account in accounts.iter().filter(|account| account.partition == partition) {
                events.extend(reader::read(&self.world, &incarnation.node, account).await?);
            }
            let log_start = positions.borrow().log_start.0;
            self.world.check_trim(partition, log_start);
            let mut oracle = self.world.oracle.lock();
            let end = before.high_watermark.0.max(oracle.promised_end(partition));
            oracle.read(partition, before.log_start.0, log_start..end, &events);
        }
        for account in accounts {
            Accounting::new(&self.world, &incarnation.node, account).check().await?;
        }
        Ok(())
    }
}
