//! Runs one *incarnation* of a node in its own runtime: from startup until a crash, a shutdown or the end of the
//! simulation.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use fanfare_catalog::{NewKey, Tenant};
use fanfare_environment::{Environment, Simulation};
use fanfare_ingest::{ReadError, ReadRejection};
use fanfare_model::PartitionId;
use fanfare_node::Node;
use fanfare_raft::Role;
use parking_lot::Mutex;
use tokio::{
    runtime::{Builder, RngSeed, Runtime, UnhandledPanic},
    time::{Instant, sleep, timeout},
};
use tokio_util::task::TaskTracker;

use crate::{
    accounting::Accounting,
    closing,
    disk::SimulatedDisk,
    event::{ACCOUNTS, EventName},
    node::{PARTITIONS, SimulatedParts},
    plan::IncarnationPlan,
    producer::{PRODUCERS, Producer, ProducerState},
    reader,
    receiver::{ReceiverMode, SimulatedNetwork},
    setup::Account,
    world::{End, Machine, Power, World},
};

/// The simulated time within which a fault-free node must deliver everything.
const SETTLED_WITHIN: Duration = Duration::from_secs(120);
/// The simulated time within which a node must start.
const STARTED_WITHIN: Duration = Duration::from_secs(60);
/// The simulated time within which a graceful shutdown must complete.
const STOPPED_WITHIN: Duration = Duration::from_secs(60);

/// The probability, in percent, of redriving or purging dead letters after each read of the log.
const REDRIVE_CHANCE: u64 = 10;

/// The probability, in percent, of a final redrive or purge once everything is settled.
const LAST_REDRIVE_CHANCE: u64 = 50;

/// One incarnation of the node.
pub(crate) struct Incarnation {
    pub(crate) number: u64,
    pub(crate) world: Arc<World>,
    pub(crate) machine: Arc<Machine>,
    /// The API keys of the accounts created so far.
    pub(crate) keys: Arc<Mutex<Vec<NewKey>>>,
    pub(crate) plan: IncarnationPlan,
    /// The simulated time at which this incarnation starts, relative to the first startup.
    pub(crate) started_us: u64,
}

/// The result of one incarnation.
pub(crate) struct IncarnationResult {
    pub(crate) end: End,
    pub(crate) elapsed_us: u64,
    /// A sync reported success without persisting anything, and the power failed afterwards.
    pub(crate) lost_synced_data: bool,
    /// The node shut down gracefully and no disk operation failed.
    pub(crate) is_orderly: bool,
}

/// The parts of a running incarnation.
struct Running {
    world: Arc<World>,
    machine: Arc<Machine>,
    power: Arc<Power>,
    disk: SimulatedDisk,
    receiver_mode: Arc<Mutex<ReceiverMode>>,
    simulation: Simulation,
    tasks: TaskTracker,
    plan: IncarnationPlan,
}

impl Incarnation {
    /// Runs the incarnation to its end and passes the disk to the next one.
    pub(crate) fn run(self) -> IncarnationResult {
        let seed = self.world.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(self.number);
        let runtime = runtime(seed);
        let power = Arc::new(Power::default());
        let disk = SimulatedDisk::new(self.world.clone(), self.machine.clone(), power.clone());
        fanfare_raft::seed_elections(seed);
        let world = self.world.clone();
        let (lies, had_lost_synced_data) = (self.plan.lies(), self.plan.lost_synced_data);
        let execution = AssertUnwindSafe(async {
            let began = Instant::now();
            let ticking = tick(&world, self.started_us);
            let end = tokio::select! {
                biased;
                end = power.off() => end,
                end = Box::pin(self.execute(seed, power.clone(), disk.clone())) => end,
                () = ticking => unreachable!("the ticker never finishes"),
            };
            let elapsed_us = u64::try_from(began.elapsed().as_micros()).expect("a short incarnation");
            IncarnationResult { end, elapsed_us, lost_synced_data: false, is_orderly: false }
        });
        end_at_panic(&world, &power);
        // The panic hook exits while the power is on, so only a panic after the power is off is caught here.
        let mut result =
            catch_unwind(AssertUnwindSafe(|| runtime.block_on(execution.0))).unwrap_or_else(|_| {
                let end = End::Exit("it panicked".to_owned());
                IncarnationResult { end, elapsed_us: 0, lost_synced_data: false, is_orderly: false }
            });
        result.is_orderly = result.end == End::Stop && disk.failures() == 0;
        if lies && result.end == End::PowerLoss && !disk.memory().has_fault() {
            world.count("a sync lied before the power failed");
            result.lost_synced_data = true;
        }
        if let End::Exit(reason) = &result.end
            && disk.failures() == 0
            && !had_lost_synced_data
        {
            world.oracle.lock().violate(format!("the node exited without a disk fault: {reason}"));
        }
        world.trace.add(format_args!("incarnation ends: {:?}", result.end));
        disk.save_to_machine();
        // Nothing is observed from here on. Tasks are dropped wherever they are, as in a real crash.
        power.cut(result.end.clone());
        drop(runtime);
        result
    }

