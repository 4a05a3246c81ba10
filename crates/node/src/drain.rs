//! Drains deliveries during shutdown and logs the requests that are still in flight.

use std::{cmp::Reverse, time::Duration};

use fanfare_delivery::Delivery;
use tokio::time::{Instant, interval};

const LOG_INTERVAL: Duration = Duration::from_secs(3);
/// The maximum number of sinks listed in one log line.
const SINKS_LISTED_MAX: usize = 8;

/// Stops sending new requests and waits up to `timeout` for those in flight.
pub(crate) async fn drain(delivery: &Delivery, timeout: Duration) {
    let started = Instant::now();
    let logging = async {
        let mut ticks = interval(LOG_INTERVAL);
        loop {
            ticks.tick().await;
            log_requests(delivery, timeout.saturating_sub(started.elapsed()));
        }
    };
    tokio::select! {
        biased;
        () = delivery.shutdown(timeout) => {}
        () = logging => {}
    }
}

fn log_requests(delivery: &Delivery, remaining: Duration) {
    let running = delivery.running_requests();
    let requests: usize = running.values().sum();
    if requests == 0 {
        return;
    }
    let mut sinks: Vec<_> = running.into_iter().collect();
    sinks.sort_by_key(|(_, requests)| Reverse(*requests));
    let more = sinks.len().saturating_sub(SINKS_LISTED_MAX);
    let listed = sinks.iter().take(SINKS_LISTED_MAX).map(|(sink, requests)| format!("{sink}: {requests}"));
    let more = (more > 0).then(|| format!("{more} more sinks"));
    let sinks: Vec<String> = listed.chain(more).collect();
    tracing::info!(
        requests,
        sinks = sinks.join(", "),
        remaining_ms = remaining.as_millis(),
        "waiting for in-flight sink requests; publishing and reading continue"
    );
}
