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
enum Action {
    Kill,
    Stop,
    Restart,
    RollingKill,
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
    action: Action,
    /// The longest expected gap between acknowledgements.
    pub(crate) pause_max: Duration,
}

const fn fault(name: &'static str, target: Target, action: Action, pause_ms_max: u64) -> Fault {
    Fault { name, target, action, pause_max: Duration::from_millis(pause_ms_max) }
}

/// For faults that interrupt publishing until the nodes have restarted.
const UNTIL_RECOVERED: u64 = 30_000;
/// For faults that should not interrupt publishing, with a margin for a busy machine.
const NONE: u64 = 1000;

/// Less than the two segments that a node keeps in reserve.
const NEARLY_FULL: u64 = 6 << 20;

pub(crate) const FAULTS: &[Fault] = &[
    fault("kill -9 of the leader", Target::Leader, Action::Kill, 3000),
    fault("kill -9 of a follower", Target::Follower, Action::Kill, NONE),
    fault("SIGSTOP of the leader", Target::Leader, Action::Stop, 5000),
    fault("SIGSTOP of a follower", Target::Follower, Action::Stop, NONE),
    fault("rolling restart with grace", Target::All, Action::Restart, 3000),
    fault("rolling restart by kill -9", Target::All, Action::RollingKill, UNTIL_RECOVERED),
    fault("leader cut off", Target::Leader, Action::Cut(Cut::Both), 5000),
    fault("follower cut off", Target::Follower, Action::Cut(Cut::Both), NONE),
    fault("one-way cut, leader cannot receive", Target::Leader, Action::Cut(Cut::Inbound), 5000),
    fault("one-way cut, leader cannot send", Target::Leader, Action::Cut(Cut::Outbound), 5000),
    fault("one-way cut, follower cannot receive", Target::Follower, Action::Cut(Cut::Inbound), 5000),
    fault("one-way cut, follower cannot send", Target::Follower, Action::Cut(Cut::Outbound), 5000),
    fault("chain cut, leader at its end", Target::Leader, Action::Cut(Cut::Chain), 5000),
    fault("chain cut between followers", Target::Follower, Action::Cut(Cut::Chain), 5000),
    fault("power loss of the leader", Target::Leader, Action::LosePower, 3000),
    fault("power loss of a follower", Target::Follower, Action::LosePower, NONE),
    fault("power loss of all", Target::All, Action::LosePower, UNTIL_RECOVERED),
    fault("failed sync of the leader", Target::Leader, Action::FailSync, 3000),
    fault("failed sync of a follower", Target::Follower, Action::FailSync, NONE),
    fault("disk of the leader nearly full", Target::Leader, Action::FillDisk(NEARLY_FULL), 5000),
    fault("disk of a follower nearly full", Target::Follower, Action::FillDisk(NEARLY_FULL), NONE),
    fault("disk of the leader full", Target::Leader, Action::FillDisk(0), 5000),
    fault("disk of a follower full", Target::Follower, Action::FillDisk(0), NONE),
    fault("disk of the leader stalled", Target::Leader, Action::StallDisk, 5000),
    fault("disk of a follower stalled", Target::Follower, Action::StallDisk, NONE),
    fault("disk of the leader hung", Target::Leader, Action::HangDisk, 5000),
    fault("disk of a follower hung", Target::Follower, Action::HangDisk, NONE),
    fault("disk of the leader slow", Target::Leader, Action::SlowDisk, 5000),
    fault("disk of a follower slow", Target::Follower, Action::SlowDisk, NONE),
    fault("flipped bit of a follower", Target::Follower, Action::Flip, NONE),
    fault("wiped disk of a follower", Target::Follower, Action::Wipe, NONE),
    fault("leader restarts during a replacement", Target::Follower, Action::WipeAndKillLeader, 5000),
    fault("key revoked behind a chain cut", Target::Follower, Action::Revoke, 5000),
];

impl Fault {
    /// Injects the fault and then reverts it. Returns `true` if it took effect.
    pub(crate) async fn inject(&self, cluster: &mut Cluster, target: usize) -> anyhow::Result<bool> {
        match self.action {
            Action::Kill => processes::kill(cluster, target).await,
            Action::Stop => processes::stop(cluster, target).await,
            Action::Restart => processes::restart_in_turn(cluster).await,
            Action::RollingKill => processes::rolling_kill(cluster).await,
            Action::Cut(cut) => cuts::cut(cluster, target, cut).await,
            Action::LosePower if self.target == Target::All => power::lose_all(cluster).await,
            Action::LosePower => power::lose(cluster, target).await,
            Action::FailSync => disks::fail_sync(cluster, target).await,
            Action::FillDisk(left_bytes) => disks::fill(cluster, target, left_bytes).await,
            Action::StallDisk => disks::stall(cluster, target).await,
            Action::HangDisk => disks::hang(cluster, target).await,
            Action::SlowDisk => disks::slow_down(cluster, target).await,
            Action::Flip => data::flip(cluster, target).await,
            Action::Revoke => revocation::revoke_behind_cut(cluster).await,
            Action::Wipe => data::wipe(cluster, target).await,
            Action::WipeAndKillLeader => data::wipe_and_kill_leader(cluster, target).await,
        }
    }
}
