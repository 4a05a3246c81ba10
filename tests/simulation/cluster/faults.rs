//! Injects faults into a cluster one at a time, and records whether each one took effect.

mod disks;
mod links;
mod processes;

use std::{sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use fanfare_model::PartitionId;
use fanfare_raft::Role;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Cluster, STARTED_WITHIN,
    member::{Member, MemberIncarnation},
};
use crate::{coverage, event::ACCOUNTS, node::PARTITIONS, receiver::ReceiverMode, retention::Retention};

/// The maximum number of faults per seed. Injection stops earlier once the seed has enough coverage.
const FAULTS_MAX: usize = 10;
/// How long a fault that targets a busy leader waits for one.
const LEADER_WAIT_MS: u64 = 100;
/// The simulated time within which a cluster must repair itself.
const REPAIRED_WITHIN: Duration = Duration::from_secs(20);
/// Excludes [`ReceiverMode::Fixed`]. Two leaders may send the same event, so the receiver must not accept an event that
/// it has previously rejected.
const RECEIVER_MODES: [ReceiverMode; 7] = [
    ReceiverMode::Healthy,
    ReceiverMode::Healthy,
    ReceiverMode::Flaky,
    ReceiverMode::Failing,
    ReceiverMode::Throttling,
    ReceiverMode::Hanging,
    ReceiverMode::RefusingConnections,
];

/// A class of faults.
#[derive(Clone, Copy)]
enum Fault {
    Kill,
    PowerLoss(usize),
    TornWrite,
    Transfer,
    RollingRestart,
    CrashBetween,
    LongOutage,
    Replace,
    ClockJump,
    CutOff,
    CutOneWay,
    UncommittedTail,
    Delay,
    UnreliableLinks,
    FailedCall,
    FullDisk,
    SlowDisk,
    Damage,
}

/// The faults to draw from. A class that is listed more than once is drawn more often.
const FAULTS: [Fault; 24] = [
    Fault::Kill,
    Fault::Kill,
    Fault::PowerLoss(1),
    Fault::PowerLoss(2),
    Fault::PowerLoss(3),
    Fault::PowerLoss(3),
    Fault::TornWrite,
    Fault::Transfer,
    Fault::RollingRestart,
    Fault::CrashBetween,
    Fault::CrashBetween,
    Fault::LongOutage,
    Fault::LongOutage,
    Fault::Replace,
    Fault::ClockJump,
    Fault::CutOff,
    Fault::CutOneWay,
    Fault::UncommittedTail,
    Fault::Delay,
    Fault::UnreliableLinks,
    Fault::FailedCall,
    Fault::FullDisk,
    Fault::SlowDisk,
    Fault::Damage,
];

impl Fault {
    /// Returns the name of the class in reports, which describes what it means for the fault to take effect.
    fn name(self) -> &'static str {
        match self {
            Self::Kill => "a leader was killed with appends in flight",
            Self::PowerLoss(1) => "a power loss of one node dropped or tore an unsynced write",
            Self::PowerLoss(2) => "a power loss of two nodes dropped or tore an unsynced write",
            Self::PowerLoss(_) => "a power loss of all nodes dropped or tore an unsynced write",
            Self::TornWrite => "a write was torn",
            Self::Transfer => "a leader transferred leadership with appends in flight",
            Self::RollingRestart => "a rolling restart moved leadership",
            Self::CrashBetween => "a leader's only reachable follower was killed and restarted",
            Self::LongOutage => "a node needed a snapshot after a long outage",
            Self::Replace => "an empty node replaced a lost node",
            Self::ClockJump => "a leader ignored a jump of its wall clock",
            Self::CutOff => "a leader was isolated with appends in flight",
            Self::CutOneWay => "a one-way cut hit a leader with appends in flight",
            Self::UncommittedTail => "an uncommitted tail was truncated",
            Self::Delay => "slow links delayed an acknowledgement by more than a heartbeat",
            Self::UnreliableLinks => "links dropped, duplicated and reordered messages",
            Self::FailedCall => "a disk operation failed with EIO",
            Self::FullDisk => "a full disk failed a write or a publish",
            Self::SlowDisk => "a slow disk delayed an acknowledgement by more than a heartbeat",
            Self::Damage => "a damaged replica was rebuilt automatically",
        }
    }

    /// Injects the fault and returns `true` if it took effect.
    async fn inject(self, injector: &Injector<'_>) -> anyhow::Result<bool> {
        match self {
            Self::Kill => processes::kill(injector).await,
            Self::PowerLoss(count) => processes::lose_power(injector, count).await,
            Self::TornWrite => processes::tear_write(injector).await,
            Self::Transfer => processes::transfer(injector).await,
            Self::RollingRestart => processes::rolling_restart(injector).await,
            Self::CrashBetween => processes::crash_between(injector).await,
            Self::LongOutage => processes::long_outage(injector).await,
            Self::Replace => processes::replace(injector).await,
            Self::ClockJump => Ok(processes::jump_clock(injector).await),
            Self::CutOff => Ok(links::cut_off(injector).await),
            Self::CutOneWay => Ok(links::cut_one_way(injector).await),
            Self::UncommittedTail => Ok(links::leave_uncommitted_tail(injector).await),
            Self::Delay => Ok(links::delay(injector).await),
            Self::UnreliableLinks => Ok(links::make_unreliable(injector).await),
            Self::FailedCall => disks::fail_call(injector).await,
            Self::FullDisk => disks::fill(injector).await,
            Self::SlowDisk => Ok(disks::slow_down(injector).await),
            Self::Damage => disks::damage(injector).await,
        }
    }
}

