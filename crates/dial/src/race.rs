//! Staggered connection attempts, also known as Happy Eyeballs (RFC 8305, section 5).

use std::{io, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::timeout;

/// How long an attempt runs before the next one starts alongside it.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Dials `addresses` in order, and returns the first connection that succeeds together with its address. The next
/// attempt starts after 250 ms, or as soon as one fails. The caller must limit the total time.
///
/// # Errors
/// Returns the last error if every attempt fails.
pub async fn race<A: Copy, C, F: Future<Output = io::Result<C>>>(
    addresses: &[A],
    connect: impl Fn(A) -> F,
) -> io::Result<(C, A)> {
    let mut attempts = FuturesUnordered::new();
    let mut last_error = io::ErrorKind::NotFound.into();
    for &address in addresses {
        let connecting = connect(address);
        attempts.push(async move { connecting.await.map(|connection| (connection, address)) });
        match timeout(ATTEMPT_DELAY, attempts.next()).await {
            Ok(Some(Ok(connected))) => return Ok(connected),
            Ok(Some(Err(error))) => last_error = error,
            Ok(None) | Err(_) => {}
        }
    }
    while let Some(result) = attempts.next().await {
        match result {
            Ok(connected) => return Ok(connected),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep_until};

    use super::*;

    /// Races attempts that are given as a duration in milliseconds and whether they succeed. Returns the duration of the
    /// winning attempt and the total time.
    async fn winner(attempts: &[(u64, bool)]) -> (Option<u64>, u128) {
        let start = Instant::now();
        let connect = async |(ms, succeeds): (u64, bool)| {
            sleep_until(Instant::now() + Duration::from_millis(ms)).await;
            if succeeds { Ok(ms) } else { Err(io::Error::from(io::ErrorKind::ConnectionRefused)) }
        };
        (race(attempts, connect).await.ok().map(|(ms, _)| ms), start.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn next_address_is_dialled_after_a_failure_or_a_delay() {
        assert_eq!(winner(&[(200, true), (1, true)]).await, (Some(200), 200));
        assert_eq!(winner(&[(10, false), (1, true)]).await, (Some(1), 11));
        assert_eq!(winner(&[(60_000, true), (1, true)]).await, (Some(1), 251));
        assert_eq!(winner(&[(900, true), (1, false)]).await, (Some(900), 900));
        assert_eq!(winner(&[(900, false), (1, false)]).await, (None, 900));
        assert_eq!(winner(&[]).await, (None, 0));
    }
}
