//! A wrapper around the client library with shortcuts for the requests that many suites send.

use std::time::Duration;

use anyhow::Context;
use fanfare_client::{Options, Stored};
use fanfare_proto::{
    cloudevents::v1::{
        CloudEvent,
        cloud_event::{CloudEventAttributeValue, Data, cloud_event_attribute_value::Attr},
    },
    v1::{
        ClusterNode, CreateEventTypeRequest, CreateSinkRequest, CreateSubscriptionRequest, DeadLetterView,
        DeleteSubscriptionRequest, DrainNodeRequest, EventType, GetClusterRequest, GetClusterResponse,
        GetSubscriptionStatsRequest, ListDeadLettersRequest, PauseSubscriptionRequest, Position, Positions,
        PublishResponse, ReadEventsRequest, ReplaceNodeRequest, ResumeSubscriptionRequest, Selector, Sink,
        StartPosition, StoredEvent, Subscription, SubscriptionStats, TransferLeadershipRequest,
        UndrainNodeRequest, WebhookSink, sink::Kind, start_position::Start,
    },
};
use tonic::Status;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A connection to a node, authenticated as one account.
#[derive(Clone)]
pub struct Client(fanfare_client::Client);

impl Client {
    /// Connects immediately. The node must be running.
    pub async fn connect(address: &str, key: &str) -> anyhow::Result<Self> {
        let options =
            Options { addr: address.to_owned(), ca_pem: None, key: Some(key.to_owned()), timeout: TIMEOUT };
        Ok(Self(fanfare_client::Client::connect(options).await?))
    }

    /// Returns the underlying client, for requests that have no shortcut here.
    #[must_use]
    pub fn library(&self) -> &fanfare_client::Client {
        &self.0
    }

    pub async fn publish(&self, event: CloudEvent) -> Result<PublishResponse, Status> {
        self.0.publish(event).await
    }

    /// Publishes a batch and returns one result per event, in order.
    pub async fn publish_batch(
        &self,
        events: Vec<CloudEvent>,
    ) -> Result<Vec<Result<Stored, Status>>, Status> {
        self.0.publish_batch(events).await
    }

    /// Creates an event type without a schema.
    pub async fn create_type(&self, name: &str) -> Result<(), Status> {
        let event_type = EventType { name: name.into(), ..EventType::default() };
        let request =
            self.0.request(CreateEventTypeRequest { event_type: Some(event_type), ..Default::default() });
        self.0.event_types().create_event_type(request).await?;
        Ok(())
    }

    /// Creates an event type, a webhook sink for `url` and a subscription. Returns the subscription ID.
    pub async fn subscribe(&self, event_type: &str, url: &str) -> anyhow::Result<String> {
        self.create_type(event_type).await?;
        let webhook = WebhookSink { destination: url.into(), ..WebhookSink::default() };
        self.subscribe_webhook(event_type, webhook).await
    }

    /// Creates a webhook sink and subscribes it to an existing event type. Returns the subscription ID.
    pub async fn subscribe_webhook(&self, event_type: &str, webhook: WebhookSink) -> anyhow::Result<String> {
        let sink = Sink { kind: Some(Kind::Webhook(webhook)), ..Sink::default() };
        let sink = self.create_sink(sink).await?;
        self.create_subscription(event_type, &sink).await
    }

    pub async fn create_sink(&self, sink: Sink) -> anyhow::Result<String> {
        let request = CreateSinkRequest { sink: Some(sink), ..Default::default() };
        let created = self.0.sinks().create_sink(self.0.request(request)).await?.into_inner();
        Ok(created.sink.context("the created sink")?.id)
    }