    async fn execute(self, seed: u64, power: Arc<Power>, disk: SimulatedDisk) -> End {
        let simulation = Simulation::new(seed);
        let offset_ms = i64::try_from(self.started_us / 1_000).expect("a short simulation");
        simulation.clock().jump_ms(offset_ms);
        let Self { world, machine, keys, plan, .. } = self;
        let running = Running {
            receiver_mode: Arc::new(Mutex::new(plan.initial_receiver_mode)),
            tasks: TaskTracker::new(),
            world,
            machine,
            power,
            disk,
            simulation,
            plan,
        };
        running.run(&keys).await
    }
}

/// Installs a hook that prints a verdict and exits at the first panic. Unwinding through the runtime's tasks could
/// panic again and abort the process without a verdict.
pub(crate) fn end_at_panic(world: &World, power: &Arc<Power>) {
    let (seed, power) = (world.seed, power.clone());
    std::panic::set_hook(Box::new(move |panic| {
        if !power.is_off() {
            let violation = format!("the node panicked: {panic}");
            println!("{}", serde_json::json!({ "seed": seed, "violation": violation }));
            std::process::exit(1);
        }
    }));
}

/// Keeps the trace's timestamp up to date.
pub(crate) async fn tick(world: &World, started_us: u64) {
    let began = Instant::now();
    loop {
        let elapsed_us = u64::try_from(began.elapsed().as_micros()).expect("a short incarnation");
        world.trace.set_now(started_us + elapsed_us);
        sleep(Duration::from_millis(1)).await;
    }
}

pub(crate) fn runtime(seed: u64) -> Runtime {
    Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(RngSeed::from_bytes(&seed.to_le_bytes()))
        .unhandled_panic(UnhandledPanic::ShutdownRuntime)
        .build()
        .expect("a runtime without threads")
}

impl Running {
    async fn run(self, keys: &Mutex<Vec<NewKey>>) -> End {
        self.plan.arm(&self.disk);
        let started = async {
            let node = self.node_parts().start().await?;
            let accounts = Account::ensure_all(&node, keys).await?;
            self.world.oracle.lock().register_accounts(&accounts);
            anyhow::Ok((node, accounts))
        };
        let (node, accounts) = match timeout(STARTED_WITHIN, started).await {
            Ok(Ok(started)) => started,
            Ok(Err(error)) => {
                let end = End::Exit(format!("{error:#}"));
                self.disk.end_now(end.clone());
                return end;
            }
            Err(_) => {
                self.report_failure(format!("the node did not start within {STARTED_WITHIN:?}"));
                return End::Exit("it never started".to_owned());
            }
        };
        self.world.trace.add(format_args!("ready"));
        if self.plan.lost_synced_data {
            self.read_all(&node, &accounts).await;
            return self.stop(&node).await;
        }
        let node = Arc::new(node);
        self.start_producers(&node, &accounts);
        self.tasks.spawn(switch_receiver_modes(
            self.world.clone(),
            self.receiver_mode.clone(),
            self.plan.clone(),
        ));
        self.tasks.spawn(free_disk(self.disk.clone(), self.plan.free_space_after_ms));
        self.tasks.spawn(jump_clock(self.world.clone(), self.simulation.clone(), self.plan.clone()));
        match self.plan.end_after_ms.clone() {
            Some((after_ms, end)) => {
                self.watch(&node, &accounts, Duration::from_millis(after_ms)).await;
                if end == End::Stop {
                    return self.stop(&node).await;
                }
                self.disk.end_now(end.clone());
                end
            }
            None => self.finish(&node, &accounts).await,
        }
    }

    fn node_parts(&self) -> SimulatedParts {
        SimulatedParts {
            world: self.world.clone(),
            machine: self.machine.clone(),
            power: self.power.clone(),
            disk: self.disk.clone(),
            network: SimulatedNetwork {
                node: 1,
                world: self.world.clone(),
                power: self.power.clone(),
                receiver_mode: self.receiver_mode.clone(),
                tasks: self.tasks.clone(),
            },
            environment: Environment::simulated(&self.simulation),
            peers: None,
        }
    }

