//! Receives append streams. One task per sender passes requests to openraft and responds in order.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use fanfare_environment::{Bug, planted};
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use openraft::{
    entry::RaftEntry,
    errors::Fatal,
    raft::{AppendEntriesRequest, StreamAppendResult},
};
use tokio::{sync::mpsc, time};

use super::IncomingRequest;
use crate::{
    engine::entry::Types,
    storage::apply::Adapter,
    transport::{
        disk_space::DiskSpace,
        network::WINDOW_APPENDS_MAX,
        peer::MessageKind,
        rpc::{self, Request, SequenceId, StreamedAppend},
    },
};

/// The task exits after being idle for this long. The sender's next append starts a new one.
const IDLE: Duration = Duration::from_secs(60);

type EngineResponse = Result<StreamAppendResult<Types>, Fatal<Types>>;

/// Processes the appends from one sender.
pub(super) struct AppendReceiver {
    raft: openraft::Raft<Types, Adapter>,
    disk_space: Arc<DiskSpace>,
    queue: mpsc::Receiver<IncomingRequest>,
    current: Option<ReceivedStream>,
}

/// The receiver's state for one stream.
struct ReceivedStream {
    id: SequenceId,
    next_number: u64,
    /// `None` after a gap or after openraft rejects an append. The rest of the stream is then rejected.
    requests: Option<mpsc::Sender<AppendEntriesRequest<Types>>>,
    responses: BoxStream<'static, EngineResponse>,
    /// Requests awaiting a response from openraft, oldest first.
    pending_requests: VecDeque<IncomingRequest>,
}

enum ReceiverStep {
    Response(Option<EngineResponse>),
    Request(IncomingRequest),
}

impl AppendReceiver {
    pub(super) fn new(
        raft: openraft::Raft<Types, Adapter>,
        disk_space: Arc<DiskSpace>,
        queue: mpsc::Receiver<IncomingRequest>,
    ) -> Self {
        Self { raft, disk_space, queue, current: None }
    }

    pub(super) async fn run(mut self) {
        while let Some(step) = self.step().await {
            match step {
                ReceiverStep::Request(request) => self.take(request).await,
                ReceiverStep::Response(response) => {
                    let stream = self.current.as_mut().expect("a response implies an active stream");
                    stream.respond(response).await;
                }
            }
        }
    }

    /// Waits for the next event. Returns `None` if the sender is idle or the replica has closed.
    async fn step(&mut self) -> Option<ReceiverStep> {
        let Self { queue, current, .. } = self;
        let waiting = current.as_mut().filter(|stream| !stream.pending_requests.is_empty());
        let response = async {
            match waiting {
                Some(stream) => stream.responses.next().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            // Prefer responses, because a sender with a full window is blocked on them.
            biased;
            response = response => Some(ReceiverStep::Response(response)),
            request = time::timeout(IDLE, queue.recv()) => request.ok().flatten().map(ReceiverStep::Request),
        }
    }

    async fn take(&mut self, request: IncomingRequest) {
        let append = match Request::decode(rpc::joined(&request.message.body)) {
            Ok(Request::Append(append)) => append,
            Ok(_) => return request.reject("wrong traffic class for this request").await,
            Err(malformed) => {
                let from = request.message.from;
                tracing::error!(%from, reason = malformed.0, "rejected a corrupt append request");
                return request.reject(malformed.0).await;
            }
        };
        let is_known = |stream: &ReceivedStream| !append.stream.replaces(stream.id);
        if !self.current.as_ref().is_some_and(is_known) {
            // The sender has abandoned all outstanding requests from its previous stream.
            self.current = Some(ReceivedStream::begin(&self.raft, append.stream));
        }
        let stream = self.current.as_mut().expect("the stream was started above");
        stream.take(request, append, &self.disk_space).await;
    }
}

impl ReceivedStream {
    fn begin(raft: &openraft::Raft<Types, Adapter>, id: SequenceId) -> Self {
        let (requests, queue) = mpsc::channel(WINDOW_APPENDS_MAX);
        let queue = stream::unfold(queue, |mut queue: mpsc::Receiver<_>| async move {
            let request = queue.recv().await?;
            Some((request, queue))
        });
        let responses = Box::pin(raft.stream_append(Box::pin(queue)));
        Self { id, next_number: 0, requests: Some(requests), responses, pending_requests: VecDeque::new() }
    }

