//! The faults of one incarnation, chosen randomly before it starts.

use fanfare_log::memory::Failure;

use crate::{
    disk::{CrashPoint, SEGMENTS, SimulatedDisk},
    receiver::ReceiverMode,
    retention::Retention,
    world::{End, SharedRng},
};

#[derive(Clone, Debug)]
pub(crate) struct IncarnationPlan {
    pub(crate) initial_receiver_mode: ReceiverMode,
    receiver_modes: &'static [ReceiverMode],
    /// When and how the incarnation ends. `None` for the last incarnation, which ends when everything is settled.
    pub(crate) end_after_ms: Option<(u64, End)>,
    /// Ends the incarnation earlier if the disk reaches this crash point first.
    end_at: Option<(CrashPoint, End)>,
    disk_fault: Option<DiskFault>,
    /// The time after which a full disk has free space again.
    pub(crate) free_space_after_ms: u64,
    /// The maximum number of bytes per read or write, to simulate short transfers.
    transfer_bytes_max: Option<usize>,
    /// The wall clock jumps, in milliseconds.
    pub(crate) clock_jumps_ms: Vec<i64>,
    pub(crate) pause_ms_max: u64,
    /// The partition with a flipped bit.
    pub(crate) damaged: Option<u16>,
    /// An earlier incarnation lost data that the disk had reported as synced.
    pub(crate) lost_synced_data: bool,
}

/// A disk fault that occurs after `passing` successful operations of the same kind.
#[derive(Clone, Copy, Debug)]
enum DiskFault {
    Call {
        passing: u64,
    },
    Write {
        passing: u64,
        failure: Failure,
    },
    Sync {
        passing: u64,
    },
    /// A sync reports success without persisting anything.
    Lie {
        passing: u64,
    },
    /// The disk has only `free_bytes` left.
    Full {
        free_bytes: u64,
    },
}

const HEALTHY: &[ReceiverMode] = &[ReceiverMode::Healthy];
const MOSTLY_HEALTHY: &[ReceiverMode] = &[ReceiverMode::Healthy, ReceiverMode::Healthy, ReceiverMode::Flaky];
/// The receiver has been fixed and accepts the events that it used to reject.
const FIXED: &[ReceiverMode] = &[ReceiverMode::Fixed];
const UNSTABLE: &[ReceiverMode] = &[
    ReceiverMode::Healthy,
    ReceiverMode::Flaky,
    ReceiverMode::Flaky,
    ReceiverMode::Failing,
    ReceiverMode::Throttling,
    ReceiverMode::Hanging,
    ReceiverMode::RefusingConnections,
];
/// The receiver is down for the whole incarnation, so the backlog outlasts its retention.
const DOWN: &[ReceiverMode] = &[ReceiverMode::Failing, ReceiverMode::RefusingConnections];
/// Path fragments that select the operations around which a crash is injected.
const CRASH_PATHS: [&str; 6] = ["/files", ".seg", "/journal", "/pool", ".keys", "/logs"];

impl IncarnationPlan {
    pub(crate) fn draw(rng: &SharedRng, retention: Retention) -> Self {
        let end = match rng.below(6) {
            0 => End::Stop,
            1 => End::Kill,
            _ => End::PowerLoss,
        };
        let receiver_modes = match rng.below(8) {
            _ if rng.chance(retention.outage_chance()) => DOWN,
            0..5 => UNSTABLE,
            5 => FIXED,
            _ => MOSTLY_HEALTHY,
        };
        let end_at = match rng.below(10) {
            _ if end == End::Stop => None,
            // Target segment syncs explicitly. Only they can tear a frame, and few seeds would hit one by chance.
            0..2 => Some(CrashPoint::BeforeSync { part: SEGMENTS, passing: rng.between(20, 200) }),
            2..4 => Some(CrashPoint::Operation(rng.below(2_000))),
            4..7 => Some(CrashPoint::After { part: crash_path(rng), passing: rng.between(1, 80) }),
            7..9 => Some(CrashPoint::BeforeSync { part: crash_path(rng), passing: rng.below(40) }),
            _ => None,
        };
        Self {
            initial_receiver_mode: receiver_modes[0],
            receiver_modes,
            end_at: end_at.map(|crash_point| (crash_point, end.clone())),
            end_after_ms: Some((rng.between(500, retention.incarnation_ms_max()), end)),
            disk_fault: rng.chance(30).then(|| DiskFault::draw(rng)),
            free_space_after_ms: rng.between(200, 4_000),
            transfer_bytes_max: rng.chance(10).then_some(4096),
            clock_jumps_ms: clock_jumps(rng, retention.clock_jump_ms_max()),
            pause_ms_max: rng.between(20, 120),
            damaged: None,
            lost_synced_data: false,
        }
    }

