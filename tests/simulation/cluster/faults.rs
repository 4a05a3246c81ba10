//! The faults of a cluster, one after another: each is over before the next one begins.

use std::{sync::atomic::Ordering, time::Duration};

use anyhow::{Context, ensure};
use fanfare_catalog::Broker;
use fanfare_environment::Clock;
use fanfare_model::{BrokerId, PartitionId};
use fanfare_raft::{Role, memory::LinkFaults};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{Cluster, STARTED_WITHIN, member::Member, observer::partitions};
use crate::{
    damage, disk::Moment, event::ACCOUNTS, node::PARTITIONS, receiver::Mood, retention::Retention, world::End,
};

/// A crash that is to hit a sync waits for it so long.
const SYNC_PATIENCE: Duration = Duration::from_secs(2);
/// A fault that is to hit a leader at work waits for one so long.
const LEADER_PATIENCE_MS: u64 = 100;
/// Simulated time in which a cluster must have mended itself.
const MENDED_WITHIN: Duration = Duration::from_secs(20);
/// The receiver takes no event that it has refused for good: two leaders may ask, and both are right.
const MOODS: [Mood; 7] =
    [Mood::Well, Mood::Well, Mood::Shaky, Mood::Failing, Mood::Throttling, Mood::Hanging, Mood::Refusing];
const DAY_MS: u64 = 86_400_000;
/// A wall clock further off than this is not followed.
const CLOCK_OFF_MS: u64 = 500;

/// A class of faults.
#[derive(Clone, Copy)]
enum Fault {
    Crash(usize),
    RestartInTurn,
    CutOff,
    CutOneWay,
    Disturb,
    CrashBetween,
    StayAway,
    Replace,
    Damage,
    SlowDisk,
    ClockJump,
}

/// Each class as often as it stands here.
const FAULTS: [Fault; 17] = [
    Fault::Crash(1),
    Fault::Crash(1),
    Fault::Crash(1),
    Fault::Crash(2),
    Fault::Crash(3),
    Fault::Crash(3),
    Fault::RestartInTurn,
    Fault::CutOff,
    Fault::CutOneWay,
    Fault::Disturb,
    Fault::CrashBetween,
    Fault::CrashBetween,
    Fault::StayAway,
    Fault::StayAway,
    Fault::Replace,
    Fault::Damage,
    Fault::SlowDisk,
];

impl Fault {
    /// The class, and what its bite is.
    fn name(self) -> &'static str {
        match self {
            Self::Crash(1) => "a crash hit a leader with appends under way",
            Self::Crash(2) => "two crashes at once hit a leader with appends under way",
            Self::Crash(_) => "a crash of all nodes hit appends under way",
            Self::RestartInTurn => "restarts in turn moved leaderships",
            Self::CutOff => "a cut hit a leader with appends under way",
            Self::CutOneWay => "a cut in one direction hit a leader with appends under way",
            Self::Disturb => "disturbed links lost, repeated and swapped messages",
            Self::CrashBetween => "the one follower that a leader reached was killed and started at once",
            Self::StayAway => "a node that was away for long needed a snapshot",
            Self::Replace => "an empty node took a lost one's place",
            Self::Damage => "a damaged replica was replaced by itself",
            Self::SlowDisk => "a slow disk held up a leader with appends under way",
            Self::ClockJump => "a leader did not follow its wall clock",
        }
    }
}

impl Cluster {
    pub(super) async fn fail_often(&self) -> anyhow::Result<()> {
        let dice = &self.world.dice;
        for _ in 0..dice.between(2, 5) {
            self.pause(100, 1_500).await;
            let mood = usize::try_from(dice.below(MOODS.len() as u64)).expect("few moods");
            *self.mood.lock() = MOODS[mood];
            let fault = self.draw();
            self.world.trace.add(format_args!("fault: {}", fault.name()));
            let has_bitten = match fault {
                Fault::Crash(count) => self.crash(count).await?,
                Fault::RestartInTurn => self.restart_in_turn().await?,
                Fault::CutOff => self.cut_off().await,
                Fault::CutOneWay => self.cut_one_way().await,
                Fault::Disturb => self.disturb().await,
                Fault::CrashBetween => self.crash_between().await?,
                Fault::StayAway => self.stay_away().await?,
                Fault::Replace => self.replace().await?,
                Fault::Damage => self.damage().await?,
                Fault::SlowDisk => self.slow_disk().await,
                Fault::ClockJump => self.jump_clock().await,
            };
            self.world.faults.lock().add_drawn(fault.name(), has_bitten);
            self.network.mend();
        }
        Ok(())
    }

