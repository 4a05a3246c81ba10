//! The pool of open sinks, with one instance and one set of permits per sink on this node.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use fanfare_activity::Recorder;
use fanfare_model::{
    AccountId, DeliveryProfile, DeliverySettings, Sink as SinkConfiguration, SinkConfig, SinkId,
};
use fanfare_sinks::{Factory, Sink};
use parking_lot::Mutex;

use crate::{
    DeliveryOptions, RetryPolicy, attempt_metrics::AttemptMetrics, circuit_breaker::SharedBreaker,
    sink_limiter::SinkLimiter,
};

/// A sink as configured at one revision.
pub(crate) struct OpenSink {
    pub(crate) id: SinkId,
    pub(crate) account: AccountId,
    pub(crate) revision: u64,
    /// The sink, or the error from opening it. Its subscriptions wait until the configuration is fixed.
    pub(crate) sink: Result<Arc<dyn Sink>, String>,
    pub(crate) limiter: SinkLimiter,
    /// Shared by all subscriptions and partitions. Reset when the configuration or the timeout changes, but not
    /// for other delivery settings.
    pub(crate) breaker: Arc<SharedBreaker>,
    /// The node's retry policy with the sink's overrides applied.
    pub(crate) retry: RetryPolicy,
    pub(crate) profile: DeliveryProfile,
    /// Shared by all sinks of the same kind.
    pub(crate) attempts: Arc<AttemptMetrics>,
    config: SinkConfig,
    timeout: Duration,
}

/// Opens each revision of a sink once.
pub(crate) struct SinkPool {
    pub(crate) recorder: Recorder,
    factory: Factory,
    options: Arc<DeliveryOptions>,
    sinks: Mutex<HashMap<SinkId, Arc<OpenSink>>>,
    /// Attempt metrics by sink kind.
    attempts: Mutex<BTreeMap<String, Arc<AttemptMetrics>>>,
}

impl SinkPool {
    pub(crate) fn new(factory: Factory, recorder: Recorder, options: Arc<DeliveryOptions>) -> Self {
        Self { recorder, factory, options, sinks: Mutex::default(), attempts: Mutex::default() }
    }

    /// Returns the sink for `config`, opening it unless this or a later revision is already open.
    pub(crate) fn get(&self, config: &SinkConfiguration) -> Arc<OpenSink> {
        let mut sinks = self.sinks.lock();
        let earlier = sinks.get(&config.id);
        if let Some(open) = earlier
            && open.revision >= config.revision
        {
            return open.clone();
        }
        let opened = Arc::new(self.open(config, earlier.map(|open| &**open)));
        sinks.insert(config.id, opened.clone());
        opened
    }

    /// Returns the number of in-flight requests for each sink that has any.
    pub(crate) fn running_requests(&self) -> BTreeMap<SinkId, usize> {
        let sinks = self.sinks.lock();
        let running = sinks.iter().map(|(id, open)| (*id, open.limiter.running()));
        running.filter(|(_, requests)| *requests > 0).collect()
    }

    /// Returns the attempt metrics by sink kind.
    pub(crate) fn attempts(&self) -> BTreeMap<String, Arc<AttemptMetrics>> {
        self.attempts.lock().clone()
    }

    /// Removes a deleted sink from the pool.
    pub(crate) fn remove(&self, id: SinkId) {
        self.sinks.lock().remove(&id);
    }

    fn open(&self, config: &SinkConfiguration, earlier: Option<&OpenSink>) -> OpenSink {
        let settings = &config.delivery;
        let limiter = SinkLimiter::new(
            settings,
            self.options.sink_concurrency,
            earlier.map(|earlier| &earlier.limiter),
        );
        let concurrency_max = limiter.concurrency_max;
        let (sink, breaker) = match earlier {
            Some(earlier) if earlier.config == config.config && earlier.timeout == settings.timeout() => {
                (earlier.sink.clone(), earlier.breaker.clone())
            }
            Some(_) | None => {
                let sink = self.factory.build(config.account, &config.config, settings.timeout());
                (sink.map_err(|error| error.to_string()), SharedBreaker::new(concurrency_max))
            }
        };
        breaker.lock().set_limits(config.revision, concurrency_max);
        let retry = with_settings(&self.options.retry, settings);
        let attempts = self.attempts.lock().entry(config.config.kind.clone()).or_default().clone();
        OpenSink {
            id: config.id,
            account: config.account,
            revision: config.revision,
            sink,
            limiter,
            breaker,
            retry,
            profile: settings.profile,
            attempts,
            config: config.config.clone(),
            timeout: settings.timeout(),
        }
    }
}

/// Applies the sink's overrides to the node's retry policy.
fn with_settings(of_node: &RetryPolicy, settings: &DeliverySettings) -> RetryPolicy {
    let max_ms = settings.retry_max_ms.unwrap_or(of_node.max_ms);
    RetryPolicy {
        // A maximum below the node's initial delay also lowers the initial delay.
        initial_ms: settings.retry_initial_ms.unwrap_or(of_node.initial_ms).min(max_ms),
        max_ms,
        attempts_max: settings.attempts_max.or(of_node.attempts_max),
        poison_after_ms: of_node.poison_after_ms.filter(|_| settings.profile.is_standard()),
        rejections_min: if settings.profile.is_standard() { of_node.rejections_min } else { 0 },
        ..of_node.clone()
    }
}
