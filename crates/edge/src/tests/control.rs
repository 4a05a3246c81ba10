//! Tests the control services through their gRPC clients.

mod accounts;
mod activity;
mod api_keys;
mod cluster;
mod event_types;
mod limits;
mod names;
mod redrives;
mod roles;
mod schemas;
mod sinks;
mod stats;
mod subaccounts;
mod subscriptions;
mod system_types;
mod tenants;

use std::path::PathBuf;

use fanfare_model::{EventIdHash, KeyHash};
use fanfare_partition::{AppendLimit, RecordBatchBuilder};
use fanfare_proto::v1::{
    self, dead_letter_service_client::DeadLetterServiceClient,
    event_type_service_client::EventTypeServiceClient, schema_service_client::SchemaServiceClient,
    sink_service_client::SinkServiceClient, subscription_service_client::SubscriptionServiceClient,
};
use tonic::Response;

use super::*;

/// A node with one partition, whose clock advances by a second each time it is read.
struct Node {
    catalog: Catalog,
    events: Partition,
    network: Network,
    channel: Channel,
    node: super::Node,
}

/// An account and its clients.
struct Caller {
    tenant: Tenant,
    key: String,
    event_types: EventTypeServiceClient<Authenticated>,
    schemas: SchemaServiceClient<Authenticated>,
    sinks: SinkServiceClient<Authenticated>,
    subscriptions: SubscriptionServiceClient<Authenticated>,
    dead_letters: DeadLetterServiceClient<Authenticated>,
}

type Authenticated = InterceptedService<Channel, Bearer>;

impl Node {
    async fn new() -> Self {
        Self::with(CatalogOptions { partitions: 1, schema_bytes_max: 2000, ..CatalogOptions::default() })
            .await
    }

    async fn with(options: CatalogOptions) -> Self {
        Self::on(MemoryFileSystem::default(), options).await
    }

    async fn on(fs: MemoryFileSystem, catalog: CatalogOptions) -> Self {
        let options =
            NodeOptions { fs, catalog, partitions_here: 1, clock_step_ms: 1000, ..NodeOptions::default() };
        Self::of(super::Node::start(options).await)
    }

    fn of(node: super::Node) -> Self {
        Self {
            catalog: node.catalog.clone(),
            events: node.events[0].clone(),
            network: node.network.clone(),
            channel: node.channel.clone(),
            node,
        }
    }

    fn pass(&self, millis: u64) {
        self.node.pass(millis);
    }

    async fn caller(&self, name: &str) -> Caller {
        let account = self.catalog.create_account(name).await.unwrap();
        self.caller_of(account.id, fanfare_catalog::Role::Admin).await
    }

    async fn caller_of(&self, account: AccountId, role: fanfare_catalog::Role) -> Caller {
        let key = new_key(&self.catalog, account, role).await;
        let (channel, bearer) = (|| self.channel.clone(), Bearer(key.clone()));
        Caller {
            tenant: self.catalog.authenticate(&key).unwrap(),
            event_types: EventTypeServiceClient::with_interceptor(channel(), bearer.clone()),
            schemas: SchemaServiceClient::with_interceptor(channel(), bearer.clone()),
            sinks: SinkServiceClient::with_interceptor(channel(), bearer.clone()),
            subscriptions: SubscriptionServiceClient::with_interceptor(channel(), bearer.clone()),
            dead_letters: DeadLetterServiceClient::with_interceptor(channel(), bearer),
            key,
        }
    }

