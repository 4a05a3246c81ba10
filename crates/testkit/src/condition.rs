//! Polling for a condition, so that tests do not need fixed sleeps.

use std::{
    future::Future,
    time::{Duration, Instant},
};

use anyhow::bail;

/// Calls `check` repeatedly until it succeeds, and returns its value.
///
/// # Errors
/// Fails once `deadline` has elapsed. The error includes the last failure from `check`.
pub async fn eventually<T, F, Fut>(what: &str, deadline: Duration, mut check: F) -> anyhow::Result<T>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = anyhow::Result<T>>,
{
    let started = Instant::now();
    let mut pause = tokio::time::interval(Duration::from_millis(10));
    loop {
        pause.tick().await;
        match check().await {
            Ok(value) => return Ok(value),
            Err(error) if started.elapsed() > deadline => {
                bail!("{what} did not happen within {deadline:?}: {error:#}")
            }
            Err(_) => {}
        }
    }
}
