//! DNS lookups that outlive the connection attempt that started them.
//!
//! Every connection starts a lookup or joins the one in flight, so caching and TTLs are left to the system resolver. The
//! previous result is used only while a lookup is slow, similar to serving stale data in RFC 8767.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use tokio::{
    task::unconstrained,
    time::{Instant, timeout_at},
};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

/// How long a lookup runs before callers fall back to the previous result.
const FALLBACK_DELAY: Duration = Duration::from_millis(250);
/// How long a result can serve as the fallback.
const FALLBACK_AGE_MAX: Duration = Duration::from_secs(300);

/// Resolves one host name, with at most one lookup in flight.
pub struct Resolver {
    look_up: Box<dyn Fn() -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync>,
    latest: Mutex<Option<Lookup>>,
}

/// A lookup that runs in its own task, which is aborted when the last clone is dropped.
#[derive(Clone)]
struct Lookup {
    start: Instant,
    result: Shared<BoxFuture<'static, Result<Resolved, Arc<io::Error>>>>,
    /// The result of the previous lookup, if it succeeded.
    fallback: Option<Resolved>,
}

#[derive(Clone)]
struct Resolved {
    addresses: Vec<SocketAddr>,
    time: Instant,
}

impl Resolver {
    /// Creates a resolver that calls `look_up` for each lookup.
    pub fn new<F>(look_up: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        Self { look_up: Box::new(move || look_up().boxed()), latest: Mutex::default() }
    }

    /// Returns the host's addresses. The caller must limit the wait. If it stops waiting, the lookup continues and its
    /// result is available to the next call.
    ///
    /// # Errors
    /// Fails if the lookup fails.
    pub async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let Lookup { start, result, fallback } = self.join_or_start();
        let result = match fallback.filter(|fallback| fallback.time.elapsed() < FALLBACK_AGE_MAX) {
            Some(fallback) => timeout_at(start + FALLBACK_DELAY, result).await.unwrap_or(Ok(fallback)),
            None => result.await,
        };
        result.map(|resolved| resolved.addresses).map_err(|error| io::Error::new(error.kind(), error))
    }

    fn join_or_start(&self) -> Lookup {
        let mut latest = self.latest.lock();
        let fallback = match &*latest {
            // Without `unconstrained`, a finished lookup appears pending once the task's cooperative budget is used up.
            Some(lookup) => match unconstrained(lookup.result.clone()).now_or_never() {
                Some(result) => result.ok(),
                None => return lookup.clone(),
            },
            None => None,
        };
        let addresses = (self.look_up)();
        let task = AbortOnDropHandle::new(TaskTracker::new().spawn(async move {
            addresses.await.map(|addresses| Resolved { addresses, time: Instant::now() })
        }));
        let result = async move { task.await.unwrap_or_else(|panic| Err(panic.into())).map_err(Arc::new) };
        latest.insert(Lookup { start: Instant::now(), result: result.boxed().shared(), fallback }).clone()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU16, Ordering};

    use tokio::time::{advance, sleep_until, timeout};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns a resolver whose lookups take `delay`. The port of each result is the number of its lookup, and the
    /// lookup numbered `failing` fails.
    fn resolver(delay: Duration, failing: u16) -> Resolver {
        let lookups = AtomicU16::new(1);
        Resolver::new(move || {
            let (number, end) = (lookups.fetch_add(1, Ordering::Relaxed), Instant::now() + delay);
            async move {
                sleep_until(end).await;
                if number == failing {
                    return Err(io::ErrorKind::NotFound.into());
                }
                Ok(vec![SocketAddr::from(([192, 0, 2, 1], number))])
            }
        })
    }

    /// Returns the number of the lookup whose result arrives within a second, if any.
    async fn attempt(resolver: &Resolver) -> Option<u16> {
        Some(timeout(SECOND, resolver.resolve()).await.ok()?.ok()?[0].port())
    }

    async fn idle(duration: Duration) {
        sleep_until(Instant::now() + duration).await;
    }

    #[tokio::test(start_paused = true)]
    async fn fast_lookups_are_shared_but_not_cached() {
        let resolver = resolver(Duration::from_millis(10), 3);
        assert_eq!(tokio::join!(attempt(&resolver), attempt(&resolver)), (Some(1), Some(1)));
        assert_eq!(attempt(&resolver).await, Some(2));
        assert_eq!(attempt(&resolver).await, None, "a failure is not hidden by the previous result");
    }

    #[tokio::test(start_paused = true)]
    async fn late_result_serves_the_next_attempt() {
        let resolver = resolver(5 * SECOND, 0);
        assert_eq!(attempt(&resolver).await, None);
        idle(60 * SECOND).await;
        assert_eq!(attempt(&resolver).await, Some(1));
        let start = Instant::now();
        assert_eq!(attempt(&resolver).await, Some(1));
        assert_eq!(start.elapsed(), Duration::ZERO, "the lookup is already known to be slow");
        idle(60 * SECOND).await;
        assert_eq!(attempt(&resolver).await, Some(2));
    }

    #[tokio::test(start_paused = true)]
    async fn old_or_superseded_result_is_not_used() {
        let resolver = resolver(5 * SECOND, 3);
        resolver.resolve().await.unwrap();
        advance(FALLBACK_AGE_MAX).await;
        assert_eq!(resolver.resolve().await.unwrap()[0].port(), 2);
        assert_eq!(attempt(&resolver).await, Some(2));
        idle(10 * SECOND).await;
        assert_eq!(attempt(&resolver).await, None, "the name no longer resolves");
    }
}
