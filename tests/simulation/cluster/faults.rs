//! The faults of a cluster, one after another: each is over before the next one begins, and tells whether it has bitten.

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
    member::{Member, MemberLife},
};
use crate::{coverage, event::ACCOUNTS, node::PARTITIONS, receiver::Mood, retention::Retention};

/// A seed goes on with faults until it counts, up to so many.
const FAULTS_MAX: usize = 10;
/// A fault that is to hit a leader at work waits for one so long.
const LEADER_PATIENCE_MS: u64 = 100;
/// Simulated time in which a cluster must have mended itself.
const MENDED_WITHIN: Duration = Duration::from_secs(20);
/// The receiver takes no event that it has refused for good: two leaders may ask, and both are right.
const MOODS: [Mood; 7] =
    [Mood::Well, Mood::Well, Mood::Shaky, Mood::Failing, Mood::Throttling, Mood::Hanging, Mood::Refusing];

/// A class of faults.
#[derive(Clone, Copy)]
enum Fault {
    Kill,
    PowerLoss(usize),
    TornWrite,
    Transfer,
    RestartInTurn,
    CrashBetween,
    StayAway,
    Replace,
    ClockJump,
    CutOff,
    CutOneWay,
    UncommittedTail,
    Delay,
    Disturb,
    FailedCall,
    FullDisk,
    SlowDisk,
    Damage,
}

/// Each class as often as it stands here.
const FAULTS: [Fault; 24] = [
    Fault::Kill,
    Fault::Kill,
    Fault::PowerLoss(1),
    Fault::PowerLoss(2),
    Fault::PowerLoss(3),
    Fault::PowerLoss(3),
    Fault::TornWrite,
    Fault::Transfer,
    Fault::RestartInTurn,
    Fault::CrashBetween,
    Fault::CrashBetween,
    Fault::StayAway,
    Fault::StayAway,
    Fault::Replace,
    Fault::ClockJump,
    Fault::CutOff,
    Fault::CutOneWay,
    Fault::UncommittedTail,
    Fault::Delay,
    Fault::Disturb,
    Fault::FailedCall,
    Fault::FullDisk,
    Fault::SlowDisk,
    Fault::Damage,
];

impl Fault {
    /// The class, and what its bite is.
    fn name(self) -> &'static str {
        match self {
            Self::Kill => "a kill hit a leader with appends under way",
            Self::PowerLoss(1) => "a power loss of one node dropped or tore an unsynced write",
            Self::PowerLoss(2) => "a power loss of two nodes dropped or tore an unsynced write",
            Self::PowerLoss(_) => "a power loss of all nodes dropped or tore an unsynced write",
            Self::TornWrite => "a write was torn",
            Self::Transfer => "a leader with appends under way gave its leadership away",
            Self::RestartInTurn => "restarts in turn moved leaderships",
            Self::CrashBetween => "the one follower that a leader reached was killed and started at once",
            Self::StayAway => "a node that was away for long needed a snapshot",
            Self::Replace => "an empty node took a lost one's place",
            Self::ClockJump => "a leader did not follow its wall clock",
            Self::CutOff => "a cut hit a leader with appends under way",
            Self::CutOneWay => "a cut in one direction hit a leader with appends under way",
            Self::UncommittedTail => "an uncommitted tail was cut",
            Self::Delay => "slow links held an acknowledgement up for longer than a heartbeat",
            Self::Disturb => "disturbed links lost, repeated and swapped messages",
            Self::FailedCall => "a call of a disk failed with EIO",
            Self::FullDisk => "a full disk failed a write or a publish",
            Self::SlowDisk => "a slow disk held an acknowledgement up for longer than a heartbeat",
            Self::Damage => "a damaged replica was replaced by itself",
        }
    }

    /// True if the fault has bitten.
    async fn inject(self, injector: &Injector<'_>) -> anyhow::Result<bool> {
        match self {
            Self::Kill => processes::kill(injector).await,
            Self::PowerLoss(count) => processes::lose_power(injector, count).await,
            Self::TornWrite => processes::tear_write(injector).await,
            Self::Transfer => processes::transfer(injector).await,
            Self::RestartInTurn => processes::restart_in_turn(injector).await,
            Self::CrashBetween => processes::crash_between(injector).await,
            Self::StayAway => processes::stay_away(injector).await,
            Self::Replace => processes::replace(injector).await,
            Self::ClockJump => Ok(processes::jump_clock(injector).await),
            Self::CutOff => Ok(links::cut_off(injector).await),
            Self::CutOneWay => Ok(links::cut_one_way(injector).await),
            Self::UncommittedTail => Ok(links::leave_uncommitted_tail(injector).await),
            Self::Delay => Ok(links::delay(injector).await),
            Self::Disturb => Ok(links::disturb(injector).await),
            Self::FailedCall => disks::fail_call(injector).await,
            Self::FullDisk => disks::fill(injector).await,
            Self::SlowDisk => Ok(disks::slow_down(injector).await),
            Self::Damage => disks::damage(injector).await,
        }
    }
}