    /// Commits an event of `event_type` for the caller.
    async fn publish(&self, caller: &Caller, event_type: &str, id: &str) {
        let data = Some(Data::TextData("{}".to_owned()));
        let event = CloudEvent { r#type: event_type.to_owned(), data, ..event(id) };
        let bytes = prost::Message::encode_to_vec(&event);
        let parsed = fanfare_model::Event::parse(&bytes).unwrap();
        let shard = self.catalog.view().account(caller.tenant.account()).unwrap().account.shard.clone();
        let mut batch = RecordBatchBuilder::new(caller.tenant.account(), shard.epoch);
        batch.push(&bytes, parsed.id_hash(), parsed.key_hash());
        let receipt = self.node.events[usize::from(shard.partitions[0])].append(batch.finish()).unwrap();
        timeout(DEADLINE, receipt.committed()).await.expect("the event commits in time").unwrap();
    }
}

impl Caller {
    async fn event_type(&self, name: &str) -> v1::EventType {
        let event_type = Some(v1::EventType { name: name.to_owned(), ..v1::EventType::default() });
        let request = v1::CreateEventTypeRequest { event_type, ..Default::default() };
        let created = rpc(self.event_types.clone().create_event_type(request)).await;
        created.unwrap().event_type.unwrap()
    }

    async fn subscription(&self, subscription: v1::Subscription) -> Result<v1::Subscription, Status> {
        let request =
            v1::CreateSubscriptionRequest { subscription: Some(subscription), ..Default::default() };
        Ok(rpc(self.subscriptions.clone().create_subscription(request)).await?.subscription.unwrap())
    }

    async fn sink(&self, sink: v1::Sink) -> Result<v1::Sink, Status> {
        let request = v1::CreateSinkRequest { sink: Some(sink), ..Default::default() };
        rpc(self.sinks.clone().create_sink(request)).await.map(|created| created.sink.unwrap())
    }
}

/// Returns a file system on which these partitions contain corrupt data.
async fn damaged(partitions: &[PartitionId]) -> MemoryFileSystem {
    let fs = MemoryFileSystem::default();
    let (store, tasks) = (open_store(fs.clone()), TaskTracker::new());
    let host = Host::without_peers(store.clone(), Environment::system());
    let unlimited = AppendLimits::new(|_| AppendLimit::default());
    for id in partitions {
        let partition = open_partition(*id, &host, &unlimited, tasks.clone()).await;
        let mut batch = RecordBatchBuilder::new(AccountId::from_bytes([1; 16]), 1);
        batch.push(&[7; 20_000], EventIdHash(1), KeyHash(1));
        let receipt = partition.append(batch.finish()).unwrap();
        timeout(DEADLINE, receipt.committed()).await.expect("the event commits in time").unwrap();
        partition.shutdown().await;
    }
    store.close();
    for id in partitions {
        let log = format!("{}-{}", id.stream.name(), id.index);
        let is_segment = |path: &PathBuf| {
            path.starts_with(format!("/data/logs/{log}")) && path.extension() == Some("seg".as_ref())
        };
        fs.flip(&fs.paths().into_iter().find(is_segment).expect("the log has a segment"), 10_000, 1);
    }
    fs
}

fn webhook(destination: &str) -> v1::Sink {
    let webhook = v1::WebhookSink { destination: destination.to_owned(), ..v1::WebhookSink::default() };
    v1::Sink { kind: Some(v1::sink::Kind::Webhook(webhook)), ..v1::Sink::default() }
}

fn choice(sink: &v1::Sink, event_type: &str) -> v1::Subscription {
    let selectors = vec![v1::Selector { r#type: event_type.to_owned(), version: None }];
    v1::Subscription { sink_id: sink.id.clone(), selectors, ..v1::Subscription::default() }
}

/// Awaits a call's response, with a deadline.
async fn rpc<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    timeout(DEADLINE, call).await.expect("the response arrives in time").map(Response::into_inner)
}

/// Returns the code and the reason.
fn summary(status: &Status) -> (Code, String) {
    let info = status.get_details_error_info().expect("every error has an ErrorInfo");
    assert_eq!(info.domain, "fanfare.dev");
    (status.code(), info.reason)
}

/// Returns the only invalid field.
fn field(status: &Status) -> String {
    let details = status.get_details_bad_request().expect("the error names a field").field_violations;
    assert_eq!(details.len(), 1, "{details:?}");
    details[0].field.clone()
}