    fn start_producers(&self, node: &Node, accounts: &[Account]) {
        for (index, account) in (0..PRODUCERS).zip(accounts.iter().cycle()) {
            let producer = Producer {
                index,
                world: self.world.clone(),
                power: self.power.clone(),
                ingest: node.ingest.clone(),
                tenant: account.tenant,
                pause_ms_max: self.plan.pause_ms_max,
            };
            self.tasks.spawn(producer.run());
        }
    }

    /// Reads the whole log repeatedly for `time`.
    async fn watch(&self, node: &Node, accounts: &[Account], time: Duration) {
        let until = Instant::now() + time;
        while Instant::now() < until {
            self.read_all(node, accounts).await;
            if self.world.rng.chance(REDRIVE_CHANCE) {
                for account in accounts {
                    self.redrive(node, account).await;
                }
            }
            let left = until.saturating_duration_since(Instant::now());
            sleep(left.min(Duration::from_millis(self.world.rng.between(100, 900)))).await;
        }
        for account in accounts {
            if let Err(error) = Accounting::new(&self.world, node, account).check_dead_letters().await {
                self.report_failure(format!("{error:#}"));
            }
        }
    }

    async fn redrive(&self, node: &Node, account: &Account) {
        if let Err(error) = Accounting::new(&self.world, node, account).redrive().await {
            self.report_failure(format!("{error:#}"));
        }
    }

    async fn read_all(&self, node: &Node, accounts: &[Account]) {
        for partition in 0..PARTITIONS {
            let Err(error) = self.read_partition(node, accounts, partition).await else { continue };
            self.world.trace.add(format_args!("read {partition} failed: {error:#}"));
            if self.plan.lost_synced_data {
                self.world.count("data loss from a lying sync was reported");
                continue;
            }
            if self.plan.damaged == Some(partition) {
                self.world.count("a flipped bit was reported");
                continue;
            }
            let rejection = error.downcast_ref::<ReadRejection>();
            let is_lost = matches!(rejection, Some(ReadRejection::Read(ReadError::DataLoss { .. })));
            // Damage to one partition must not cause reads of another to fail.
            if is_lost || self.plan.damaged.is_some() {
                self.report_failure(format!("{error:#}"));
            }
        }
    }

    /// Reads a partition as each of its accounts, and checks the combined result against earlier acknowledgements.
    async fn read_partition(&self, node: &Node, accounts: &[Account], partition: u16) -> anyhow::Result<()> {
        let handle = node.directory.local(PartitionId::events(partition))?;
        let before = *handle.positions().borrow();
        let promised_end = self.world.oracle.lock().promised_end(partition);
        let mut events = Vec::new();
        for account in accounts.iter().filter(|account| account.partition == partition) {
            events.extend(reader::read(&self.world, node, account).await?);
        }
        if self.power.is_off() {
            return std::future::pending().await;
        }
        let log_start = handle.positions().borrow().log_start.0;
        self.world.check_trim(partition, log_start);
        // After a lying sync the tail may be missing, but the rest must match what was published and have no gaps.
        let promised_end = if self.plan.lost_synced_data { 0 } else { promised_end };
        let whole = log_start..promised_end.max(before.high_watermark.0);
        self.world.oracle.lock().read(partition, before.log_start.0, whole, &events);
        Ok(())
    }

    /// Records a failure as a violation, unless a disk fault or power loss can explain it.
    fn report_failure(&self, failure: String) {
        if self.disk.failures() == 0 && !self.power.is_off() && !self.plan.lost_synced_data {
            self.world.oracle.lock().violate(format!("without a disk fault: {failure}"));
        }
    }

    /// Shuts the node down gracefully.
    async fn stop(&self, node: &Node) -> End {
        if timeout(STOPPED_WITHIN, node.shutdown()).await.is_err() {
            self.report_failure(format!("the node did not stop within {STOPPED_WITHIN:?}"));
        }
        self.disk.end_now(End::Stop);
        End::Stop
    }

