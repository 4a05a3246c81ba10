//! Closes connections in stages, as RFC 9112, section 9.6 recommends.
//!
//! Closing a socket that has unread data resets the connection. A client that sends its whole request before it reads
//! the response would then see a broken pipe instead of an early response such as 401 or 413.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

/// Lingering ends when the client has sent nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Lingering ends after this time, even if the client is still sending.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(10);
const DISCARD_BYTES: usize = 16 << 10;

/// A stream whose shutdown closes the sending side, and then discards input until the client closes its side.
pub(super) struct Lingering<S> {
    stream: S,
    /// The timer and its latest deadline. Set once the sending side is closed.
    closing: Option<(Pin<Box<Sleep>>, Instant)>,
}

impl<S> Lingering<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, closing: None }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Lingering<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Lingering<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A flush can fail after the sending side is closed, which would end the connection early.
        if self.closing.is_some() {
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, closing } = self.get_mut();
        if closing.is_none() {
            ready!(Pin::new(&mut *stream).poll_shutdown(context))?;
        }
        let (timer, deadline) =
            closing.get_or_insert_with(|| (Box::pin(sleep(IDLE_TIMEOUT)), Instant::now() + TOTAL_TIMEOUT));
        let mut discarded = [0; DISCARD_BYTES];
        while timer.as_mut().poll(context).is_pending() {
            let mut buffer = ReadBuf::new(&mut discarded);
            let read = ready!(Pin::new(&mut *stream).poll_read(context, &mut buffer));
            let now = Instant::now();
            if read.is_err() || buffer.filled().is_empty() || now >= *deadline {
                break;
            }
            timer.as_mut().reset((now + IDLE_TIMEOUT).min(*deadline));
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncWriteExt, DuplexStream, duplex},
        time::interval,
    };

    use super::*;

    /// Returns how long the server lingers while the client sends a chunk every 500 ms, `chunks` times.
    async fn lingering_time(chunks: u32, then_closes: bool) -> Duration {
        let (mut client, server) = duplex(64);
        let send = async |client: &mut DuplexStream| {
            let mut ticks = interval(Duration::from_millis(500));
            for _ in 0..chunks {
                ticks.tick().await;
                client.write_all(&[0; 1000]).await.unwrap();
            }
            if then_closes {
                client.shutdown().await.unwrap();
            }
            std::future::pending::<()>().await;
        };
        let (started, mut server) = (Instant::now(), Lingering::new(server));
        tokio::select! {
            closed = server.shutdown() => closed.unwrap(),
            () = send(&mut client) => {}
        }
        started.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn shutdown_discards_input_until_the_client_closes_or_a_timeout_expires() {
        assert_eq!(lingering_time(7, true).await, Duration::from_secs(3));
        assert_eq!(lingering_time(7, false).await, Duration::from_secs(3) + IDLE_TIMEOUT);
        assert_eq!(lingering_time(0, false).await, IDLE_TIMEOUT);
        assert_eq!(lingering_time(1000, false).await, TOTAL_TIMEOUT);
    }
}