    /// Plans an incarnation in which a sync falsely reports success and the power then fails.
    pub(crate) fn lying(rng: &SharedRng) -> Self {
        Self {
            end_after_ms: Some((rng.between(500, 4_000), End::PowerLoss)),
            disk_fault: Some(DiskFault::Lie { passing: rng.below(400) }),
            ..Self::fault_free(ReceiverMode::Healthy, None)
        }
    }

    /// Plans the incarnation after a lying sync. It publishes nothing, because the contents of the log are unknown.
    pub(crate) fn lost_synced_data() -> Self {
        Self { lost_synced_data: true, ..Self::fault_free(ReceiverMode::Healthy, None) }
    }

    pub(crate) fn lies(&self) -> bool {
        matches!(self.disk_fault, Some(DiskFault::Lie { .. }))
    }

    /// Plans the last incarnation, which has no faults except a flipped bit in the partition `damaged`.
    pub(crate) fn fault_free(receiver_mode: ReceiverMode, damaged: Option<u16>) -> Self {
        let receiver_modes = if receiver_mode == ReceiverMode::Fixed { FIXED } else { HEALTHY };
        Self {
            initial_receiver_mode: receiver_mode,
            receiver_modes,
            end_after_ms: None,
            end_at: None,
            disk_fault: None,
            free_space_after_ms: 0,
            transfer_bytes_max: None,
            clock_jumps_ms: Vec::new(),
            pause_ms_max: 40,
            damaged,
            lost_synced_data: false,
        }
    }

    pub(crate) fn receiver_mode(&self, rng: &SharedRng) -> ReceiverMode {
        self.receiver_modes[usize::try_from(rng.below(self.receiver_modes.len() as u64)).expect("few modes")]
    }

    /// Schedules the planned faults on `disk`.
    pub(crate) fn arm(&self, disk: &SimulatedDisk) {
        if let Some((crash_point, end)) = &self.end_at {
            disk.end_at(*crash_point, end.clone());
        }
        let memory = disk.memory();
        match self.disk_fault {
            None => {}
            Some(DiskFault::Call { passing }) => memory.fail_call(passing, Failure::Io),
            Some(DiskFault::Write { passing, failure }) => memory.fail_write(passing, failure),
            Some(DiskFault::Sync { passing }) => memory.fail_sync(passing, Failure::Io),
            Some(DiskFault::Lie { passing }) => memory.drop_sync(passing),
            Some(DiskFault::Full { free_bytes }) => memory.leave_free(free_bytes),
        }
        if let Some(bytes) = self.transfer_bytes_max {
            memory.shorten_transfers(bytes);
        }
    }
}

impl DiskFault {
    fn draw(rng: &SharedRng) -> Self {
        let passing = rng.below(1_000);
        match rng.below(5) {
            0 => Self::Call { passing },
            1 => Self::Write { passing: passing / 2, failure: Failure::Io },
            2 => Self::Write { passing: passing / 2, failure: Failure::DiskFull },
            3 => Self::Sync { passing: passing / 2 },
            _ => Self::Full { free_bytes: rng.between(1 << 10, 3 << 20) },
        }
    }
}

fn crash_path(rng: &SharedRng) -> &'static str {
    CRASH_PATHS[usize::try_from(rng.below(CRASH_PATHS.len() as u64)).expect("few paths")]
}

fn clock_jumps(rng: &SharedRng, ms_max: u64) -> Vec<i64> {
    let jumps = if rng.chance(20) { rng.between(1, 2) } else { 0 };
    let jump = |_| {
        let ms = i64::try_from(rng.between(1, ms_max)).expect("a small number");
        if rng.chance(50) { ms } else { -ms }
    };
    (0..jumps).map(jump).collect()
}
