//! Tests the API over TCP, with a real catalog, partitions and delivery on an in-memory file system.

mod cloud_events;
pub(crate) mod compression;
mod control;
mod health;
mod http_client;
mod json_api;
mod limits;
mod publish;
mod read;
mod round_trip;
mod routing;
mod stream;
mod twilio;

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use fanfare_activity::{ActivityWriter, AttemptBudget, Recorder};
use fanfare_catalog::{Catalog, CatalogOptions, EventTypeStatus, NewEventType, NewKey, Tenant, ViewStorage};
use fanfare_cluster::{Directory, append_limits};
use fanfare_control::{ClusterControl, Control};
use fanfare_delivery::{Delivery, DeliveryOptions, DeliveryParts, RetryPolicy};
use fanfare_environment::Environment;
use fanfare_ingest::{EventReader, Ingest, IngestLimits, IngestParts, ReadLimits};
use fanfare_log::{MemoryFileSystem, Store, StoreOptions};
use fanfare_model::{AccountId, PartitionId, ReplicaId, Stream, Timestamp};
use fanfare_partition::{
    AppendLimits, Budgets, MemoryLimits, Partition, PartitionOptions, PartitionReplica, Role,
};
use fanfare_proto::{
    cloudevents::v1::{
        CloudEvent,
        cloud_event::{CloudEventAttributeValue, Data, cloud_event_attribute_value::Attr},
    },
    v1::{publisher_service_client::PublisherServiceClient, reader_service_client::ReaderServiceClient},
};
use fanfare_raft::Host;
use fanfare_sinks::{EgressPolicy, Factory, memory::Network};
use tempfile::TempDir;
use tokio::{net::TcpListener, sync::watch, time::timeout};
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::{
    Code, Request, Status,
    service::interceptor::InterceptedService,
    transport::{Channel, Server},
};
use tonic_types::StatusExt;

use crate::{ChangeLimits, Readiness, Services};

/// Long enough for a busy machine. A test that waits this long has failed.
const DEADLINE: Duration = Duration::from_secs(60);
/// Accounts are sharded over three partitions, but the node hosts only two, so the third account has no leader.
const PARTITIONS_KNOWN: u16 = 3;
const PARTITIONS_HERE: u16 = 2;

const LIMITS: IngestLimits = IngestLimits {
    event_bytes_max: 10_000,
    request_bytes_max: 50_000,
    inflight_bytes_max: 1 << 20,
    stream_window_events: 1000,
    stream_window_bytes: 1 << 20,
};

const READ_LIMITS: ReadLimits = ReadLimits { reads_max: 6, account_reads_max: 3 };

/// A clock that advances by a fixed step each time it is read.
struct TestClock {
    now_ms: AtomicU64,
    step_ms: u64,
}

impl TestClock {
    fn now(&self) -> Timestamp {
        Timestamp(self.now_ms.fetch_add(self.step_ms, Ordering::Relaxed))
    }
}

impl fanfare_environment::Clock for TestClock {
    fn unix_ms(&self) -> u64 {
        self.now().0
    }

    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.now_ms.load(Ordering::Relaxed))
    }
}

/// The settings that differ between test nodes.
struct NodeOptions {
    fs: MemoryFileSystem,
    limits: IngestLimits,
    change_limits: ChangeLimits,
    catalog: CatalogOptions,
    partitions_here: u16,
    clock_step_ms: u64,
    keeps_activity: bool,
}

impl Default for NodeOptions {
    /// The node hosts two of three partitions, and the clock does not advance.
    fn default() -> Self {
        Self {
            fs: MemoryFileSystem::default(),
            limits: LIMITS,
            change_limits: ChangeLimits { per_second: 1000, burst: 1000, running_max: 64 },
            catalog: CatalogOptions { partitions: PARTITIONS_KNOWN, ..CatalogOptions::default() },
            partitions_here: PARTITIONS_HERE,
            clock_step_ms: 0,
            keeps_activity: false,
        }
    }
}

/// A node that serves the public API and has recording sinks.
pub(crate) struct Node {
    fs: MemoryFileSystem,
    catalog: Catalog,
    events: Vec<Partition>,
    pub(crate) ingest: Ingest,
    network: Network,
    clock: Arc<TestClock>,
    router: axum::Router,
    channel: Channel,
    readiness: watch::Sender<Readiness>,
    tasks: TaskTracker,
    stop: CancellationToken,
    _dir: TempDir,
}

/// An account and its clients.
struct Caller {
    tenant: Tenant,
    partition: u16,
    key: String,
    publisher: PublisherServiceClient<InterceptedService<Channel, Bearer>>,
    reader: ReaderServiceClient<InterceptedService<Channel, Bearer>>,
}

/// Sends an API key.
#[derive(Clone)]
struct Bearer(String);

