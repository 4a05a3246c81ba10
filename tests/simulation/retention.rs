//! The retention setting of a seed, and the limits that follow from it.

use crate::world::SharedRng;

/// The length of the dedup window. Events within it are never trimmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retention {
    /// Longer than the simulation, so every duplicate is detected and nothing is trimmed.
    Long,
    /// A few seconds, so logs are trimmed and undelivered events can reach the end of their retention.
    Short,
}

impl Retention {
    pub(crate) fn draw(rng: &SharedRng) -> Self {
        if rng.chance(40) { Self::Short } else { Self::Long }
    }

    pub(crate) fn dedup_window_ms(self) -> u64 {
        match self {
            Self::Long => 600_000,
            Self::Short => 6_000,
        }
    }

    /// Returns the maximum age at which an event is republished. It leaves the node enough time to append the duplicate
    /// within the dedup window.
    pub(crate) fn repeat_age_us_max(self) -> u64 {
        match self {
            Self::Long => u64::MAX,
            Self::Short => 3_000_000,
        }
    }

    /// Returns `true` if an event of this age may have reached the end of its retention.
    pub(crate) fn overtakes(self, age_ms: u64) -> bool {
        self == Self::Short && age_ms >= self.dedup_window_ms()
    }

    /// Returns the largest wall clock jump in either direction, which is far longer than the retention.
    pub(crate) fn clock_jump_ms_max(self) -> u64 {
        2 * 86_400_000
    }

    /// Returns the maximum length of an incarnation. It is long enough for a retention check to run.
    pub(crate) fn incarnation_ms_max(self) -> u64 {
        match self {
            Self::Long => 6_000,
            Self::Short => 9_000,
        }
    }

    /// Returns the probability, in percent, that the receiver is down for a whole incarnation.
    pub(crate) fn outage_chance(self) -> u64 {
        match self {
            Self::Long => 20,
            Self::Short => 40,
        }
    }
}