    pub async fn create_subscription(&self, event_type: &str, sink: &str) -> anyhow::Result<String> {
        let selectors = vec![Selector { r#type: event_type.into(), version: None }];
        let subscription = Subscription { sink_id: sink.into(), selectors, ..Subscription::default() };
        let request = CreateSubscriptionRequest { subscription: Some(subscription), ..Default::default() };
        let request = self.0.request(request);
        let created = self.0.subscriptions().create_subscription(request).await?.into_inner();
        Ok(created.subscription.context("the created subscription")?.id)
    }

    /// Pauses a subscription. Returns `true` if some partitions have not applied the change yet.
    pub async fn pause(&self, subscription: &str) -> Result<bool, Status> {
        let request = PauseSubscriptionRequest { id: subscription.into(), ..Default::default() };
        let paused = self.0.subscriptions().pause_subscription(self.0.request(request)).await?.into_inner();
        Ok(paused.subscription.unwrap_or_default().reconciling)
    }

    /// Resumes a subscription. Returns `true` if some partitions have not applied the change yet.
    pub async fn resume(&self, subscription: &str) -> Result<bool, Status> {
        let request = ResumeSubscriptionRequest { id: subscription.into(), ..Default::default() };
        let resumed = self.0.subscriptions().resume_subscription(self.0.request(request)).await?.into_inner();
        Ok(resumed.subscription.unwrap_or_default().reconciling)
    }

    /// Deletes a subscription. Returns `true` if some partitions have not applied the change yet.
    pub async fn delete_subscription(&self, subscription: &str) -> Result<bool, Status> {
        let request = DeleteSubscriptionRequest { id: subscription.into(), ..Default::default() };
        let deleted = self.0.subscriptions().delete_subscription(self.0.request(request)).await?;
        Ok(deleted.into_inner().reconciling)
    }

    /// Returns the events in a subscription's dead-letter queue, including any duplicates.
    pub async fn dead_letters(&self, subscription: &str) -> anyhow::Result<Vec<CloudEvent>> {
        let (mut events, mut page_token) = (Vec::new(), String::new());
        loop {
            let request = ListDeadLettersRequest {
                subscription_id: subscription.into(),
                view: DeadLetterView::Full.into(),
                page_token,
                ..ListDeadLettersRequest::default()
            };
            let page = self.0.dead_letters().list_dead_letters(request).await?.into_inner();
            for dead_letter in page.dead_letters {
                let event = dead_letter
                    .event
                    .and_then(|stored| stored.event)
                    .context("the dead letter has no event")?;
                events.push(event);
            }
            page_token = page.next_page_token;
            if page_token.is_empty() {
                return Ok(events);
            }
        }
    }

    pub async fn stats(&self, subscription: &str) -> Result<SubscriptionStats, Status> {
        let request = GetSubscriptionStatsRequest { id: subscription.into() };
        let stats = self.0.subscriptions().get_subscription_stats(request).await?.into_inner().stats;
        stats.ok_or_else(|| Status::internal("the response has no stats"))
    }

    pub async fn cluster(&self) -> Result<GetClusterResponse, Status> {
        Ok(self.0.cluster().get_cluster(GetClusterRequest {}).await?.into_inner())
    }

    /// Replaces node `id` with a new node at the same address.
    pub async fn replace_node(&self, id: u64) -> Result<ClusterNode, Status> {
        let request = ReplaceNodeRequest { id, ..ReplaceNodeRequest::default() };
        let replaced = self.0.cluster().replace_node(request).await?.into_inner().node;
        replaced.ok_or_else(|| Status::internal("the response has no node"))
    }

    pub async fn drain_node(&self, id: u64) -> Result<(), Status> {
        self.0.cluster().drain_node(DrainNodeRequest { id }).await.map(drop)
    }

    pub async fn undrain_node(&self, id: u64) -> Result<(), Status> {
        self.0.cluster().undrain_node(UndrainNodeRequest { id }).await.map(drop)
    }

    pub async fn transfer_leadership(&self, partition: &str, node_id: u64) -> Result<(), Status> {
        let request = TransferLeadershipRequest { partition: partition.to_owned(), node_id };
        self.0.cluster().transfer_leadership(request).await.map(drop)
    }

    /// Returns all retained events, in offset order within each partition.
    pub async fn read_all(&self) -> Result<Vec<StoredEvent>, Status> {
        self.read(Start::Earliest(()), 0).await
    }

    /// Returns the event at `position`, if there is one.
    pub async fn read_at(&self, position: Position) -> Result<Option<StoredEvent>, Status> {
        Ok(self.read(Start::Positions(Positions { positions: vec![position] }), 1).await?.pop())
    }

    /// Reads up to `limit` events. A limit of 0 means no limit.
    async fn read(&self, start: Start, limit: u64) -> Result<Vec<StoredEvent>, Status> {
        let start = Some(StartPosition { start: Some(start) });
        let request = ReadEventsRequest { start, limit, ..ReadEventsRequest::default() };
        let mut stream = self.0.read_events(request).await?;
        let mut events = Vec::new();
        while let Some(response) = stream.message().await? {
            events.extend(response.events);
        }
        Ok(events)
    }
}

/// Builds an event with JSON data. The subject is its partition key.
#[must_use]
pub fn event(event_type: &str, id: &str, subject: &str, data: &serde_json::Value) -> CloudEvent {
    let text = |value: &str| CloudEventAttributeValue { attr: Some(Attr::CeString(value.into())) };
    CloudEvent {
        id: id.into(),
        source: "/tests".into(),
        spec_version: "1.0".into(),
        r#type: event_type.into(),
        attributes: [
            ("subject".to_owned(), text(subject)),
            ("datacontenttype".to_owned(), text("application/json")),
        ]
        .into(),
        data: Some(Data::TextData(data.to_string())),
    }
}

/// Asserts that every matched event is accounted for.
///
/// # Panics
/// If the numbers do not add up.
pub fn assert_accounted(stats: &SubscriptionStats) {
    let settled = stats.delivered + stats.dead_lettered + stats.expired + stats.cancelled;
    assert_eq!(stats.matched, settled + stats.pending, "matched is not settled + pending: {stats:?}");
}