    fn draw(&self) -> Fault {
        let dice = &self.world.dice;
        let drawn = usize::try_from(dice.below(FAULTS.len() as u64 + 1)).expect("few faults");
        match FAULTS.get(drawn) {
            // Logs that are not trimmed have all that a node missed.
            Some(Fault::StayAway) if self.world.retention == Retention::Ample => Fault::ClockJump,
            Some(fault) => *fault,
            None => Fault::ClockJump,
        }
    }

    /// Ends so many nodes at once, and starts them again.
    async fn crash(&self, count: usize) -> anyhow::Result<bool> {
        let dice = &self.world.dice;
        let (first, mut has_bitten) = self.victim().await;
        let chosen: Vec<&Member> = self.members.iter().cycle().skip(first).take(count).collect();
        if let (&[one], true) = (chosen.as_slice(), dice.chance(50)) {
            let Some(life) = one.running() else { return Ok(false) };
            let moment = Moment::BeforeSync { part: ".seg", passing: dice.below(20) };
            life.disk.end_at(moment, End::PowerLoss);
            let is_hit = timeout(SYNC_PATIENCE, life.power.off()).await.is_ok();
            has_bitten = is_hit && self.leads_events(one);
        }
        let end = if dice.chance(30) { End::Kill } else { End::PowerLoss };
        self.world.trace.add(format_args!("{end:?} of {count} nodes from place {first} on"));
        try_join_all(chosen.iter().map(|member| member.end(self, end.clone()))).await?;
        self.pause(10, 3_000).await;
        self.start(&chosen).await?;
        Ok(has_bitten)
    }

    async fn start(&self, chosen: &[&Member]) -> anyhow::Result<()> {
        let started = try_join_all(chosen.iter().map(|member| member.start(self)));
        timeout(STARTED_WITHIN, started).await.context("nodes with a majority do not start")?.map(drop)
    }

    async fn restart_in_turn(&self) -> anyhow::Result<bool> {
        let mut has_moved = false;
        for member in &self.members {
            has_moved |= self.leads_events(member);
            member.end(self, End::Stop).await?;
            self.start(&[member]).await?;
        }
        Ok(has_moved)
    }

    async fn cut_off(&self) -> bool {
        let (place, has_bitten) = self.victim().await;
        let number = self.members[place].number();
        self.others(number).for_each(|other| self.network.cut(number, other));
        self.pause(100, 4_000).await;
        has_bitten
    }

    /// The node is heard and hears nothing, or the other way round.
    async fn cut_one_way(&self) -> bool {
        let (place, has_bitten) = self.victim().await;
        let (number, hears) = (self.members[place].number(), self.world.dice.chance(50));
        for other in self.others(number) {
            let (from, to) = if hears { (number, other) } else { (other, number) };
            self.network.cut_one_way(from, to);
        }
        self.pause(100, 4_000).await;
        has_bitten
    }

    /// All links lose, repeat, swap and delay messages.
    async fn disturb(&self) -> bool {
        let dice = &self.world.dice;
        let links = || self.members.iter().flat_map(|from| self.members.iter().map(move |to| (from, to)));
        for (from, to) in links() {
            let faults = LinkFaults {
                delay: Duration::from_millis(dice.below(30)),
                loses_every: dice.between(5, 60),
                repeats_every: dice.between(5, 60),
                swaps_every: dice.between(5, 60),
                corrupts_snapshots_every: 0,
            };
            self.network.disturb(from.number(), to.number(), faults);
        }
        self.pause(500, 4_000).await;
        links().any(|(from, to)| {
            let report = self.network.report(from.number(), to.number());
            report.lost > 0 && report.repeated > 0 && report.swapped > 0
        })
    }