/// Chooses random faults and the nodes that they target.
pub(super) struct Injector<'a> {
    cluster: &'a Cluster,
}

impl<'a> Injector<'a> {
    pub(super) fn new(cluster: &'a Cluster) -> Self {
        Self { cluster }
    }

    pub(super) async fn fail_often(&self) -> anyhow::Result<()> {
        let world = &self.cluster.world;
        for _ in (0..FAULTS_MAX).take_while(|_| !coverage::counts(world)) {
            self.pause(100, 1_500).await;
            let receiver_mode =
                usize::try_from(world.rng.below(RECEIVER_MODES.len() as u64)).expect("few modes");
            *self.cluster.receiver_mode.lock() = RECEIVER_MODES[receiver_mode];
            let fault = self.draw();
            world.trace.add(format_args!("fault: {}", fault.name()));
            let took_effect = fault.inject(self).await?;
            world.faults.lock().add_drawn(fault.name(), took_effect);
            self.cluster.network.heal();
        }
        Ok(())
    }

    fn draw(&self) -> Fault {
        let world = &self.cluster.world;
        match FAULTS[usize::try_from(world.rng.below(FAULTS.len() as u64)).expect("few faults")] {
            // Without trimming, a node can always catch up from the log and never needs a snapshot.
            Fault::LongOutage if world.retention == Retention::Long => Fault::ClockJump,
            fault => fault,
        }
    }

    /// Returns the index of the member to target, and whether it leads a partition with appends in flight. Prefers such
    /// a leader, and often waits briefly for one.
    async fn victim(&self) -> (usize, bool) {
        let rng = &self.cluster.world.rng;
        let first = usize::try_from(rng.below(self.cluster.members.len() as u64)).expect("few nodes");
        let wait_ms = if rng.chance(60) { LEADER_WAIT_MS } else { 0 };
        for _ in 0..wait_ms {
            let mut indexes = (0..self.cluster.members.len())
                .map(|member_index| (first + member_index) % self.cluster.members.len());
            if let Some(member_index) = indexes
                .find(|member_index| self.led_with_appends(&self.cluster.members[*member_index]).is_some())
            {
                return (member_index, true);
            }
            sleep(Duration::from_millis(1)).await;
        }
        (first, self.led_with_appends(&self.cluster.members[first]).is_some())
    }

    /// Returns a partition that `member` leads and that has appends in flight.
    fn led_with_appends(&self, member: &Member) -> Option<PartitionId> {
        let calls = (0..ACCOUNTS).cycle().zip(self.cluster.world.calls.lock().in_flight);
        let accounts = calls.filter(|(_, calls)| *calls > 0).map(|(account, _)| account as usize);
        let mut partitions =
            accounts.map(|account| PartitionId::events(self.cluster.accounts()[account].partition));
        partitions.find(|partition| leads(member, *partition))
    }

    /// Returns `true` if a call that started at or after `began` took more than a heartbeat to be acknowledged.
    fn has_late_ack_since(&self, began: Instant) -> bool {
        self.cluster.world.calls.lock().late_ack >= Some(began)
    }

    fn incarnation(&self, member_index: usize) -> Arc<MemberIncarnation> {
        self.cluster.members[member_index].running().expect("all nodes should be running when a fault starts")
    }

    async fn start(&self, chosen: &[&Member]) -> anyhow::Result<()> {
        let started = try_join_all(chosen.iter().map(|member| member.start(self.cluster)));
        timeout(STARTED_WITHIN, started)
            .await
            .context("nodes did not start despite having a quorum")?
            .map(drop)
    }

    async fn wait_for_repair(&self, problem: &'static str) -> anyhow::Result<()> {
        let deadline = Instant::now() + REPAIRED_WITHIN;
        while let Err(error) = self.cluster.check_members() {
            ensure!(Instant::now() < deadline, "{problem} within {REPAIRED_WITHIN:?}: {error:#}");
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Returns the numbers of the other nodes.
    fn others(&self, number: u64) -> impl Iterator<Item = u64> {
        self.cluster.members.iter().map(Member::number).filter(move |other| *other != number)
    }

    async fn pause(&self, from_ms: u64, to_ms: u64) {
        sleep(Duration::from_millis(self.cluster.world.rng.between(from_ms, to_ms))).await;
    }
}

fn leads(member: &Member, partition: PartitionId) -> bool {
    let partition = member.running().and_then(|incarnation| incarnation.node.directory.local(partition).ok());
    partition.is_some_and(|partition| matches!(*partition.role().borrow(), Role::Leader { .. }))
}

fn leads_events(member: &Member) -> bool {
    (0..PARTITIONS).any(|index| leads(member, PartitionId::events(index)))
}
