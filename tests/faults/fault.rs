//! The list of faults, with their targets and how long each may interrupt publishing.

use std::time::Duration;

use crate::{
    cluster::Cluster,
    cuts::{self, Cut},
    data, disks, power, processes, revocation,
};

/// The machine that a fault targets, identified by its role in the event partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Leader,
    Follower,
    All,
}

#[derive(Clone, Copy, Debug)]
enum Act {
    Kill,
    Stop,
    Restart,
    KillInTurn,
    Cut(Cut),
    LosePower,
    FailSync,
    /// Fills the disk until this many bytes remain.
    FillDisk(u64),
    StallDisk,
    HangDisk,
    SlowDisk,
    Flip,
    Wipe,
    WipeAndKillLeader,
    Revoke,
}

#[derive(Debug)]
pub(crate) struct Fault {
    pub(crate) name: &'static str,
    pub(crate) target: Target,
    act: Act,
    /// The longest expected gap between acknowledgements.
    pub(crate) pause_max: Duration,
}

const fn fault(name: &'static str, target: Target, act: Act, pause_ms_max: u64) -> Fault {
    Fault { name, target, act, pause_max: Duration::from_millis(pause_ms_max) }
}

/// For faults that interrupt publishing until the nodes have restarted.
const UNTIL_BACK: u64 = 30_000;
/// For faults that should not interrupt publishing, with a margin for a busy machine.
const NONE: u64 = 1000;

/// Less than the two segments that a node keeps in reserve.
const NEARLY_FULL: u64 = 6 << 20;

pub(crate) const FAULTS: &[Fault] = &[
    fault("kill -9 of the leader", Target::Leader, Act::Kill, 3000),
    fault("kill -9 of a follower", Target::Follower, Act::Kill, NONE),
    fault("SIGSTOP of the leader", Target::Leader, Act::Stop, 5000),
    fault("SIGSTOP of a follower", Target::Follower, Act::Stop, NONE),
    fault("rolling restart with grace", Target::All, Act::Restart, 3000),
    fault("rolling restart by kill -9", Target::All, Act::KillInTurn, UNTIL_BACK),
    fault("leader cut off", Target::Leader, Act::Cut(Cut::Both), 5000),
    fault("follower cut off", Target::Follower, Act::Cut(Cut::Both), NONE),
    fault("one-way cut, leader cannot receive", Target::Leader, Act::Cut(Cut::Inbound), 5000),
    fault("one-way cut, leader cannot send", Target::Leader, Act::Cut(Cut::Outbound), 5000),
    fault("one-way cut, follower cannot receive", Target::Follower, Act::Cut(Cut::Inbound), 5000),
    fault("one-way cut, follower cannot send", Target::Follower, Act::Cut(Cut::Outbound), 5000),
    fault("chain cut, leader at its end", Target::Leader, Act::Cut(Cut::Chain), 5000),
    fault("chain cut between followers", Target::Follower, Act::Cut(Cut::Chain), 5000),
    fault("power loss of the leader", Target::Leader, Act::LosePower, 3000),
    fault("power loss of a follower", Target::Follower, Act::LosePower, NONE),
    fault("power loss of all", Target::All, Act::LosePower, UNTIL_BACK),
    fault("failed sync of the leader", Target::Leader, Act::FailSync, 3000),
    fault("failed sync of a follower", Target::Follower, Act::FailSync, NONE),
    fault("disk of the leader nearly full", Target::Leader, Act::FillDisk(NEARLY_FULL), 5000),
    fault("disk of a follower nearly full", Target::Follower, Act::FillDisk(NEARLY_FULL), NONE),
    fault("disk of the leader full", Target::Leader, Act::FillDisk(0), 5000),
    fault("disk of a follower full", Target::Follower, Act::FillDisk(0), NONE),
    fault("disk of the leader stalled", Target::Leader, Act::StallDisk, 5000),
    fault("disk of a follower stalled", Target::Follower, Act::StallDisk, NONE),
    fault("disk of the leader hung", Target::Leader, Act::HangDisk, 5000),
    fault("disk of a follower hung", Target::Follower, Act::HangDisk, NONE),
    fault("disk of the leader slow", Target::Leader, Act::SlowDisk, 5000),
    fault("disk of a follower slow", Target::Follower, Act::SlowDisk, NONE),
    fault("flipped bit of a follower", Target::Follower, Act::Flip, NONE),
    fault("wiped disk of a follower", Target::Follower, Act::Wipe, NONE),
    fault("leader restarts during a replacement", Target::Follower, Act::WipeAndKillLeader, 5000),
    fault("key revoked behind a chain cut", Target::Follower, Act::Revoke, 5000),
];

impl Fault {
    /// Injects the fault and then reverts it. Returns `true` if it took effect.
    pub(crate) async fn inject(&self, cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
        match self.act {
            Act::Kill => processes::kill(cluster, target).await,
            Act::Stop => processes::stop(cluster, target).await,
            Act::Restart => processes::restart_in_turn(cluster).await,
            Act::KillInTurn => processes::kill_in_turn(cluster).await,
            Act::Cut(cut) => cuts::cut(cluster, target, cut).await,
            Act::LosePower if self.target == Target::All => power::lose_all(cluster).await,
            Act::LosePower => power::lose(cluster, target).await,
            Act::FailSync => disks::fail_sync(cluster, target).await,
            Act::FillDisk(left_bytes) => disks::fill(cluster, target, left_bytes).await,
            Act::StallDisk => disks::stall(cluster, target).await,
            Act::HangDisk => disks::hang(cluster, target).await,
            Act::SlowDisk => disks::slow_down(cluster, target).await,
            Act::Flip => data::flip(cluster, target).await,
            Act::Revoke => revocation::revoke_behind_cut(cluster).await,
            Act::Wipe => data::wipe(cluster, target).await,
            Act::WipeAndKillLeader => data::wipe_and_kill_leader(cluster, target).await,
        }
    }
}