    /// A leader reaches one follower alone, which is killed and started at once: it has forgotten the lease that it granted,
    /// and the other follower asks for its vote. Nothing is written meanwhile, or the other one would lack entries and get
    /// no vote for that alone.
    async fn crash_between(&self) -> anyhow::Result<bool> {
        let dice = &self.world.dice;
        let chosen = partitions()
            .nth(usize::try_from(dice.below(4)).expect("a few"))
            .unwrap_or_else(|| PartitionId::dead_letters(0));
        let Some(leader) = self.members.iter().position(|member| self.leads(member, chosen)) else {
            return Ok(false);
        };
        let (other, between) = ((leader + 1) % self.members.len(), (leader + 2) % self.members.len());
        self.is_quiet.store(true, Ordering::Relaxed);
        self.pause(200, 500).await;
        self.network.cut(self.members[leader].number(), self.members[other].number());
        self.pause(800, 1_600).await;
        let has_bitten = self.leads(&self.members[leader], chosen);
        let between = &self.members[between];
        between.end(self, End::Kill).await?;
        if dice.chance(70) {
            // Or the leader's next heartbeat would tell the node of the leader before the other follower asks.
            self.network.cut(self.members[leader].number(), between.number());
        }
        self.start(&[between]).await?;
        self.pause(100, 500).await;
        self.is_quiet.store(false, Ordering::Relaxed);
        Ok(has_bitten)
    }

    /// A node is down until the others have trimmed what it lacks.
    async fn stay_away(&self) -> anyhow::Result<bool> {
        let (place, _) = self.victim().await;
        let (member, before) = (&self.members[place], self.world.trace.snapshots());
        member.end(self, End::PowerLoss).await?;
        *self.mood.lock() = Mood::Well;
        self.pause(9_000, 14_000).await;
        // A message takes time, or what is sent again at once would stop the clock.
        let (delay, every) = (Duration::from_millis(1), self.world.dice.below(4));
        for other in self.others(member.number()) {
            let faults = LinkFaults { delay, corrupts_snapshots_every: every, ..LinkFaults::default() };
            self.network.disturb(other, member.number(), faults);
        }
        self.start(&[member]).await?;
        self.pause(500, 1_000).await;
        self.network.mend();
        Ok(self.world.trace.snapshots() > before)
    }

    /// A machine is lost with its disk, and an empty one takes its place, as `fanfare cluster replace` does it.
    async fn replace(&self) -> anyhow::Result<bool> {
        let (place, _) = self.victim().await;
        let lost = &self.members[place];
        lost.end(self, End::PowerLoss).await?;
        let helper = self.members[(place + 1) % self.members.len()].running().context("the others run")?;
        let deadline = Instant::now() + MENDED_WITHIN;
        let expected = loop {
            let old = BrokerId(lost.number());
            let replaced =
                helper.node.catalog.assignment().replace_broker(old, &format!("place-{place}")).await;
            // The answer may have been lost, and the change be made.
            let view = helper.node.catalog.view();
            let expected = view.cluster.brokers.values().find(|broker| !Broker::has_joined(broker));
            if let Some(expected) = expected {
                break expected.id;
            }
            ensure!(Instant::now() < deadline, "two nodes of three replace no node: {replaced:?}");
            sleep(Duration::from_millis(100)).await;
        };
        lost.replace(expected.0);
        self.start(&[lost]).await?;
        self.mended("a lost node is not replaced").await?;
        Ok(true)
    }

    /// A node finds its copy of a partition damaged at a start.
    async fn damage(&self) -> anyhow::Result<bool> {
        let member = self.any_member();
        member.end(self, End::Kill).await?;
        let partition = damage::break_newest(&member.machine().disk.lock(), &self.world.dice);
        self.world.trace.add(format_args!("damage of {partition:?} at node {}", member.number()));
        self.damage_begins(member.number());
        self.start(&[member]).await?;
        self.mended("a damaged replica is not replaced").await?;
        self.damage_ends();
        Ok(partition.is_some())
    }

