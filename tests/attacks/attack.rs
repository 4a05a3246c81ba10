//! Attacks by a tenant or an unauthenticated client. Each has a harmless baseline with the same rate and size.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::Context;
use fanfare_proto::v1::{
    CreateEventTypeRequest, CreateSchemaRequest, EventType, GetEventRequest, PublishResponse, Schema,
    Selector, Subscription, UpdateSubscriptionRequest, WebhookSink,
};
use fanfare_tests::{
    client::{Client, event},
    receivers::Receivers,
};
use futures_util::future::{join_all, try_join_all};
use prost::Message;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{MissedTickBehavior, interval},
};
use tonic::{Request, client::Grpc, codegen::http::uri::PathAndQuery};
use tonic_prost::ProstCodec;

use crate::documents::{self, Documents};

const EVENT_TYPE: &str = "test.attack.happened";
/// The maximum number of sinks per account.
const SINKS: usize = 100;
/// The number of event types that a subscription is switched between.
const TYPES: usize = 17;
const LARGE_BYTES: usize = 1 << 20;
/// The HTTP/2 connection preface. It is sent directly because a client library connection would cost the attacker more
/// than it costs the node.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const CONNECTIONS_PER_ATTEMPT: usize = 8;
const BATCH_EVENTS: usize = 200;
const BACKLOG_EVENTS: usize = 1_000_000;
/// The account's rate limit, which is a tenth of what [`Attack::OverRate`] sends.
pub(crate) const EVENTS_PER_SECOND_MAX: u64 = 1000;
/// Fields that some or all protobuf decoders reject: a malformed nested message, invalid UTF-8, the field numbers 0,
/// 2^29 and 2^61, and an unterminated group.
const UNREADABLE: [&[u8]; 6] = [
    b"\x42\x04\xde\xad\xbe\xef",
    b"\x42\x03\x0a\x01\xff",
    b"\x02\x00",
    b"\x82\x80\x80\x80\x10\x00",
    b"\x82\x80\x80\x80\x80\x80\x80\x80\x80\x01\x00",
    b"\x4b",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Harmless,
    Hostile,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attack {
    /// A schema whose references expand exponentially.
    References,
    /// A schema that compares every array item with a large `enum`.
    Lists,
    /// An event with a validation error in every array item.
    Errors,
    /// An event with many validation errors, each of which could hold a copy of the whole event.
    Copies,
    /// Unauthenticated connections that stay open until the node closes them, and then reconnect.
    Connections,
    /// Streams that are opened and never used.
    Streams,
    /// Event IDs of 1 MiB.
    Names,
    /// A thousand configuration changes per second.
    Changes,
    /// Sinks that accept connections and never respond.
    HangingSinks,
    /// Sinks whose host name does not resolve.
    UnknownNames,
    /// Selector changes that are rejected because the backlog still needs too many earlier selectors.
    RejectedChanges,
    /// Thousands of events per second that a sink rejects.
    DeadLetters,
    /// Events that protobuf decoders reject, published to the bystander's own account.
    Unreadable,
    /// Publishing at ten times the account's rate limit.
    OverRate,
    /// A growing backlog of a million events for a sink that is down.
    Backlog,
}

impl Attack {
    pub(crate) const ALL: [Self; 15] = [
        Self::References,
        Self::Streams,
        Self::Copies,
        Self::Connections,
        Self::HangingSinks,
        Self::RejectedChanges,
        Self::Lists,
        Self::Errors,
        Self::Names,
        Self::Changes,
        Self::UnknownNames,
        Self::DeadLetters,
        Self::Unreadable,
        Self::OverRate,
        Self::Backlog,
    ];
    /// The number of attacks at the start of [`Self::ALL`] that run by default.
    pub(crate) const ORDINARY: usize = 5;

    /// Returns `true` for heavy but legitimate load, whose baseline is an idle account.
    fn is_noise(self) -> bool {
        matches!(self, Self::Changes | Self::OverRate | Self::Backlog)
    }

    fn documents(self, content: Content) -> Option<Documents> {
        match self {
            Self::References => Some(documents::references(content)),
            Self::Lists => Some(documents::lists(content)),
            Self::Errors => Some(documents::errors(content)),
            Self::Copies => Some(documents::copies(content)),
            _ => None,
        }
    }

    /// Returns the delay between requests.
    fn interval(self) -> Duration {
        Duration::from_millis(match self {
            Self::Changes => 1,
            Self::Connections | Self::Streams => 2,
            Self::References | Self::RejectedChanges | Self::Unreadable | Self::OverRate => 20,
            Self::DeadLetters => 50,
            // Each event fans out to all sinks.
            Self::HangingSinks | Self::UnknownNames => 500,
            _ => 100,
        })
    }

    /// Returns the maximum number of requests that are in flight or holding a resource open.
    fn in_flight_max(self) -> usize {
        match self {
            Self::Connections => 600 / CONNECTIONS_PER_ATTEMPT,
            Self::Streams => 1_250,
            _ => 16,
        }
    }
}

/// The attacking tenant and its resources.
pub(crate) struct Attacker {
    attack: Attack,
    content: Content,
    /// Used in rotation, because one connection allows only 256 concurrent requests.
    clients: Vec<Client>,
    address: String,
    data: Value,
    schema: String,
    subscription: String,
    /// A listener whose connections the kernel accepts but that never responds.
    _hanging: TcpListener,
}

impl Attacker {
    /// Creates the attacker's resources. In a harmless run, its sinks point to `receivers`.
    pub(crate) async fn prepare(
        attack: Attack,
        content: Content,
        clients: Vec<Client>,
        address: String,
        receivers: &Receivers,
    ) -> anyhow::Result<Self> {
        let hanging = TcpListener::bind("127.0.0.1:0").await?;
        let client = clients.first().context("a connection")?;
        client.create_type(EVENT_TYPE).await?;
        for number in 0..TYPES {
            client.create_type(&type_of(number)).await?;
        }
        let destination = match (attack, content) {
            (Attack::HangingSinks, Content::Hostile) => format!("http://{}/", hanging.local_addr()?),
            (Attack::UnknownNames, Content::Hostile) => "http://nobody.invalid/".to_owned(),
            (Attack::Backlog, _) => "http://127.0.0.1:65535/".to_owned(),
            (Attack::DeadLetters, Content::Hostile) => receivers.url(2),
            _ => receivers.url(1),
        };
        let sinks = match attack {
            Attack::HangingSinks | Attack::UnknownNames => SINKS,
            _ => 1,
        };
        let mut subscription = String::new();
        for _ in 0..sinks {
            let webhook = WebhookSink {
                destination: destination.clone(),
                batch_events: attack == Attack::OverRate,
                ..WebhookSink::default()
            };
            subscription = client.subscribe_webhook(EVENT_TYPE, webhook).await?;
        }
        if attack == Attack::RejectedChanges && content == Content::Hostile {
            client.pause(&subscription).await?;
        }
        if attack == Attack::Backlog && content == Content::Hostile {
            // Start high enough that the IDs do not collide with those of later requests.
            for number in (BACKLOG_EVENTS..).take(BACKLOG_EVENTS / BATCH_EVENTS) {
                publish_batch(client, number).await?;
            }
        }
        let (schema, data) = attack
            .documents(content)
            .map(|generated| (generated.schema.to_string(), generated.data))
            .unwrap_or_default();
        Ok(Self { attack, content, clients, address, data, schema, subscription, _hanging: hanging })
    }

    /// Sends requests at the attack's rate until it is dropped, and counts them in `sent`.
    pub(crate) async fn run(self, sent: Arc<AtomicUsize>) {
        if self.attack.is_noise() && self.content == Content::Harmless {
            return;
        }
        let attacker = Arc::new(self);
        let mut ticker = interval(attacker.attack.interval());
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut requests = JoinSet::new();
        for number in 0.. {
            ticker.tick().await;
            while requests.try_join_next().is_some() {}
            if requests.len() < attacker.attack.in_flight_max() {
                let attacker = attacker.clone();
                // Ignore errors, because rejecting an attack is correct behavior.
                requests.spawn(async move { attacker.request(number).await.ok() });
                sent.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    async fn request(&self, number: usize) -> anyhow::Result<()> {
        let client = &self.clients[number % self.clients.len()];
        let library = client.library();
        let is_hostile = self.content == Content::Hostile;
        match self.attack {
            Attack::References | Attack::Lists | Attack::Errors | Attack::Copies => {
                self.validate(client, number).await
            }
            Attack::Connections => {
                let connecting = (0..CONNECTIONS_PER_ATTEMPT).map(|_| self.open_http2());
                let streams = try_join_all(connecting).await?;
                if is_hostile {
                    let closed = streams.into_iter().map(|mut stream| async move {
                        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.ok()
                    });
                    join_all(closed).await;
                }
                Ok(())
            }
            Attack::Streams => {
                let stream = library.publish_stream().await?;
                if is_hostile {
                    pending::<()>().await;
                }
                drop(stream);
                Ok(())
            }
            Attack::Names if is_hostile => {
                let id = "n".repeat(LARGE_BYTES);
                let request = library.request(GetEventRequest { id: id.clone(), source: id });
                library.reader().get_event(request).await?;
                Ok(())
            }
            Attack::Names => {
                let data = json!("n".repeat(LARGE_BYTES / 4));
                let events = (0..8).map(|part| {
                    let id = format!("{number}-{part}");
                    event(EVENT_TYPE, &id, &id, &data)
                });
                client.publish_batch(events.collect()).await?;
                Ok(())
            }
            Attack::Changes if number.is_multiple_of(2) => {
                Ok(client.pause(&self.subscription).await.map(drop)?)
            }
            Attack::Changes => Ok(client.resume(&self.subscription).await.map(drop)?),
            Attack::DeadLetters | Attack::OverRate | Attack::Backlog => publish_batch(client, number).await,
            Attack::Unreadable => {
                let id = format!("9-{number}");
                let mut bytes = event(EVENT_TYPE, &id, &id, &json!({})).encode_to_vec();
                if is_hostile {
                    bytes.extend(UNREADABLE[number % UNREADABLE.len()]);
                }
                publish_bytes(client, bytes).await
            }
            Attack::HangingSinks | Attack::UnknownNames => {
                publish(client, EVENT_TYPE, number, &json!({})).await
            }
            Attack::RejectedChanges => {
                let name = type_of(number % TYPES);
                let subscription = Subscription {
                    id: self.subscription.clone(),
                    selectors: vec![Selector { r#type: name.clone(), version: None }],
                    ..Subscription::default()
                };
                let request = UpdateSubscriptionRequest {
                    id: subscription.id.clone(),
                    subscription: Some(subscription),
                    ..Default::default()
                };
                library.subscriptions().update_subscription(library.request(request)).await?;
                publish(client, &name, number, &json!({})).await
            }
        }
    }

    /// Opens an unauthenticated connection and waits until the node responds on it.
    async fn open_http2(&self) -> anyhow::Result<TcpStream> {
        let mut stream = TcpStream::connect(self.address.trim_start_matches("http://")).await?;
        stream.write_all(PREFACE).await?;
        stream.read_u8().await?;
        Ok(stream)
    }

    /// Creates a new schema and an event type that uses it, then publishes an event. Any step may be rejected.
    async fn validate(&self, client: &Client, number: usize) -> anyhow::Result<()> {
        let library = client.library();
        let schema =
            Schema { id: format!("Attack.N{number}"), document: self.schema.clone(), ..Schema::default() };
        let request = CreateSchemaRequest { schema: Some(schema), ..Default::default() };
        let created = library.schemas().create_schema(library.request(request)).await?.into_inner();
        let name = format!("test.attack.schema-{number}");
        let event_type = EventType {
            name: name.clone(),
            schema_id: created.schema.unwrap_or_default().id,
            ..EventType::default()
        };
        let request = CreateEventTypeRequest { event_type: Some(event_type), ..Default::default() };
        library.event_types().create_event_type(library.request(request)).await?;
        publish(client, &name, number, &self.data).await
    }
}

async fn publish(client: &Client, event_type: &str, number: usize, data: &Value) -> anyhow::Result<()> {
    let id = format!("1-{number}");
    client.publish(event(event_type, &id, &id, data)).await?;
    Ok(())
}

async fn publish_batch(client: &Client, number: usize) -> anyhow::Result<()> {
    let events = (number * BATCH_EVENTS..(number + 1) * BATCH_EVENTS).map(|number| {
        // The receiver rejects key 0. Alternate keys, because rejections only count while other events succeed.
        let id = format!("{}-{number}", number % 2);
        event(EVENT_TYPE, &id, &id, &json!({}))
    });
    Ok(client.publish_batch(events.collect()).await?.into_iter().try_for_each(|stored| stored.map(drop))?)
}

/// A `PublishRequest` whose event can be arbitrary bytes.
#[derive(Clone, PartialEq, Message)]
struct PublishBytesRequest {
    #[prost(bytes = "vec", tag = "1")]
    event: Vec<u8>,
}

async fn publish_bytes(client: &Client, event: Vec<u8>) -> anyhow::Result<()> {
    let mut grpc = Grpc::new(client.library().service());
    grpc.ready().await?;
    let codec = ProstCodec::<PublishBytesRequest, PublishResponse>::default();
    let path = PathAndQuery::from_static("/fanfare.v1.PublisherService/Publish");
    grpc.unary(Request::new(PublishBytesRequest { event }), path, codec).await?;
    Ok(())
}

fn type_of(number: usize) -> String {
    format!("test.attack.type-{number}")
}
