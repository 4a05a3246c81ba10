//! A producer that pipelines requests on a `PublishStream`. It uses the protocol directly, because the client library
//! hides individual rejections.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::{Arc, atomic::Ordering},
};

use anyhow::{Context, ensure};
use fanfare_proto::{
    cloudevents::v1::CloudEvent,
    v1::{
        Position, PublishStreamRequest, PublishStreamResults, publish_result::Outcome,
        publish_stream_response::Message,
    },
};
use parking_lot::Mutex;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use super::{CALL_TIMEOUT, Producer, RETRY};
use crate::client::{Client, event};

const KEYS: u64 = 8;
/// The maximum number of unacknowledged requests.
const WINDOW_REQUESTS: usize = 256;
/// The number of requests after which the producer moves on to the next node.
const STREAM_REQUESTS: u64 = 500;

pub(super) struct StreamProducer {
    producer: Producer,
    rejected: Arc<Mutex<BTreeSet<String>>>,
    /// The number of events created so far.
    created: u64,
    /// The requests that are awaiting results, oldest first.
    inflight: VecDeque<(Instant, Vec<Pending>)>,
    /// The events to send before any new ones, oldest first.
    resends: Vec<Pending>,
}

struct Pending {
    number: u64,
    /// Whether an earlier attempt had an unknown outcome.
    may_be_stored: bool,
}

impl StreamProducer {
    pub(super) fn new(producer: Producer, rejected: Arc<Mutex<BTreeSet<String>>>) -> Self {
        Self { producer, rejected, created: 0, inflight: VecDeque::new(), resends: Vec::new() }
    }

    pub(super) async fn run(mut self) {
        for node in self.producer.index.. {
            if self.is_stopped() {
                return;
            }
            if self.stream(&self.producer.client(node)).await.is_err() {
                let lost = self.inflight.drain(..).flat_map(|(_, events)| events);
                self.resends.extend(lost.map(|pending| Pending { may_be_stored: true, ..pending }));
                self.producer.failures.fetch_add(1, Ordering::Relaxed);
                sleep(RETRY).await;
            }
        }
    }

    fn is_stopped(&self) -> bool {
        self.producer.stop.load(Ordering::Relaxed)
    }

    /// Publishes on one stream. After a rejection, waits for the outstanding results and resumes once.
    async fn stream(&mut self, client: &Client) -> anyhow::Result<()> {
        let (requests, outgoing) = mpsc::channel(WINDOW_REQUESTS);
        let mut publisher = client.library().publisher();
        let opened = timeout(CALL_TIMEOUT, publisher.publish_stream(ReceiverStream::new(outgoing)));
        let mut responses = opened.await??.into_inner();
        let (mut sequence, mut send_at) = (0, Instant::now());
        let (mut is_blocked, mut has_resumed) = (false, false);
        loop {
            let resume = is_blocked && self.inflight.is_empty();
            ensure!(!(resume && has_resumed), "the node keeps rejecting events");
            let has_more = sequence < STREAM_REQUESTS && !self.is_stopped();
            let can_send = has_more && (!is_blocked || resume) && self.inflight.len() < WINDOW_REQUESTS;
            let deadline = self.inflight.front().map(|(sent, _)| *sent + CALL_TIMEOUT);
            tokio::select! {
                () = sleep_until(send_at), if can_send => {
                    let events = self.next_request(sequence);
                    requests.send(PublishStreamRequest { sequence, resume, events }).await?;
                    (sequence, send_at) = (sequence + 1, Instant::now() + self.producer.rest);
                    (is_blocked, has_resumed) = (false, has_resumed || resume);
                }
                response = responses.message(), if deadline.is_some() => {
                    if let Some(Message::Results(results)) = response?.context("the stream ended")?.message {
                        is_blocked |= !self.settle(results);
                    }
                }
                () = sleep_until(deadline.unwrap_or(send_at)), if deadline.is_some() => anyhow::bail!("timed out"),
                else => return Ok(()),
            }
        }
    }

    /// Returns the oldest events to resend, or else new ones. Every fourth request is larger, so that some always have
    /// several events.
    fn next_request(&mut self, sequence: u64) -> Vec<CloudEvent> {
        self.resends.sort_by_key(|pending| pending.number);
        let mut batch: Vec<_> = self.resends.drain(..self.resends.len().min(1_000)).collect();
        if batch.is_empty() {
            let count = self.producer.batch_events as u64 + if sequence.is_multiple_of(4) { 2 } else { 0 };
            let numbers = self.created..self.created + count;
            self.created = numbers.end;
            batch.extend(numbers.map(|number| Pending { number, may_be_stored: false }));
        }
        let events = batch.iter().map(|pending| self.event(pending.number)).collect();
        self.inflight.push_back((Instant::now(), batch));
        events
    }

    fn event(&self, number: u64) -> CloudEvent {
        let key = format!("stream-{}-{}", self.producer.index, number % KEYS);
        let data = serde_json::json!({ "number": number });
        event(self.producer.event_type, &format!("{key}-{number:09}"), &key, &data)
    }

    /// Records the results of the oldest request. Returns `true` if all of its events were acknowledged.
    fn settle(&mut self, results: PublishStreamResults) -> bool {
        let (_, batch) = self.inflight.pop_front().expect("every response belongs to a request");
        assert_eq!(batch.len(), results.count as usize, "one result for each event");
        let mut is_acknowledged = true;
        for (index, mut pending) in batch.into_iter().enumerate() {
            let outcome = match results.first_position {
                Some(first) => Outcome::Position(Position { offset: first.offset + index as u64, ..first }),
                None => results.results[index].outcome.clone().expect("a result has an outcome"),
            };
            let id = self.event(pending.number).id;
            match outcome {
                Outcome::Position(position) => self.producer.acknowledge(id, position),
                Outcome::Error(error) => {
                    is_acknowledged = false;
                    pending.may_be_stored |= error.code == Code::DeadlineExceeded as i32;
                    // Resend half of the rejected events, to test their order. Drop the other half, so that a false
                    // rejection shows up in the log.
                    if pending.may_be_stored || (pending.number / KEYS).is_multiple_of(2) {
                        self.resends.push(pending);
                    } else {
                        self.rejected.lock().insert(id);
                    }
                }
            }
        }
        self.producer.failures.fetch_add(usize::from(!is_acknowledged), Ordering::Relaxed);
        is_acknowledged
    }
}