    async fn mended(&self, problem: &'static str) -> anyhow::Result<()> {
        let deadline = Instant::now() + MENDED_WITHIN;
        while let Err(error) = self.check_members() {
            ensure!(Instant::now() < deadline, "{problem} within {MENDED_WITHIN:?}: {error:#}");
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    async fn slow_disk(&self) -> bool {
        let (place, has_bitten) = self.victim().await;
        let Some(life) = self.members[place].running() else { return false };
        life.simulation.slow_down(Duration::from_millis(self.world.dice.between(20, 400)));
        self.pause(500, 4_000).await;
        life.simulation.slow_down(Duration::ZERO);
        has_bitten
    }

    /// A wall clock is set wrong, and stays so until another one is: those of two nodes are right.
    async fn jump_clock(&self) -> bool {
        let dice = &self.world.dice;
        let (place, _) = self.victim().await;
        let Some(life) = self.members[place].running() else { return false };
        let ms = i64::try_from(dice.between(60_000, 2 * DAY_MS)).expect("a few days");
        self.members.iter().for_each(|member| member.set_clock(0));
        self.members[place].set_clock(if dice.chance(50) { ms } else { -ms });
        // At once, or a while later, as nodes do it each minute.
        if dice.chance(50) {
            self.compare_clocks();
        }
        self.pause(200, 1_500).await;
        (0..PARTITIONS).any(|index| {
            let Ok(partition) = life.node.directory.local(PartitionId::events(index)) else { return false };
            let wall_ms = life.simulation.clock().unix_ms();
            let leads = matches!(*partition.role().borrow(), Role::Leader { .. });
            leads && partition.now().0.abs_diff(wall_ms) > CLOCK_OFF_MS
        })
    }

    /// The place of a member that leads a partition with appends under way, and true; or of any member. Often waits a while
    /// for the former.
    async fn victim(&self) -> (usize, bool) {
        let dice = &self.world.dice;
        let first = usize::try_from(dice.below(self.members.len() as u64)).expect("few nodes");
        let patience_ms = if dice.chance(60) { LEADER_PATIENCE_MS } else { 0 };
        for _ in 0..patience_ms {
            let mut places = (0..self.members.len()).map(|place| (first + place) % self.members.len());
            if let Some(place) = places.find(|place| self.has_appends_under_way(&self.members[*place])) {
                return (place, true);
            }
            sleep(Duration::from_millis(1)).await;
        }
        (first, self.has_appends_under_way(&self.members[first]))
    }

    fn has_appends_under_way(&self, member: &Member) -> bool {
        let calls = (0..ACCOUNTS).cycle().zip(&self.world.publishing);
        let mut under_way = calls.filter(|(_, calls)| calls.load(Ordering::Relaxed) > 0);
        under_way.any(|(account, _)| {
            let partition = self.accounts()[account as usize].partition;
            self.leads(member, PartitionId::events(partition))
        })
    }

    fn leads(&self, member: &Member, partition: PartitionId) -> bool {
        let partition = member.running().and_then(|life| life.node.directory.local(partition).ok());
        partition.is_some_and(|partition| matches!(*partition.role().borrow(), Role::Leader { .. }))
    }

    fn leads_events(&self, member: &Member) -> bool {
        (0..PARTITIONS).any(|index| self.leads(member, PartitionId::events(index)))
    }

    /// The numbers of the other nodes.
    fn others(&self, number: u64) -> impl Iterator<Item = u64> {
        self.members.iter().map(Member::number).filter(move |other| *other != number)
    }

    pub(super) fn any_member(&self) -> &Member {
        &self.members[usize::try_from(self.world.dice.below(self.members.len() as u64)).expect("few nodes")]
    }

    async fn pause(&self, from_ms: u64, to_ms: u64) {
        sleep(Duration::from_millis(self.world.dice.between(from_ms, to_ms))).await;
    }
}
