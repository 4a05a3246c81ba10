//! Limits the memory for incoming requests across the node. A request that exceeds the limit is rejected immediately.
//!
//! Unread bytes are bounded by flow control (see `connection_limits`). Once read, they count against this limit until
//! the response is ready or, on a stream, until the reader asks for the next message.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, Bytes};
use fanfare_fairness::{FairLimiter, FairPermit};
use fanfare_model::AccountId;
use hyper::body::{Body, Frame};
use parking_lot::Mutex;
use tokio::time::{Sleep, sleep};
use tonic::Status;

use super::overloaded;
use crate::problem::{Condition, Problem};

/// A request that is not fully received within this time fails, which frees its memory.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(60);
const MESSAGE_HEADER_BYTES: usize = 5;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The account that made a request, or `None` if the request is unauthenticated.
pub(super) type Caller = Option<AccountId>;

/// The memory budget for incoming requests, shared fairly among callers.
#[derive(Clone)]
pub(super) struct ReceiveBudget(FairLimiter<Caller>);

/// One request's part of the budget. It is released once the body is dropped and the response is ready.
pub(super) struct BudgetShare(Mutex<FairPermit<Caller>>);

impl ReceiveBudget {
    /// One caller can hold at most `caller_bytes_max`, and never more than its fair share.
    pub(super) fn new(bytes_max: usize, caller_bytes_max: usize) -> Self {
        Self(FairLimiter::new(bytes_max, caller_bytes_max))
    }

    /// Returns an empty share for `caller`.
    pub(super) fn share(&self, caller: Caller) -> Arc<BudgetShare> {
        Arc::new(BudgetShare(Mutex::new(self.0.empty_permit(caller))))
    }

    #[cfg(test)]
    pub(super) fn used(&self) -> usize {
        self.0.used()
    }
}

impl BudgetShare {
    /// Reserves `bytes` more.
    ///
    /// # Errors
    /// If that would exceed the node's budget or the caller's share of it.
    pub(super) fn reserve(&self, bytes: usize) -> Result<(), Problem> {
        let message = "too much request data is in flight on this node or for this account: retry after the given delay";
        if self.try_reserve(bytes) { Ok(()) } else { Err(overloaded(message)) }
    }

    /// Reserves `bytes` more. Returns false if the budget does not allow it.
    fn try_reserve(&self, bytes: usize) -> bool {
        self.0.lock().try_grow(bytes)
    }

    pub(super) fn release(&self, bytes: usize) {
        self.0.lock().shrink(bytes);
    }
}

/// What a request body contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BodyKind {
    /// One gRPC message, which stays in memory until the response is ready.
    Message,
    /// A stream of gRPC messages. Each is released when the next is requested.
    Messages,
    /// A body without gRPC framing, which stays in memory until the response is ready.
    Document,
}

/// A request body that counts against the budget.
pub(super) struct LimitedBody<B> {
    body: B,
    share: Arc<BudgetShare>,
    kind: BodyKind,
    framing: Framing,
    deadline: Option<Pin<Box<Sleep>>>,
    receive_timeout: Duration,
}

impl<B> LimitedBody<B> {
    pub(super) fn new(body: B, share: Arc<BudgetShare>, kind: BodyKind) -> Self {
        Self {
            body,
            share,
            kind,
            framing: Framing::default(),
            deadline: None,
            receive_timeout: RECEIVE_TIMEOUT,
        }
    }

    fn count(&mut self, data: &Bytes) -> Result<(), Status> {
        self.share.reserve(data.len())?;
        if self.kind == BodyKind::Document {
            return Ok(());
        }
        let before = self.framing.whole;
        self.framing.add(data);
        if self.framing.whole > before {
            // The next message, which may already have started, gets its own timeout.
            self.deadline = None;
        }
        Ok(())
    }

    /// Returns `Ready` once the current message has taken too long. A stream may be idle between messages.
    fn poll_timeout(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.kind == BodyKind::Messages && self.framing.is_between_messages() {
            return Poll::Pending;
        }
        let receive_timeout = self.receive_timeout;
        self.deadline.get_or_insert_with(|| Box::pin(sleep(receive_timeout))).as_mut().poll(context)
    }
}

