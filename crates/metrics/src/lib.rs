//! Lock-free duration histograms for hot paths.
//!
//! Recording an observation takes two atomic additions and does not allocate. Each histogram is owned by the component
//! that it measures and is read on demand. Metric names and export formats are defined elsewhere.

use std::{
    array,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

const MILLIS: u64 = 1_000;
const SECONDS: u64 = 1_000 * MILLIS;

/// The inclusive upper bounds of the buckets in microseconds, shared by all histograms. They range from a fast sync to
/// a one-hour outage.
const BOUNDS_US: [u64; 20] = [
    100,
    250,
    500,
    MILLIS,
    2_500,
    5 * MILLIS,
    10 * MILLIS,
    25 * MILLIS,
    50 * MILLIS,
    100 * MILLIS,
    250 * MILLIS,
    500 * MILLIS,
    SECONDS,
    2_500 * MILLIS,
    5 * SECONDS,
    10 * SECONDS,
    30 * SECONDS,
    60 * SECONDS,
    600 * SECONDS,
    3_600 * SECONDS,
];

/// A histogram of durations.
#[derive(Debug, Default)]
pub struct Histogram {
    /// The non-cumulative number of observations in each bucket of `BOUNDS_US`.
    buckets: [AtomicU64; BOUNDS_US.len()],
    above: AtomicU64,
    sum_us: AtomicU64,
}

/// A snapshot of a histogram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Distribution {
    /// Each bucket's upper bound, and the number of observations at or below it.
    pub cumulative: [(Duration, u64); BOUNDS_US.len()],
    /// The total number of observations.
    pub count: u64,
    pub sum: Duration,
}

impl Histogram {
    pub fn record(&self, observed: Duration) {
        let observed_us = u64::try_from(observed.as_micros()).unwrap_or(u64::MAX);
        let index = BOUNDS_US.partition_point(|bound_us| *bound_us < observed_us);
        self.buckets.get(index).unwrap_or(&self.above).fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(observed_us, Ordering::Relaxed);
    }

    /// Returns a snapshot. A concurrent observation may be included in the sum but not the counts, or vice versa.
    #[must_use]
    pub fn distribution(&self) -> Distribution {
        let mut count = 0;
        let cumulative = array::from_fn(|index| {
            count += self.buckets[index].load(Ordering::Relaxed);
            (Duration::from_micros(BOUNDS_US[index]), count)
        });
        count += self.above.load(Ordering::Relaxed);
        Distribution { cumulative, count, sum: Duration::from_micros(self.sum_us.load(Ordering::Relaxed)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_upper_bounds_are_inclusive() {
        assert!(BOUNDS_US.is_sorted_by(|one, next| one < next));
        let histogram = Histogram::default();
        for micros in [0, 100, 101, 3 * SECONDS, 3_601 * SECONDS] {
            histogram.record(Duration::from_micros(micros));
        }
        let Distribution { cumulative, count, sum } = histogram.distribution();
        let up_to = |micros| {
            let bound = Duration::from_micros(micros);
            cumulative.iter().find(|(known, _)| *known == bound).expect("a bound").1
        };
        assert_eq!([up_to(100), up_to(250), up_to(2_500 * MILLIS), up_to(5 * SECONDS)], [2, 3, 3, 4]);
        assert_eq!((up_to(3_600 * SECONDS), count), (4, 5));
        assert_eq!(sum, Duration::from_micros(201 + 3_604 * SECONDS));
    }
}