impl tonic::service::Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert("authorization", format!("Bearer {}", self.0).parse().unwrap());
        Ok(request)
    }
}

impl Node {
    pub(crate) async fn new() -> Self {
        Self::start(NodeOptions::default()).await
    }

    async fn with(limits: IngestLimits) -> Self {
        Self::start(NodeOptions { limits, ..NodeOptions::default() }).await
    }

    async fn start(options: NodeOptions) -> Self {
        let NodeOptions {
            fs,
            limits,
            change_limits,
            catalog,
            partitions_here,
            clock_step_ms,
            keeps_activity,
        } = options;
        let dir = TempDir::new().unwrap();
        let clock = Arc::new(TestClock { now_ms: AtomicU64::new(1_700_000_000_000), step_ms: clock_step_ms });
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let store = open_store(fs.clone());
        let host = Host::without_peers(store, Environment::system().with_clock(clock.clone()));
        let catalog = open_catalog(&host, dir.path(), catalog).await;
        let (rates, mut events) = (append_limits(catalog.watch()), Vec::new());
        for index in 0..partitions_here {
            let id = PartitionId::events(index);
            events.push(open_partition(id, &host, &rates, tasks.clone()).await);
        }
        let mut others = Vec::new();
        for stream in
            Stream::ALL.into_iter().skip(1).filter(|stream| keeps_activity || *stream == Stream::DeadLetters)
        {
            others.push(open_partition(PartitionId { stream, index: 0 }, &host, &rates, tasks.clone()).await);
        }
        let network = Network::default();
        let environment = Environment::system().with_clock(clock.clone());
        let sinks = Factory::in_memory(EgressPolicy::default(), environment.clone(), network.clone());
        let directory = Directory::of_local(events.iter().cloned().chain(others));
        let recorder = Recorder::new(AttemptBudget { bytes: 1 << 30, period_ms: 1000 });
        if keeps_activity {
            let writer = ActivityWriter {
                recorder: recorder.clone(),
                catalog: catalog.clone(),
                directory: directory.clone(),
                environment: environment.clone(),
            };
            tasks.spawn(writer.run(stop.clone()));
        }
        let schemas = fanfare_control::SchemaService::in_process(environment.clone());
        let delivery = Delivery::start(
            DeliveryParts {
                catalog: catalog.clone(),
                directory: directory.clone(),
                sinks: sinks.clone(),
                schemas: schemas.clone(),
                recorder,
                environment: environment.clone(),
            },
            delivery_options(),
        );
        let parts = IngestParts {
            catalog: catalog.clone(),
            directory: directory.clone(),
            schemas: schemas.clone(),
            tasks: tasks.clone(),
            stop: stop.clone(),
        };
        let ingest = Ingest::new(parts.clone(), limits);
        let readiness = watch::Sender::new(Readiness::Ready);
        let services = Services {
            ingest: ingest.clone(),
            reader: EventReader::new(parts, READ_LIMITS),
            control: Control::new(catalog.clone(), delivery, sinks, schemas, environment),
            cluster: ClusterControl {
                catalog: catalog.clone(),
                directory: directory.clone(),
                transport: None,
            },
            change_limits,
            public_url: Some("https://node.test/".to_owned()),
            readiness: readiness.subscribe(),
        };
        let router = services.into_served(false).unwrap().router;
        let channel = serve(router.clone(), &tasks).await;
        Self {
            fs,
            catalog,
            events,
            ingest,
            network,
            clock,
            router,
            channel,
            readiness,
            tasks,
            stop,
            _dir: dir,
        }
    }

    /// Creates an account with the event type `paid` and the discontinued event type `old`.
    async fn caller(&self, name: &str) -> Caller {
        let account = self.catalog.create_account(name).await.unwrap();
        let key = new_key(&self.catalog, account.id, fanfare_catalog::Role::Admin).await;
        let caller = Caller {
            tenant: self.catalog.authenticate(&key).unwrap(),
            partition: account.shard.partitions[0],
            publisher: self.publisher(&key),
            reader: ReaderServiceClient::with_interceptor(self.channel.clone(), Bearer(key.clone())),
            key,
        };
        self.event_type(&caller, "paid", None, EventTypeStatus::Available).await;
        self.event_type(&caller, "old", None, EventTypeStatus::Discontinued).await;
        caller
    }

    fn publisher(&self, key: &str) -> PublisherServiceClient<InterceptedService<Channel, Bearer>> {
        PublisherServiceClient::with_interceptor(self.channel.clone(), Bearer(key.to_owned()))
    }

    async fn event_type(&self, caller: &Caller, name: &str, schema: Option<&str>, status: EventTypeStatus) {
        let schema = schema.map(str::to_owned);
        let new = NewEventType {
            name: name.to_owned(),
            description: String::new(),
            schema,
            status,
            is_system: false,
            sink_kinds: [].into(),
        };
        self.catalog.create_event_type(caller.tenant, new).await.unwrap();
    }