    /// Checks that, once the faults stop, every event is settled in bounded time and every counter is exact.
    async fn finish(&self, node: &Node, all_accounts: &[Account]) -> End {
        sleep(Duration::from_secs(2)).await;
        self.world.producers.lock().iter_mut().for_each(|producer| producer.end());
        self.read_all(node, all_accounts).await;
        // A damaged partition only guarantees that readable events are correct, which was just checked.
        let accounts: Vec<&Account> =
            all_accounts.iter().filter(|account| self.plan.damaged != Some(account.partition)).collect();
        let accounts = accounts.as_slice();
        let deadline = Instant::now() + SETTLED_WITHIN;
        let mut number = 0;
        while !self.is_settled(node, accounts) {
            if Instant::now() > deadline {
                let text = self.unsettled(node, accounts);
                self.world.oracle.lock().violate(text);
                return End::Stop;
            }
            for account in accounts {
                closing::publish(&self.world, node, account, &mut number).await;
            }
            // Let the delivery progress for these events replicate before publishing more.
            sleep(Duration::from_millis(500.max(2 * self.world.advance_interval_ms))).await;
        }
        self.read_all(node, all_accounts).await;
        let redrives = self.world.rng.chance(LAST_REDRIVE_CHANCE);
        for &account in accounts {
            if redrives {
                self.redrive(node, account).await;
            }
            // Also wait for redrives that started in earlier incarnations.
            let checker = Accounting::new(&self.world, node, account);
            while checker.redrives_run().await.unwrap_or_default() && Instant::now() < deadline {
                sleep(Duration::from_millis(100)).await;
            }
            if let Err(error) = checker.check().await {
                self.world.oracle.lock().violate(format!("the final accounting check failed: {error:#}"));
            }
        }
        self.stop(node).await
    }

    fn is_settled(&self, node: &Node, accounts: &[&Account]) -> bool {
        let producers = self.world.producers.lock();
        let published = producers_of(&producers, accounts).all(|producer| producer.is_done());
        let matched = accounts.iter().all(|account| {
            node.directory.local(PartitionId::events(account.partition)).is_ok_and(|partition| {
                let positions = *partition.positions().borrow();
                positions.frontier == positions.high_watermark
            })
        });
        published
            && matched
            && subscriptions(accounts).all(|(tenant, id)| {
                node.control.subscription_stats(tenant, id).is_ok_and(|stats| stats.pending == 0)
            })
    }

    fn unsettled(&self, node: &Node, accounts: &[&Account]) -> String {
        let producers = self.world.producers.lock();
        let pending: Vec<&[EventName]> =
            producers_of(&producers, accounts).map(|producer| producer.pending()).collect();
        let stats: Vec<_> =
            subscriptions(accounts).map(|(tenant, id)| node.control.subscription_stats(tenant, id)).collect();
        let roles: Vec<Option<Role>> = (0..PARTITIONS)
            .map(|index| Some(*node.directory.local(PartitionId::events(index)).ok()?.role().borrow()))
            .collect();
        format!("not everything was delivered in {SETTLED_WITHIN:?}: {pending:?} {stats:?} {roles:?}")
    }
}

/// Returns the producers that belong to `accounts`.
fn producers_of<'a>(
    producers: &'a [ProducerState],
    accounts: &'a [&Account],
) -> impl Iterator<Item = &'a ProducerState> {
    let is_of = |index: u32| accounts.iter().any(|account| account.number == index % ACCOUNTS);
    (0..).zip(producers).filter(move |(index, _)| is_of(*index)).map(|(_, producer)| producer)
}

fn subscriptions<'a>(accounts: &'a [&Account]) -> impl Iterator<Item = (Tenant, &'a str)> {
    accounts.iter().flat_map(|account| {
        account.subscriptions.iter().map(|subscription| (account.tenant, subscription.id.as_str()))
    })
}

/// Changes the receiver's behavior at random intervals.
async fn switch_receiver_modes(
    world: Arc<World>,
    receiver_mode: Arc<Mutex<ReceiverMode>>,
    plan: IncarnationPlan,
) {
    loop {
        sleep(Duration::from_millis(world.rng.between(100, 3_000))).await;
        let next = plan.receiver_mode(&world.rng);
        world.trace.add(format_args!("the receiver is {next:?}"));
        *receiver_mode.lock() = next;
    }
}

/// Frees up space on the disk after `after_ms`.
async fn free_disk(disk: SimulatedDisk, after_ms: u64) {
    sleep(Duration::from_millis(after_ms)).await;
    disk.memory().leave_free(1 << 40);
}

/// Applies the planned wall clock jumps at random intervals.
async fn jump_clock(world: Arc<World>, simulation: Simulation, plan: IncarnationPlan) {
    for jump_ms in plan.clock_jumps_ms {
        sleep(Duration::from_millis(world.rng.between(100, 3_000))).await;
        world.count("the wall clock jumped");
        world.trace.add(format_args!("the wall clock jumps by {jump_ms} ms"));
        simulation.clock().jump_ms(jump_ms);
    }
}
