//! Sends an append stream: pipelined AppendEntries requests to one follower, with responses in order.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{
    Stream, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use openraft::{
    RPCTypes,
    errors::{NetworkError, RPCError},
    raft::{AppendEntriesRequest, StreamAppendResult},
};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{self, Instant},
};

use super::{AppendThrottle, rpc_error};
use crate::{
    engine::entry::Types,
    transport::{
        disk_space::{DiskSpace, data_bytes},
        peer::{Peer, PeerError, PendingResponse, TrafficClass},
        rpc::{self, SequenceId, StreamedAppend},
    },
};

/// Maximum number of appends in flight to one follower. The receiver enforces this too.
pub(crate) const WINDOW_APPENDS_MAX: usize = 16;
/// No new append is started while this many bytes are in flight.
const WINDOW_BYTES_MAX: usize = 8 << 20;
/// The stream fails when its oldest append is this old, because an unresponsive follower would otherwise block log
/// purging. It is much longer than a heartbeat interval, because each response waits for the follower's disk.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a commit index update waits to be piggybacked on new entries. Sending each update separately would double
/// the number of messages when events arrive one at a time.
const COMMIT_DELAY: Duration = Duration::from_millis(2);

/// An append that is awaiting its response.
struct InFlightAppend {
    pending_response: PendingResponse,
    deadline: Instant,
    bytes: usize,
    _admitted: OwnedSemaphorePermit,
}

/// Pipelines openraft's requests and yields the responses in order. Ends at the first error, after which openraft
/// starts a new stream from the follower's match index.
pub(super) struct AppendStream<S> {
    peer: Peer,
    append_throttle: AppendThrottle,
    disk_space: Arc<DiskSpace>,
    id: SequenceId,
    next_number: u64,
    /// `None` once the input is exhausted or the stream has failed.
    input: Option<S>,
    /// An empty append that only updates the commit index, and the time at which to send it.
    delayed: Option<(AppendEntriesRequest<Types>, Instant)>,
    sending: Option<BoxFuture<'static, Result<InFlightAppend, PeerError>>>,
    in_flight: VecDeque<InFlightAppend>,
    in_flight_bytes: usize,
}

type AppendResponse = Result<StreamAppendResult<Types>, RPCError<Types>>;

/// The event that a stream waited for.
enum StreamStep {
    Response(Result<Bytes, PeerError>),
    Sent(Result<InFlightAppend, PeerError>),
    Input(Option<AppendEntriesRequest<Types>>),
    /// The delayed append has waited long enough.
    Due(AppendEntriesRequest<Types>),
}

impl<S> AppendStream<S>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
{
    pub(super) fn new(
        peer: Peer,
        append_throttle: AppendThrottle,
        disk_space: Arc<DiskSpace>,
        input: S,
    ) -> Self {
        let id = peer.requests.sequence();
        Self {
            peer,
            append_throttle,
            disk_space,
            id,
            next_number: 0,
            input: Some(input),
            delayed: None,
            sending: None,
            in_flight: VecDeque::with_capacity(WINDOW_APPENDS_MAX),
            in_flight_bytes: 0,
        }
    }

    pub(super) fn responses<'s>(self) -> BoxStream<'s, AppendResponse> {
        let responses = stream::unfold(self, |mut stream| async move {
            let response = stream.next_response().await?;
            Some((response, stream))
        });
        Box::pin(responses)
    }

    async fn next_response(&mut self) -> Option<AppendResponse> {
        loop {
            match self.step().await? {
                StreamStep::Response(Ok(body)) => return Some(self.on_response(body)),
                StreamStep::Response(Err(error)) | StreamStep::Sent(Err(error)) => {
                    return Some(self.fail(&error));
                }
                StreamStep::Sent(Ok(append)) => {
                    self.in_flight_bytes += append.bytes;
                    self.in_flight.push_back(append);
                }
                StreamStep::Input(Some(request)) if request.entries.is_empty() && self.next_number > 0 => {
                    let due =
                        self.delayed.take().map_or_else(|| Instant::now() + COMMIT_DELAY, |(_, due)| due);
                    self.delayed = Some((request, due));
                }
                StreamStep::Input(Some(request)) => {
                    // This request supersedes the delayed one. openraft does not require a response for each request.
                    self.delayed = None;
                    self.begin(request);
                }
                StreamStep::Due(request) => self.begin(request),
                StreamStep::Input(None) => self.input = None,
            }
        }
    }