impl<B> Body for LimitedBody<B>
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
{
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.kind == BodyKind::Messages {
            let read = self.framing.take_whole();
            self.share.release(read);
        }
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            ready!(self.poll_timeout(context));
            let seconds = self.receive_timeout.as_secs();
            let message = format!("the request did not arrive within {seconds} s: send it again");
            return Poll::Ready(Some(Err(
                Status::from(Problem::new(Condition::RequestTimeout, message)).into()
            )));
        };
        Poll::Ready(match frame {
            Some(Ok(frame)) => match frame.data_ref().map_or(Ok(()), |data| self.count(data)) {
                Ok(()) => Some(Ok(frame)),
                Err(status) => Some(Err(status.into())),
            },
            Some(Err(error)) => Some(Err(error.into())),
            None => None,
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

/// Tracks message boundaries using gRPC's length prefixes.
#[derive(Debug, Default)]
struct Framing {
    /// The current length prefix, of which `prefix_bytes` bytes have arrived.
    prefix: [u8; MESSAGE_HEADER_BYTES],
    prefix_bytes: usize,
    /// The bytes of the current message that have yet to arrive.
    missing: usize,
    /// The bytes of complete messages that have not been released.
    whole: usize,
    /// The bytes of the current message that have arrived, including its prefix.
    current: usize,
}

impl Framing {
    fn add(&mut self, data: &[u8]) {
        let mut rest = data;
        while !rest.is_empty() {
            let part = match self.missing {
                0 => self.add_prefix(&mut rest),
                missing => {
                    let part = missing.min(rest.len());
                    rest.advance(part);
                    self.missing -= part;
                    part
                }
            };
            self.current += part;
            if self.missing == 0 && self.prefix_bytes == 0 {
                self.whole += std::mem::take(&mut self.current);
            }
        }
    }

    fn add_prefix(&mut self, rest: &mut &[u8]) -> usize {
        let part = (MESSAGE_HEADER_BYTES - self.prefix_bytes).min(rest.len());
        self.prefix[self.prefix_bytes..][..part].copy_from_slice(&rest[..part]);
        rest.advance(part);
        self.prefix_bytes += part;
        if self.prefix_bytes == MESSAGE_HEADER_BYTES {
            let [_compressed, length @ ..] = self.prefix;
            self.prefix_bytes = 0;
            self.missing = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
        }
        part
    }

    fn is_between_messages(&self) -> bool {
        self.current == 0
    }

    /// Returns the size of the messages completed since the last call.
    fn take_whole(&mut self) -> usize {
        std::mem::take(&mut self.whole)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt, stream};
    use http_body_util::{BodyExt, StreamBody};
    use tokio::{sync::mpsc, time::timeout};
    use tokio_stream::wrappers::ReceiverStream;
    use tonic::Code;

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(60);

    #[test]
    fn message_boundaries_do_not_depend_on_chunks() {
        let mut sent = Vec::new();
        for length in [0_u8, 3, 200] {
            sent.extend([0, 0, 0, 0, length]);
            sent.extend(vec![9; length.into()]);
        }
        let begun = [0, 0, 0, 0, 7, 9];
        for cut in 1..sent.len() {
            let mut framing = Framing::default();
            let mut whole = 0;
            for part in sent.chunks(cut) {
                framing.add(part);
                whole += framing.take_whole();
            }
            assert!(framing.is_between_messages(), "cut every {cut}");
            framing.add(&begun);
            assert!(!framing.is_between_messages());
            assert_eq!((whole, framing.take_whole()), (sent.len(), 0), "cut every {cut}");
        }
    }

    #[tokio::test]
    async fn partial_message_times_out_but_idle_stream_does_not() {
        let budget = ReceiveBudget::new(200, 200);
        let message: &[u8] = &[0, 0, 0, 0, 2, 7, 7];
        for (kind, sent, late) in [
            (BodyKind::Message, &message[..6], true),
            (BodyKind::Message, &[], true),
            (BodyKind::Messages, &message[..6], true),
            (BodyKind::Messages, &message[..2], true),
            (BodyKind::Messages, message, false),
        ] {
            let frames = [Ok::<_, BoxError>(Frame::data(Bytes::copy_from_slice(sent)))];
            let body = StreamBody::new(stream::iter(frames).chain(stream::pending()));
            let mut limited = LimitedBody::new(body, budget.share(None), kind);
            limited.receive_timeout = Duration::from_millis(20);
            limited.frame().await.unwrap().unwrap();
            let next =
                timeout(if late { DEADLINE } else { 5 * limited.receive_timeout }, limited.frame()).await;
            assert_eq!(next.is_ok(), late, "{kind:?} {sent:?}");
            if let Ok(next) = next {
                assert_eq!(Status::from_error(next.unwrap().unwrap_err()).code(), Code::DeadlineExceeded);
            }
        }
        assert_eq!(budget.used(), 0);
    }

    /// A client's chunk boundaries need not match message boundaries.
    #[tokio::test]
    async fn each_message_has_its_own_timeout_regardless_of_chunking() {
        let (sender, chunks) = mpsc::channel(1);
        let body = StreamBody::new(ReceiverStream::new(chunks));
        let mut limited =
            LimitedBody::new(body, ReceiveBudget::new(200, 200).share(None), BodyKind::Messages);
        let message: &[u8] = &[0, 0, 0, 0, 2, 7, 7];
        let mut sent = message.repeat(4);
        sent.rotate_left(6);
        for (chunk, continues) in [
            (&message[..6], false),
            (&sent[..7], false),
            (&sent[7..14], false),
            (&sent[14..16], false),
            (&sent[16..18], true),
        ] {
            sender.send(Ok::<_, BoxError>(Frame::data(Bytes::copy_from_slice(chunk)))).await.unwrap();
            limited.frame().await.unwrap().unwrap();
            let is_running = limited.deadline.is_some();
            assert_eq!(is_running, continues, "{chunk:?}");
            assert!(limited.frame().now_or_never().is_none(), "nothing more has arrived");
            assert!(limited.deadline.is_some(), "a message has started");
        }
    }

    #[test]
    fn bytes_beyond_callers_share_are_rejected_until_released() {
        let budget = ReceiveBudget::new(120, 120);
        let first = budget.share(Some(AccountId::from_bytes([1; 16])));
        let second = budget.share(Some(AccountId::from_bytes([2; 16])));
        assert!(first.try_reserve(78) && !first.try_reserve(1), "the rest stays free for others");
        assert!(second.try_reserve(20) && !second.try_reserve(20));
        first.release(40);
        assert!(second.try_reserve(20));
        drop(second);
        assert!(first.try_reserve(40) && !first.try_reserve(1));
        drop(first);
        assert_eq!(budget.used(), 0);
    }
}
