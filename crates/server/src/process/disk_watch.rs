//! Detects a stalled disk, so that the process can exit instead of blocking its peers and clients indefinitely.

use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

/// How often the disk is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The disk counts as stalled once a write has waited this long. The log reports a slow write after one second.
pub(crate) const STALLED_MAX: Duration = Duration::from_secs(10);

/// Completes when a write has waited longer than [`STALLED_MAX`], and returns the wait. `oldest_unsynced` returns the
/// age of the oldest write that is not yet durable.
pub(crate) async fn stalled(oldest_unsynced: impl Fn() -> Duration) -> Duration {
    let mut ticks = interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let waited = oldest_unsynced();
        if waited > STALLED_MAX {
            return waited;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalled_disk_is_detected_but_slow_disk_is_not() {
        let start = Instant::now();
        // The disk completes a write every nine seconds for a minute, then stalls.
        let oldest = move || {
            let passed = start.elapsed();
            if passed < Duration::from_secs(63) {
                Duration::from_millis(u64::try_from(passed.as_millis()).unwrap_or_default() % 9_000)
            } else {
                passed - Duration::from_secs(63)
            }
        };
        let waited = stalled(oldest).await;
        assert!(waited > STALLED_MAX && waited <= STALLED_MAX + CHECK_INTERVAL, "{waited:?}");
        assert!(start.elapsed() > Duration::from_secs(73), "{:?}", start.elapsed());
    }
}
