//! The faults of one life, chosen randomly before it starts.

use fanfare_log::memory::Failure;

use crate::{
    disk::{Moment, SEGMENTS, SimulatedDisk},
    receiver::Mood,
    retention::Retention,
    world::{Dice, End},
};

#[derive(Clone, Debug)]
pub(crate) struct LifePlan {
    pub(crate) first_mood: Mood,
    moods: &'static [Mood],
    /// When and how the life ends. `None` for the last life, which ends when everything is settled.
    pub(crate) end_after_ms: Option<(u64, End)>,
    /// Ends the life earlier if the disk reaches this moment first.
    end_at: Option<(Moment, End)>,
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
    /// An earlier life lost data that the disk had reported as synced.
    pub(crate) deceived: bool,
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

const WELL: &[Mood] = &[Mood::Well];
const FINE: &[Mood] = &[Mood::Well, Mood::Well, Mood::Shaky];
/// The receiver has been fixed and accepts the events that it used to reject.
const FIXED: &[Mood] = &[Mood::Fixed];
const STORMY: &[Mood] =
    &[Mood::Well, Mood::Shaky, Mood::Shaky, Mood::Failing, Mood::Throttling, Mood::Hanging, Mood::Refusing];
/// The receiver is down for the whole life, so the backlog outlasts its retention.
const AWAY: &[Mood] = &[Mood::Failing, Mood::Refusing];
/// Path fragments that select the operations around which a crash is injected.
const PLACES: [&str; 6] = ["/files", ".seg", "/journal", "/pool", ".keys", "/logs"];

impl LifePlan {
    pub(crate) fn draw(dice: &Dice, retention: Retention) -> Self {
        let end = match dice.below(6) {
            0 => End::Stop,
            1 => End::Kill,
            _ => End::PowerLoss,
        };
        let moods = match dice.below(8) {
            _ if dice.chance(retention.away_chance()) => AWAY,
            0..5 => STORMY,
            5 => FIXED,
            _ => FINE,
        };
        let end_at = match dice.below(10) {
            _ if end == End::Stop => None,
            // Target segment syncs explicitly. Only they can tear a frame, and few seeds would hit one by chance.
            0..2 => Some(Moment::BeforeSync { part: SEGMENTS, passing: dice.between(20, 200) }),
            2..4 => Some(Moment::Operation(dice.below(2_000))),
            4..7 => Some(Moment::After { part: place(dice), passing: dice.between(1, 80) }),
            7..9 => Some(Moment::BeforeSync { part: place(dice), passing: dice.below(40) }),
            _ => None,
        };
        Self {
            first_mood: moods[0],
            moods,
            end_at: end_at.map(|moment| (moment, end.clone())),
            end_after_ms: Some((dice.between(500, retention.life_ms_max()), end)),
            disk_fault: dice.chance(30).then(|| DiskFault::draw(dice)),
            free_space_after_ms: dice.between(200, 4_000),
            transfer_bytes_max: dice.chance(10).then_some(4096),
            clock_jumps_ms: clock_jumps(dice, retention.clock_jump_ms_max()),
            pause_ms_max: dice.between(20, 120),
            damaged: None,
            deceived: false,
        }
    }

    /// Plans a life in which a sync falsely reports success and the power then fails.
    pub(crate) fn lying(dice: &Dice) -> Self {
        Self {
            end_after_ms: Some((dice.between(500, 4_000), End::PowerLoss)),
            disk_fault: Some(DiskFault::Lie { passing: dice.below(400) }),
            ..Self::calm(Mood::Well, None)
        }
    }

    /// Plans the life after a lying sync. It publishes nothing, because the contents of the log are unknown.
    pub(crate) fn deceived() -> Self {
        Self { deceived: true, ..Self::calm(Mood::Well, None) }
    }

    pub(crate) fn lies(&self) -> bool {
        matches!(self.disk_fault, Some(DiskFault::Lie { .. }))
    }

    /// Plans the last life, which has no faults except a flipped bit in the partition `damaged`.
    pub(crate) fn calm(mood: Mood, damaged: Option<u16>) -> Self {
        let moods = if mood == Mood::Fixed { FIXED } else { WELL };
        Self {
            first_mood: mood,
            moods,
            end_after_ms: None,
            end_at: None,
            disk_fault: None,
            free_space_after_ms: 0,
            transfer_bytes_max: None,
            clock_jumps_ms: Vec::new(),
            pause_ms_max: 40,
            damaged,
            deceived: false,
        }
    }

    pub(crate) fn mood(&self, dice: &Dice) -> Mood {
        self.moods[usize::try_from(dice.below(self.moods.len() as u64)).expect("few moods")]
    }

    /// Schedules the planned faults on `disk`.
    pub(crate) fn arm(&self, disk: &SimulatedDisk) {
        if let Some((moment, end)) = &self.end_at {
            disk.end_at(*moment, end.clone());
        }
        let memory = disk.memory();
        match self.disk_fault {
            None => {}
            Some(DiskFault::Call { passing }) => memory.fail_call(passing, Failure::Io),
            Some(DiskFault::Write { passing, failure }) => memory.fail_write(passing, failure),
            Some(DiskFault::Sync { passing }) => memory.fail_sync(passing, Failure::Io),
            Some(DiskFault::Lie { passing }) => memory.lie_at_sync(passing),
            Some(DiskFault::Full { free_bytes }) => memory.leave_free(free_bytes),
        }
        if let Some(bytes) = self.transfer_bytes_max {
            memory.shorten_transfers(bytes);
        }
    }
}

impl DiskFault {
    fn draw(dice: &Dice) -> Self {
        let passing = dice.below(1_000);
        match dice.below(5) {
            0 => Self::Call { passing },
            1 => Self::Write { passing: passing / 2, failure: Failure::Io },
            2 => Self::Write { passing: passing / 2, failure: Failure::DiskFull },
            3 => Self::Sync { passing: passing / 2 },
            _ => Self::Full { free_bytes: dice.between(1 << 10, 3 << 20) },
        }
    }
}

fn place(dice: &Dice) -> &'static str {
    PLACES[usize::try_from(dice.below(PLACES.len() as u64)).expect("few places")]
}

fn clock_jumps(dice: &Dice, ms_max: u64) -> Vec<i64> {
    let jumps = if dice.chance(20) { dice.between(1, 2) } else { 0 };
    let jump = |_| {
        let ms = i64::try_from(dice.between(1, ms_max)).expect("a small number");
        if dice.chance(50) { ms } else { -ms }
    };
    (0..jumps).map(jump).collect()
}
