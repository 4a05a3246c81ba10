//! Distinguishes the first requests after a pause from sustained traffic, like TCP's restart after idle (RFC 5681,
//! 4.1).

use std::{ops::Range, time::Duration};

use tokio::time::Instant;

/// A pause of this length between requests ends a burst.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The times of the first and the latest request since the last pause.
#[derive(Default)]
pub(super) struct Burst(Option<Range<Instant>>);

impl Burst {
    /// Records a request and returns the start time of its burst.
    pub(super) fn join(&mut self, now: Instant) -> Instant {
        let start =
            self.0.take().filter(|burst| now < burst.end + PAUSE_MIN).map_or(now, |burst| burst.start);
        self.0 = Some(start..now);
        start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pause_starts_another_burst() {
        let (mut burst, origin) = (Burst::default(), Instant::now());
        let at = |ms| origin + Duration::from_millis(ms);
        assert_eq!([0, 999, 1998, 2998, 3000].map(|ms| burst.join(at(ms))), [0, 0, 0, 2998, 2998].map(at));
    }
}
