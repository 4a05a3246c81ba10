//! One member of a simulated cluster: its machine, and the node that runs on it across restarts.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use fanfare_environment::{Environment, MajorityClock, Simulation};
use fanfare_node::Node;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::Cluster;
use crate::{
    disk::SimulatedDisk,
    node::{Peers, SimulatedParts},
    receiver::SimulatedNetwork,
    world::{End, Machine, Power},
};

/// The maximum simulated time for a node to stop.
const ENDED_WITHIN: Duration = Duration::from_secs(60);

pub(crate) struct Member {
    /// The node number, starting at 1. A replacement gets a new number.
    number: AtomicU64,
    machine: Mutex<Arc<Machine>>,
    incarnation: Mutex<Option<Arc<MemberIncarnation>>>,
    /// How far the machine's wall clock is ahead of the true time. The offset survives restarts.
    clock_off_ms: AtomicI64,
    /// The clock of the running node. Each restart replaces it.
    clock: Mutex<Option<Arc<MajorityClock>>>,
}

/// One run of a node, from startup until it stops or crashes.
pub(crate) struct MemberIncarnation {
    pub(super) number: u64,
    pub(super) node: Node,
    pub(super) power: Arc<Power>,
    pub(super) disk: SimulatedDisk,
    pub(super) simulation: Simulation,
}

impl Member {
    pub(super) fn new(number: u64) -> Self {
        let number = AtomicU64::new(number);
        Self {
            number,
            machine: Mutex::default(),
            incarnation: Mutex::default(),
            clock_off_ms: AtomicI64::new(0),
            clock: Mutex::default(),
        }
    }

    pub(super) fn number(&self) -> u64 {
        self.number.load(Ordering::Relaxed)
    }

    pub(super) fn machine(&self) -> Arc<Machine> {
        self.machine.lock().clone()
    }

    /// Replaces a lost machine with an empty one for the node `number`.
    pub(super) fn replace(&self, number: u64) {
        *self.machine.lock() = Arc::default();
        self.number.store(number, Ordering::Relaxed);
    }

    pub(super) fn clock(&self) -> Option<Arc<MajorityClock>> {
        self.clock.lock().clone()
    }

    /// Sets the wall clock `off_ms` ahead of the true time.
    pub(super) fn set_clock(&self, off_ms: i64) {
        let before_ms = self.clock_off_ms.swap(off_ms, Ordering::Relaxed);
        if let Some(incarnation) = self.running() {
            incarnation.simulation.clock().jump_ms(off_ms - before_ms);
        }
    }

    /// Returns `None` while the node is down or starting.
    pub(super) fn running(&self) -> Option<Arc<MemberIncarnation>> {
        self.incarnation.lock().clone()
    }

    /// Returns once the node is ready, which requires a quorum.
    pub(super) async fn start(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let (world, network, number) = (cluster.world.clone(), cluster.network.clone(), self.number());
        let power = Arc::new(Power::with(move || network.kill(number)));
        let machine = self.machine();
        let disk = SimulatedDisk::new(world.clone(), machine.clone(), power.clone());
        let simulation = Simulation::new(world.rng.next());
        let started_ms = i64::try_from(world.trace.now_us() / 1_000).expect("a short simulation");
        simulation.clock().jump_ms(started_ms + self.clock_off_ms.load(Ordering::Relaxed));
        let clock = Arc::new(MajorityClock::new(simulation.clock()));
        *self.clock.lock() = Some(clock.clone());
        cluster.compare_clocks();
        let parts = SimulatedParts {
            machine,
            power: power.clone(),
            disk: disk.clone(),
            network: SimulatedNetwork {
                node: number,
                world: world.clone(),
                power: power.clone(),
                receiver_mode: cluster.receiver_mode.clone(),
                tasks: cluster.tasks.clone(),
            },
            environment: Environment::simulated(&simulation).with_clock(clock),
            peers: Some(Peers { network: cluster.network.clone(), number }),
            world,
        };
        let node = parts.start().await?;
        *self.incarnation.lock() =
            Some(Arc::new(MemberIncarnation { number, node, power, disk, simulation }));
        Ok(())
    }

    /// Stops or crashes the node as `end` specifies. The next run starts from the disk's state at that point.
    pub(super) async fn end(&self, cluster: &Cluster, end: End) -> anyhow::Result<()> {
        let Some(incarnation) = self.incarnation.lock().take() else { return Ok(()) };
        *self.clock.lock() = None;
        if end == End::Stop {
            let stopped = timeout(ENDED_WITHIN, incarnation.node.shutdown()).await;
            anyhow::ensure!(
                stopped.is_ok(),
                "node {} did not stop within {ENDED_WITHIN:?}",
                incarnation.number
            );
        }
        incarnation.disk.end_now(end.clone());
        incarnation.disk.save_to_machine();
        if end != End::Stop {
            // A crashed node's tasks keep running until they are stopped, but its disk and links are disconnected.
            cluster
                .tasks
                .spawn(async move { drop(timeout(ENDED_WITHIN, incarnation.node.shutdown()).await) });
        }
        cluster.ends.lock().push(end);
        Ok(())
    }
}