    async fn take(&mut self, request: IncomingRequest, append: StreamedAppend, disk_space: &DiskSpace) {
        let StreamedAppend { stream, number, may_use_reserve, request: entries } = append;
        if stream != self.id || number < self.next_number {
            // Ignore duplicates, whose originals get the response, and leftovers from an abandoned stream.
            return;
        }
        let Some(requests) = &self.requests else {
            return request.reject("the append stream has ended").await;
        };
        if number > self.next_number {
            // An append was lost. openraft would report the later ones as conflicts and make the leader probe for the
            // match index. Rejecting the stream recovers faster.
            self.requests = None;
            return request.reject("an earlier append is missing").await;
        }
        if self.pending_requests.len() == WINDOW_APPENDS_MAX {
            self.requests = None;
            return request.reject("the sender exceeded the append window").await;
        }
        if !disk_space.admit(&entries.entries, may_use_reserve) {
            self.requests = None;
            return request.reject("the disk is full").await;
        }
        ack_if_planted(&request, &entries).await;
        // The queue holds a full window, so this fails only if it is closed.
        if requests.try_send(entries).is_err() {
            self.requests = None;
            return request.reject("the group has stopped").await;
        }
        self.next_number += 1;
        self.pending_requests.push_back(request);
    }

    async fn respond(&mut self, response: Option<EngineResponse>) {
        let request =
            self.pending_requests.pop_front().expect("every openraft response has a pending request");
        let Some(Ok(result)) = response else {
            // openraft's stream has ended and must not be polled again.
            self.requests = None;
            for request in std::iter::once(request).chain(self.pending_requests.drain(..)) {
                request.reject("the group has stopped").await;
            }
            return;
        };
        if result.is_err() {
            // openraft sends no responses after a conflict, and the sender does not expect any.
            self.requests = None;
            self.pending_requests.clear();
        }
        request.respond(rpc::encode_stream_appended(&result)).await;
    }
}

/// Acknowledges prematurely if [`Bug::AckOfUnstored`] is planted. The sender then ignores the engine's real response.
async fn ack_if_planted(request: &IncomingRequest, append: &AppendEntriesRequest<Types>) {
    if planted(Bug::AckOfUnstored)
        && let Some(last) = append.entries.last()
    {
        let body = rpc::encode_stream_appended(&Ok(Some(last.log_id())));
        drop(request.connection.send(request.class, request.reply(MessageKind::Response, body)).await);
    }
}

#[cfg(test)]
mod tests {
    use fanfare_log::Payload;
    use fanfare_model::PartitionId;
    use futures_util::future::BoxFuture;
    use parking_lot::Mutex;
    use tokio::sync::watch;

    use super::*;
    use crate::{
        id::{GroupId, ReplicaId},
        transport::peer::{Message, MessageKind, PeerConnection, PeerError, TrafficClass},
    };

    /// Records the kinds of the messages sent.
    #[derive(Default)]
    struct Sent(Mutex<Vec<MessageKind>>);

    impl PeerConnection for Sent {
        fn send(&self, _class: TrafficClass, message: Message) -> BoxFuture<'static, Result<(), PeerError>> {
            self.0.lock().push(message.kind);
            Box::pin(async { Ok(()) })
        }

        fn breaks(&self) -> watch::Receiver<u64> {
            watch::Sender::default().subscribe()
        }
    }

    #[tokio::test]
    async fn stopping_group_rejects_all_inflight_appends() {
        let sent = Arc::new(Sent::default());
        let request = |correlation| IncomingRequest {
            connection: sent.clone(),
            class: TrafficClass::Append,
            message: Message {
                group: GroupId::Partition(PartitionId::events(0)),
                from: ReplicaId(1),
                to: ReplicaId(2),
                kind: MessageKind::Request,
                correlation,
                body: Payload::default(),
            },
            admitted: None,
        };
        // Like openraft's stream, this one must not be polled after it ends.
        let responses = stream::unfold((), |()| async { None::<(EngineResponse, ())> });
        let mut stream = ReceivedStream {
            id: SequenceId { session: 1, number: 1 },
            next_number: 3,
            requests: None,
            responses: Box::pin(responses),
            pending_requests: (1..=3).map(request).collect(),
        };
        let response = stream.responses.next().await;
        stream.respond(response).await;
        assert!(stream.pending_requests.is_empty(), "no requests are pending");
        assert_eq!(*sent.0.lock(), [MessageKind::Rejection; 3]);
    }
}