/// Draws the faults of a cluster, and finds their victims.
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
            let mood = usize::try_from(world.dice.below(MOODS.len() as u64)).expect("few moods");
            *self.cluster.mood.lock() = MOODS[mood];
            let fault = self.draw();
            world.trace.add(format_args!("fault: {}", fault.name()));
            let has_bitten = fault.inject(self).await?;
            world.faults.lock().add_drawn(fault.name(), has_bitten);
            self.cluster.network.mend();
        }
        Ok(())
    }

    fn draw(&self) -> Fault {
        let world = &self.cluster.world;
        match FAULTS[usize::try_from(world.dice.below(FAULTS.len() as u64)).expect("few faults")] {
            // Logs that are not trimmed have all that a node missed.
            Fault::StayAway if world.retention == Retention::Ample => Fault::ClockJump,
            fault => fault,
        }
    }

    /// The place of a member that leads a partition with appends under way, and true; or of any member. Often waits a while
    /// for the former.
    async fn victim(&self) -> (usize, bool) {
        let dice = &self.cluster.world.dice;
        let first = usize::try_from(dice.below(self.cluster.members.len() as u64)).expect("few nodes");
        let patience_ms = if dice.chance(60) { LEADER_PATIENCE_MS } else { 0 };
        for _ in 0..patience_ms {
            let mut places =
                (0..self.cluster.members.len()).map(|place| (first + place) % self.cluster.members.len());
            if let Some(place) =
                places.find(|place| self.led_with_appends(&self.cluster.members[*place]).is_some())
            {
                return (place, true);
            }
            sleep(Duration::from_millis(1)).await;
        }
        (first, self.led_with_appends(&self.cluster.members[first]).is_some())
    }

    /// A partition with appends under way that `member` leads.
    fn led_with_appends(&self, member: &Member) -> Option<PartitionId> {
        let calls = (0..ACCOUNTS).cycle().zip(self.cluster.world.calls.lock().under_way);
        let accounts = calls.filter(|(_, calls)| *calls > 0).map(|(account, _)| account as usize);
        let mut partitions =
            accounts.map(|account| PartitionId::events(self.cluster.accounts()[account].partition));
        partitions.find(|partition| leads(member, *partition))
    }

    /// A call that began at `began` or later was acknowledged after more than a heartbeat.
    fn has_late_ack_since(&self, began: Instant) -> bool {
        self.cluster.world.calls.lock().late_ack >= Some(began)
    }

    fn life(&self, place: usize) -> Arc<MemberLife> {
        self.cluster.members[place].running().expect("all nodes run when a fault begins")
    }

    async fn start(&self, chosen: &[&Member]) -> anyhow::Result<()> {
        let started = try_join_all(chosen.iter().map(|member| member.start(self.cluster)));
        timeout(STARTED_WITHIN, started).await.context("nodes with a majority do not start")?.map(drop)
    }

    async fn mended(&self, problem: &'static str) -> anyhow::Result<()> {
        let deadline = Instant::now() + MENDED_WITHIN;
        while let Err(error) = self.cluster.check_members() {
            ensure!(Instant::now() < deadline, "{problem} within {MENDED_WITHIN:?}: {error:#}");
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// The numbers of the other nodes.
    fn others(&self, number: u64) -> impl Iterator<Item = u64> {
        self.cluster.members.iter().map(Member::number).filter(move |other| *other != number)
    }

    async fn pause(&self, from_ms: u64, to_ms: u64) {
        sleep(Duration::from_millis(self.cluster.world.dice.between(from_ms, to_ms))).await;
    }
}

fn leads(member: &Member, partition: PartitionId) -> bool {
    let partition = member.running().and_then(|life| life.node.directory.local(partition).ok());
    partition.is_some_and(|partition| matches!(*partition.role().borrow(), Role::Leader { .. }))
}

fn leads_events(member: &Member) -> bool {
    (0..PARTITIONS).any(|index| leads(member, PartitionId::events(index)))
}
