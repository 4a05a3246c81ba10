//! A seeded random number generator.

use std::sync::atomic::{AtomicU64, Ordering};

/// The state increment. It is odd, so the generator visits every state before it repeats.
const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// A generator that tasks can share. The order in which they draw depends on scheduling, so a seed reproduces the test
/// plan and the probabilities, but not the exact run.
#[derive(Debug)]
pub struct SharedRng(AtomicU64);

impl SharedRng {
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(AtomicU64::new(seed))
    }

    /// Returns a number in `0..end`, using `SplitMix64`. `end` must not be 0.
    pub fn below(&self, end: u64) -> u64 {
        let mut mixed = self.0.fetch_add(STEP, Ordering::Relaxed).wrapping_add(STEP);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }

    /// Returns `true` with a probability of `percent` percent.
    pub fn chance(&self, percent: u64) -> bool {
        self.below(100) < percent
    }
}
