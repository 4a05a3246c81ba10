//! A sink's concurrency and rate limits, as enforced by one node.

use std::sync::Arc;

use fanfare_fairness::TokenBucket;
use fanfare_model::DeliverySettings;
use tokio::{
    sync::{Mutex, OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep_until},
};

/// The burst size is the per-second rate divided by this. Timers have millisecond resolution, so high rates are
/// unreachable without bursts.
const BURST_DIVISOR: u32 = 10;

/// The limits shared by all of a sink's subscriptions and partitions. Sink revisions share each counter unless its
/// limit changes. In that case, requests already in flight do not count against the new limit.
pub(crate) struct SinkLimiter {
    pub(crate) concurrency_max: usize,
    has_own_limits: bool,
    permits: Arc<Semaphore>,
    /// `None` if there is no rate limit.
    rate: Option<Arc<Rate>>,
}

struct Rate {
    per_second: u32,
    started: Instant,
    /// Requests queue on this lock.
    tokens: Mutex<TokenBucket>,
}

impl SinkLimiter {
    /// Creates a limiter. `earlier` is the limiter of the sink's previous revision.
    pub(crate) fn new(
        settings: &DeliverySettings,
        default_concurrency: usize,
        earlier: Option<&Self>,
    ) -> Self {
        let concurrency_max = settings.concurrency_max.map_or(default_concurrency, |max| max as usize);
        let permits = match earlier {
            Some(earlier) if earlier.concurrency_max == concurrency_max => earlier.permits.clone(),
            Some(_) | None => Arc::new(Semaphore::new(concurrency_max)),
        };
        let earlier = earlier.and_then(|earlier| earlier.rate.as_ref());
        let rate = settings.requests_per_second_max.map(|per_second| match earlier {
            Some(earlier) if earlier.per_second == per_second => earlier.clone(),
            Some(_) | None => {
                let tokens = Mutex::new(TokenBucket::new(per_second, per_second.div_ceil(BURST_DIVISOR)));
                Arc::new(Rate { per_second, started: Instant::now(), tokens })
            }
        });
        let has_own_limits = settings.concurrency_max.is_some() || rate.is_some();
        Self { concurrency_max, has_own_limits, permits, rate }
    }

    /// Returns false if only the node's default concurrency limit applies.
    pub(crate) fn has_own_limits(&self) -> bool {
        self.has_own_limits
    }

    /// Returns the number of requests that are in flight or about to start.
    pub(crate) fn running(&self) -> usize {
        self.concurrency_max.saturating_sub(self.permits.available_permits())
    }

    pub(crate) fn try_enter(&self) -> Option<OwnedSemaphorePermit> {
        self.permits.clone().try_acquire_owned().ok()
    }

    /// Waits for a concurrency permit.
    pub(crate) async fn enter(&self) -> OwnedSemaphorePermit {
        self.permits.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Waits until the rate limit allows a request, and consumes a token. Cancel safe.
    pub(crate) async fn wait_for_rate_limit(&self) {
        let Some(rate) = &self.rate else { return };
        let mut tokens = rate.tokens.lock().await;
        let next = rate.started + tokens.next_at();
        // Avoid the timer if possible, because it rounds up to the next millisecond.
        if next > Instant::now() {
            sleep_until(next).await;
        }
        tokens.take(rate.started.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limiter(concurrency: u32, per_second: u32, earlier: Option<&SinkLimiter>) -> SinkLimiter {
        let settings = DeliverySettings {
            concurrency_max: Some(concurrency),
            requests_per_second_max: Some(per_second),
            ..DeliverySettings::default()
        };
        SinkLimiter::new(&settings, 8, earlier)
    }

    async fn rate_limited_ms(limiter: &SinkLimiter, requests: usize) -> u128 {
        let started = Instant::now();
        for _ in 0..requests {
            limiter.wait_for_rate_limit().await;
        }
        started.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn rate_is_reached_but_not_exceeded() {
        assert_eq!(rate_limited_ms(&limiter(1, 4, None), 5).await, 1_000);
        assert_eq!(
            rate_limited_ms(&limiter(1, 10_000, None), 11_000).await,
            1_000,
            "a tenth of the rate is available as a burst"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn new_revision_keeps_counters_unless_the_limit_changes() {
        let first = limiter(1, 1, None);
        let _running = first.enter().await;
        first.wait_for_rate_limit().await;
        let wider = limiter(100, 1, Some(&first));
        assert_eq!(
            (wider.concurrency_max, wider.running(), rate_limited_ms(&wider, 1).await),
            (100, 0, 1_000)
        );
        let faster = limiter(1, 2, Some(&first));
        assert!(faster.try_enter().is_none());
        assert_eq!(rate_limited_ms(&faster, 1).await, 0);
    }
}