    fn pass(&self, millis: u64) {
        self.clock.now_ms.fetch_add(millis, Ordering::Relaxed);
    }
}

/// Creates a key and returns its secret.
async fn new_key(catalog: &Catalog, account: AccountId, role: fanfare_catalog::Role) -> String {
    let key = NewKey::generate(&**Environment::system().random(), role);
    catalog.create_key(account, &key).await.unwrap();
    key.text.expose().to_owned()
}

async fn serve(router: axum::Router, tasks: &TaskTracker) -> Channel {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server =
        Server::builder().add_routes(router.into()).serve_with_incoming(TcpListenerStream::new(listener));
    tasks.spawn(server);
    Channel::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap()
}

fn open_store(fs: MemoryFileSystem) -> Store {
    let options = StoreOptions {
        segment_bytes: 1 << 20,
        pool_segments_max: 1,
        cache_bytes: 8 << 20,
        queue_bytes_max: 8 << 20,
        index_draft_bytes_max: 64 << 20,
        page_cache_bytes: 0,
    };
    let fatal = Box::new(|fatal: &fanfare_log::Fatal| panic!("{fatal}"));
    Store::open(&Environment::system(), Arc::new(fs), Path::new("/data"), options, fatal).unwrap()
}

async fn open_catalog(host: &Host, dir: &Path, options: CatalogOptions) -> Catalog {
    let view = ViewStorage::Directory(dir.to_owned());
    let opened = Catalog::open(host, view, options);
    timeout(DEADLINE, opened).await.expect("the catalog opens in time").expect("it opens")
}

async fn open_partition(id: PartitionId, host: &Host, rates: &AppendLimits, tasks: TaskTracker) -> Partition {
    let options = PartitionOptions {
        retention_ms: u64::MAX / 2,
        retention_bytes: 1 << 30,
        segment_bytes: 1 << 20,
        entry_bytes_max: 1 << 20,
        dedup_window_ms: 600_000,
        checkpoint_interval_ms: 1000,
        quota: None,
        labels: fanfare_activity::labels_of(id.stream),
    };
    let limits =
        MemoryLimits { dedup_bytes_max: 8 << 20, queue_bytes_max: 64 << 20, read_cache_bytes_max: 16 << 20 };
    let alone = PartitionReplica::alone(id, ReplicaId(1), host);
    let budgets = Budgets::new(limits, 1).with_append_limits(rates.clone());
    let partition = Partition::open(alone, host, options, &budgets, tasks).await.unwrap();
    let mut role = partition.role();
    let leads = role.wait_for(|role| matches!(role, Role::Leader { .. } | Role::Failed));
    timeout(DEADLINE, leads).await.expect("a leader is elected in time").expect("the group is running");
    partition
}

fn delivery_options() -> DeliveryOptions {
    let retry = RetryPolicy {
        initial_ms: 1,
        max_ms: 5,
        factor: 2.0,
        attempts_max: Some(2),
        rejections_min: 2,
        rejected_for_min_ms: 10,
        poison_after_ms: None,
        probe_initial_ms: 5,
        probe_max_ms: 50,
    };
    DeliveryOptions {
        window_events: 100,
        window_bytes: 1 << 20,
        advance_interval_ms: 5,
        sink_concurrency: 8,
        retry,
        parked_keys_max: 100,
        memory_bytes: 16 << 20,
        account_memory_bytes: 8 << 20,
        fanout_chunk_bytes: 64 << 10,
        paused: false,
    }
}

fn event(id: &str) -> CloudEvent {
    CloudEvent {
        id: id.to_owned(),
        source: "/tests".to_owned(),
        spec_version: "1.0".to_owned(),
        r#type: "paid".to_owned(),
        ..CloudEvent::default()
    }
}

fn with(mut event: CloudEvent, attribute: &str, value: Attr) -> CloudEvent {
    event.attributes.insert(attribute.to_owned(), CloudEventAttributeValue { attr: Some(value) });
    event
}

fn text(value: &str) -> Attr {
    Attr::CeString(value.to_owned())
}

fn json(mut event: CloudEvent, data: &str) -> CloudEvent {
    event.data = Some(Data::TextData(data.to_owned()));
    event
}

/// Returns the code, the reason, and whether the status has a retry delay.
fn summary(status: &Status) -> (Code, String, bool) {
    let info = status.get_details_error_info().expect("every error has an ErrorInfo");
    assert_eq!(info.domain, "fanfare.dev");
    (status.code(), info.reason, status.get_details_retry_info().is_some())
}

/// Returns the invalid fields.
fn fields(status: &Status) -> Vec<String> {
    let details = status.get_details_bad_request();
    details
        .into_iter()
        .flat_map(|details| details.field_violations)
        .map(|violation| violation.field)
        .collect()
}