    /// Waits for the next event. Returns `None` if there is nothing left to wait for.
    async fn step(&mut self) -> Option<StreamStep> {
        let has_capacity =
            self.in_flight.len() < WINDOW_APPENDS_MAX && self.in_flight_bytes < WINDOW_BYTES_MAX;
        // Enqueue one append at a time on the connection to preserve their order.
        let may_begin = has_capacity && self.sending.is_none();
        let Self { input, delayed, sending, in_flight, .. } = self;
        let input = input.as_mut().filter(|_| may_begin);
        if in_flight.is_empty() && sending.is_none() && input.is_none() && delayed.is_none() {
            return None;
        }
        tokio::select! {
            // Prefer responses. They free up the window, and a ready response takes priority over an expired deadline.
            biased;
            Some(outcome) = response_of(in_flight.front_mut()) => Some(StreamStep::Response(outcome)),
            Some(sent) = optional(sending.as_mut()) => {
                *sending = None;
                Some(StreamStep::Sent(sent))
            }
            Some(request) = optional(input.map(StreamExt::next)) => Some(StreamStep::Input(request)),
            Some(request) = when_due(delayed, may_begin) => Some(StreamStep::Due(request)),
        }
    }

    fn begin(&mut self, request: AppendEntriesRequest<Types>) {
        debug_assert!(self.sending.is_none(), "appends are sent one after another");
        let needs_reserve =
            self.disk_space.is_follower_full(self.peer.to) && data_bytes(&request.entries) > 0;
        if needs_reserve && !self.disk_space.is_group_full() {
            // The follower would reject the append. This error makes openraft back off.
            let reason = "its disk is full".to_owned();
            self.sending = Some(Box::pin(async { Err(PeerError::Unreachable { reason }) }));
            return;
        }
        let append = StreamedAppend {
            stream: self.id,
            number: self.next_number,
            may_use_reserve: needs_reserve,
            request,
        };
        self.next_number += 1;
        let body = rpc::encode_append(append);
        let (peer, bytes) = (self.peer.clone(), body.len());
        let turn = self.append_throttle.turn(peer.to, bytes);
        let deadline = turn.unwrap_or_else(Instant::now) + APPEND_TIMEOUT;
        let sent = async move {
            optional(turn.map(time::sleep_until)).await;
            let admitted = peer.admit_append(bytes).await;
            let pending_response = peer.send(TrafficClass::Append, body).await?;
            Ok(InFlightAppend { pending_response, deadline, bytes, _admitted: admitted })
        };
        self.sending = Some(Box::pin(async move {
            time::timeout_at(deadline, sent).await.unwrap_or(Err(PeerError::Timeout))
        }));
    }

    /// Handles the response to the oldest append.
    fn on_response(&mut self, body: Bytes) -> AppendResponse {
        let append = self.in_flight.pop_front().expect("a response implies an in-flight append");
        self.in_flight_bytes -= append.bytes;
        let result = rpc::decode_stream_appended(body);
        if !matches!(result, Ok(Ok(_))) {
            // The follower will not accept the rest of this stream.
            self.end();
        }
        result.map_err(|malformed| NetworkError::new(&malformed).into())
    }

    fn fail(&mut self, error: &PeerError) -> AppendResponse {
        self.end();
        Err(rpc_error(&self.peer, RPCTypes::AppendEntries, APPEND_TIMEOUT, error))
    }

    fn end(&mut self) {
        self.input = None;
        self.delayed = None;
        self.sending = None;
        self.in_flight.clear();
        self.in_flight_bytes = 0;
    }
}

/// Waits for the oldest append's response or deadline. Returns `None` if nothing is in flight.
async fn response_of(oldest: Option<&mut InFlightAppend>) -> Option<Result<Bytes, PeerError>> {
    let oldest = oldest?;
    let response = time::timeout_at(oldest.deadline, oldest.pending_response.outcome()).await;
    Some(response.unwrap_or(Err(PeerError::Timeout)))
}

/// Waits until the delayed append is due and returns it. Returns `None` if there is none or it cannot be sent yet.
async fn when_due(
    delayed: &mut Option<(AppendEntriesRequest<Types>, Instant)>,
    may_begin: bool,
) -> Option<AppendEntriesRequest<Types>> {
    let (_, due) = delayed.as_ref().filter(|_| may_begin)?;
    time::sleep_until(*due).await;
    delayed.take().map(|(request, _)| request)
}

async fn optional<F: Future>(future: Option<F>) -> Option<F::Output> {
    Some(future?.await)
}
