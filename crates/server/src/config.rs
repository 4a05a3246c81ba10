//! The node's settings and their defaults.
//!
//! In increasing order of precedence, values come from the defaults, a TOML file, `FANFARE_` environment variables and
//! flags. `deploy/config.example.toml` documents every key, and a test checks that it matches the defaults.

mod activity;
mod cluster;
mod encryption;
mod error;
pub(crate) mod load;
mod optional_address;
mod proxy;
mod sandbox;
mod streams;
mod units;

use std::{net::SocketAddr, path::PathBuf};

use fanfare_catalog::{CatalogOptions, EncryptionKeys, ViewStorage};
use fanfare_delivery::{DeliveryOptions, RetryPolicy};
use fanfare_edge::{ChangeLimits, ListenerLimits};
use fanfare_ingest::{IngestLimits, ReadLimits};
use fanfare_log::StoreOptions;
use fanfare_node::NodeOptions;
use fanfare_raft::Member;
use fanfare_sinks::{ConnectionLimits, EgressPolicy};
use fanfare_tls::CertificateFiles;
use serde::{Deserialize, Serialize};

use activity::ActivityConfig;
use cluster::ClusterConfig;
pub(crate) use cluster::PeerTlsMode;
use error::ConfigError;
pub(crate) use optional_address::OptionalAddress;
use proxy::ProxyConfig;
pub(crate) use sandbox::SandboxConfig;
pub(crate) use units::{ByteSize, Span};

/// All settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    pub(crate) node: NodeConfig,
    pub(crate) cluster: ClusterConfig,
    pub(crate) listen: ListenConfig,
    pub(crate) storage: StorageConfig,
    pub(crate) publish: PublishConfig,
    pub(crate) sandbox: SandboxConfig,
    pub(crate) delivery: DeliveryConfig,
    pub(crate) sinks: SinksConfig,
    pub(crate) activity: ActivityConfig,
    pub(crate) limits: LimitsConfig,
    pub(crate) telemetry: TelemetryConfig,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct NodeConfig {
    /// The directory for logs, votes, checkpoints and the catalog. Only one process can use it at a time.
    pub(crate) data_dir: PathBuf,
    /// The file with the keys that encrypt accounts, sinks and subscriptions at rest. Empty if there is none.
    pub(crate) encryption_keys_file: PathBuf,
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self { data_dir: "/var/lib/fanfare".into(), encryption_keys_file: PathBuf::new() }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ListenConfig {
    /// The address of the public API, which serves gRPC and HTTP.
    pub(crate) grpc: SocketAddr,
    /// The address for traffic between nodes. A single-node deployment does not listen on it.
    pub(crate) peers: SocketAddr,
    /// The address for probes and metrics, which use plain HTTP and expose no secrets.
    pub(crate) admin: OptionalAddress,
    /// Allows `grpc` to use a non-loopback address without TLS. API keys then cross the network unencrypted.
    pub(crate) allow_plaintext: bool,
    /// The base URL for links in REST responses. If empty, it is derived from each request.
    pub(crate) public_url: String,
    /// The maximum number of open connections. Further connections are closed immediately.
    pub(crate) connections_max: usize,
    /// The maximum number of concurrent requests. An open stream counts as one request.
    pub(crate) requests_max: usize,
    /// The memory for data that has been received but not yet read, divided among the connections.
    pub(crate) window_bytes_max: ByteSize,
    /// The memory for partially received requests.
    pub(crate) arriving_bytes_max: ByteSize,
    /// A connection is closed after this long without an authenticated request.
    pub(crate) idle_timeout: Span,
    pub(crate) tls: ListenTlsConfig,
}

impl Default for ListenConfig {
    fn default() -> Self {
        Self {
            grpc: SocketAddr::from(([127, 0, 0, 1], 7070)),
            peers: SocketAddr::from(([127, 0, 0, 1], 7071)),
            admin: OptionalAddress(Some(SocketAddr::from(([127, 0, 0, 1], 7072)))),
            allow_plaintext: false,
            public_url: String::new(),
            connections_max: 512,
            requests_max: 1024,
            window_bytes_max: ByteSize::mib(256),
            arriving_bytes_max: ByteSize::mib(64),
            idle_timeout: Span::seconds(600),
            tls: ListenTlsConfig::default(),
        }
    }
}

/// TLS settings for the public port. TLS is disabled if the paths are empty.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ListenTlsConfig {
    /// The PEM file with the node's certificate, followed by any intermediate certificates.
    pub(crate) certificate: PathBuf,
    /// The PEM file with the private key.
    pub(crate) private_key: PathBuf,
}

impl ListenTlsConfig {
    pub(crate) fn files(&self) -> Option<CertificateFiles> {
        let Self { certificate, private_key } = self.clone();
        let named = !certificate.as_os_str().is_empty();
        named.then_some(CertificateFiles { section: "listen.tls", certificate, private_key })
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct StorageConfig {
    /// How long events stay in the log.
    pub(crate) retention: Span,
    /// The partition size at which the oldest events are deleted early.
    pub(crate) retention_bytes: ByteSize,
    /// How long dead letters are kept.
    pub(crate) dead_letter_retention: Span,
    /// The maximum total size of dead letters. Beyond it, failed events stay queued until they expire.
    pub(crate) dead_letter_retention_bytes: ByteSize,
    /// The size of a segment file.
    pub(crate) segment_bytes: ByteSize,
    /// The number of preallocated spare segment files.
    pub(crate) pool_segments_max: usize,
    /// The memory for caching the newest entries of all partitions.
    pub(crate) cache_bytes: ByteSize,
    /// The maximum number of bytes queued for writing to disk.
    pub(crate) queue_bytes_max: ByteSize,
    /// The memory for the secondary indexes of all active segments.
    pub(crate) index_draft_bytes: ByteSize,
    /// The maximum amount of written log data that stays in the operating system's page cache.
    pub(crate) page_cache_bytes: ByteSize,
    /// The memory for caching log data for lagging readers, across all partitions.
    pub(crate) read_cache_bytes: ByteSize,
    /// The interval between checkpoints of a partition's state.
    pub(crate) checkpoint_interval: Span,
}

impl Default for StorageConfig {
    fn default() -> Self {
        Self {
            retention: Span::seconds(4 * 3600),
            retention_bytes: ByteSize(16 << 30),
            dead_letter_retention: Span::seconds(7 * 86_400),
            dead_letter_retention_bytes: ByteSize(4 << 30),
            segment_bytes: ByteSize::mib(64),
            pool_segments_max: 8,
            cache_bytes: ByteSize::mib(96),
            queue_bytes_max: ByteSize::mib(64),
            index_draft_bytes: ByteSize::mib(64),
            page_cache_bytes: ByteSize::mib(256),
            read_cache_bytes: ByteSize::mib(64),
            checkpoint_interval: Span::seconds(5),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct PublishConfig {
    /// The number of event partitions. It can be increased but not decreased.
    pub(crate) partitions: u16,
    /// How long events are deduplicated by source and ID.
    pub(crate) dedup_window: Span,
    /// The memory for deduplication, across all partitions. When it runs out, the window gets shorter.
    pub(crate) dedup_bytes: ByteSize,
    /// The maximum size of a log entry. A single larger event gets an entry of its own.
    pub(crate) entry_bytes_max: ByteSize,
    /// The maximum number of bytes waiting to be appended, divided equally among the partitions.
    pub(crate) queue_bytes_max: ByteSize,
    /// The maximum size of all in-flight published events on the node.
    pub(crate) inflight_bytes_max: ByteSize,
    /// The maximum number of unacknowledged events on a publish stream.
    pub(crate) stream_window_events: u32,
    /// The maximum number of unacknowledged bytes on a publish stream.
    pub(crate) stream_window_bytes: ByteSize,
}

impl Default for PublishConfig {
    fn default() -> Self {
        Self {
            partitions: 12,
            dedup_window: Span::seconds(600),
            dedup_bytes: ByteSize::mib(128),
            entry_bytes_max: ByteSize::mib(1),
            queue_bytes_max: ByteSize::mib(384),
            inflight_bytes_max: ByteSize::mib(96),
            stream_window_events: 4096,
            stream_window_bytes: ByteSize::mib(4),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct DeliveryConfig {
    /// The maximum number of unsettled events per subscription and partition. This also bounds duplicates after a
    /// crash.
    pub(crate) window_events: usize,
    /// The maximum size of the unsettled events per subscription and partition.
    pub(crate) window_bytes: ByteSize,
    /// Progress is replicated after half a window or after this interval, whichever comes first.
    pub(crate) advance_interval: Span,
    /// The maximum number of concurrent requests for sinks that do not set their own.
    pub(crate) sink_concurrency: usize,
    /// The maximum number of failing keys per subscription and partition that are parked, with only their position kept
    /// in memory.
    pub(crate) parked_keys_max: usize,
    /// The delay before the first retry of a failed event.
    pub(crate) retry_initial: Span,
    /// The maximum delay between retries.
    pub(crate) retry_max: Span,
    /// The factor by which the retry delay grows.
    pub(crate) retry_factor: f64,
    /// The number of failed attempts after which an event is dead-lettered, provided that other events succeed. If 0,
    /// there is no limit.
    pub(crate) attempts_max: u32,
    /// The minimum delay between probes of an unavailable sink.
    pub(crate) probe_initial: Span,
    /// The maximum delay between probes.
    pub(crate) probe_max: Span,
    /// How long shutdown waits for in-flight sink requests.
    pub(crate) drain_timeout: Span,
    /// The private networks that sinks may connect to.
    pub(crate) allow_cidrs: Vec<ipnet::IpNet>,
    /// Allows webhooks without TLS.
    pub(crate) allow_http: bool,
}

impl Default for DeliveryConfig {
    fn default() -> Self {
        Self {
            window_events: 1024,
            window_bytes: ByteSize::mib(4),
            advance_interval: Span::millis(50),
            sink_concurrency: 256,
            parked_keys_max: 16_384,
            retry_initial: Span::seconds(1),
            retry_max: Span::seconds(600),
            retry_factor: 2.0,
            attempts_max: 0,
            probe_initial: Span::seconds(1),
            probe_max: Span::seconds(30),
            drain_timeout: Span::seconds(10),
            allow_cidrs: Vec::new(),
            allow_http: false,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct SinksConfig {
    /// The maximum number of open connections across all sinks.
    pub(crate) connections_max: usize,
    /// The maximum number of open sink connections per account.
    pub(crate) account_connections_max: usize,
    /// The memory for in-flight events and their requests, across all sinks.
    pub(crate) memory_bytes: ByteSize,
    /// The part of `memory_bytes` that one account can use.
    pub(crate) account_memory_bytes: ByteSize,
    /// Shows sink owners the error responses of endpoints in private networks.
    pub(crate) show_private_responses: bool,
    pub(crate) proxy: ProxyConfig,
    pub(crate) kinesis: KinesisSinksConfig,
}

impl Default for SinksConfig {
    fn default() -> Self {
        Self {
            connections_max: 2048,
            account_connections_max: 1024,
            memory_bytes: ByteSize::mib(512),
            account_memory_bytes: ByteSize::mib(32),
            show_private_responses: false,
            proxy: ProxyConfig::default(),
            kinesis: KinesisSinksConfig::default(),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct KinesisSinksConfig {
    /// Allows sinks without a role, which use the node's own AWS credentials.
    pub(crate) allow_node_credentials: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct LimitsConfig {
    /// The maximum size of an event.
    pub(crate) event_bytes_max: ByteSize,
    /// The maximum size of a request.
    pub(crate) request_bytes_max: ByteSize,
    /// The maximum size of a JSON Schema document.
    pub(crate) schema_bytes_max: ByteSize,
    pub(crate) changes: ChangesConfig,
    /// The maximum number of open event reads on the node.
    pub(crate) reads_max: usize,
    /// The maximum number of open event reads per account.
    pub(crate) account_reads_max: usize,
    /// The percentage of `storage.retention_bytes` that one family can use when other accounts need the rest.
    pub(crate) retained_percent: u8,
    /// The maximum size of one account's dead letters. It must not exceed `storage.dead_letter_retention_bytes`.
    pub(crate) dead_letter_bytes_max: ByteSize,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            event_bytes_max: ByteSize::kib(512),
            request_bytes_max: ByteSize::mib(4),
            schema_bytes_max: ByteSize::kib(256),
            changes: ChangesConfig::default(),
            reads_max: 64,
            account_reads_max: 16,
            retained_percent: 50,
            dead_letter_bytes_max: ByteSize(1 << 30),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ChangesConfig {
    /// The sustained rate of control changes per account.
    pub(crate) per_second: u32,
    /// The number of control changes that an account can make in a burst.
    pub(crate) burst: u32,
    /// The maximum number of in-progress control changes per account.
    pub(crate) running_max: usize,
}

impl Default for ChangesConfig {
    fn default() -> Self {
        Self { per_second: 50, burst: 500, running_max: 32 }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct TelemetryConfig {
    /// The log filter, such as `info` or `info,fanfare_delivery=debug`.
    pub(crate) log: String,
    /// `text`, `json` or `auto`, which selects text on a terminal and JSON otherwise.
    pub(crate) log_format: LogFormat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    Auto,
    Text,
    Json,
}

impl Default for TelemetryConfig {
    fn default() -> Self {
        Self { log: format!("info,{}", fanfare_raft::LOG_FILTER), log_format: LogFormat::Auto }
    }
}

impl NodeConfig {
    /// Loads the encryption keys from the file or the environment. Fails if they are invalid or both sources are set.
    pub(crate) fn encryption_keys(&self) -> Result<EncryptionKeys, ConfigError> {
        encryption::keys(&self.encryption_keys_file)
    }
}

impl StorageConfig {
    pub(crate) fn store_options(&self) -> StoreOptions {
        StoreOptions {
            segment_bytes: self.segment_bytes.0,
            pool_segments_max: self.pool_segments_max,
            cache_bytes: self.cache_bytes.0,
            queue_bytes_max: self.queue_bytes_max.0,
            index_draft_bytes_max: self.index_draft_bytes.0,
            page_cache_bytes: self.page_cache_bytes.0,
        }
    }
}

impl Config {
    /// Returns the node options. `initial_members` is empty in a single-node deployment.
    ///
    /// # Errors
    /// If the encryption keys cannot be read.
    pub(crate) fn node_options(&self, initial_members: Vec<Member>) -> Result<NodeOptions, ConfigError> {
        Ok(NodeOptions {
            catalog: self.catalog_options(initial_members)?,
            streams: self.streams(),
            budgets: self.budgets(),
            ingest: self.ingest_limits(),
            reads: ReadLimits {
                reads_max: self.limits.reads_max,
                account_reads_max: self.limits.account_reads_max,
            },
            delivery: self.delivery_options(),
            attempt_budget: self.activity.budget(),
            drain_timeout: self.delivery.drain_timeout.0,
        })
    }

    /// Returns the catalog options. Fails if the encryption keys cannot be read.
    pub(crate) fn catalog_options(
        &self,
        initial_members: Vec<Member>,
    ) -> Result<CatalogOptions, ConfigError> {
        Ok(CatalogOptions {
            initial_members,
            schema_bytes_max: self.limits.schema_bytes_max.0,
            partitions: self.publish.partitions,
            snapshot_entries: 5000,
            encryption_keys: self.node.encryption_keys()?,
        })
    }

    pub(crate) fn view_storage(&self) -> ViewStorage {
        ViewStorage::Directory(self.node.data_dir.join("catalog"))
    }

    fn delivery_options(&self) -> DeliveryOptions {
        let delivery = &self.delivery;
        DeliveryOptions {
            window_events: delivery.window_events,
            window_bytes: delivery.window_bytes.as_usize(),
            advance_interval_ms: delivery.advance_interval.as_millis(),
            sink_concurrency: delivery.sink_concurrency,
            retry: RetryPolicy {
                initial_ms: delivery.retry_initial.as_millis(),
                max_ms: delivery.retry_max.as_millis(),
                factor: delivery.retry_factor,
                attempts_max: (delivery.attempts_max > 0).then_some(delivery.attempts_max),
                poison_after_ms: Some(RetryPolicy::POISON_AFTER_MS),
                rejections_min: RetryPolicy::REJECTIONS_MIN,
                rejected_for_min_ms: RetryPolicy::REJECTED_FOR_MIN_MS,
                probe_initial_ms: delivery.probe_initial.as_millis(),
                probe_max_ms: delivery.probe_max.as_millis(),
            },
            parked_keys_max: delivery.parked_keys_max,
            memory_bytes: self.sinks.memory_bytes.as_usize(),
            account_memory_bytes: self.sinks.account_memory_bytes.as_usize(),
            fanout_chunk_bytes: 1 << 20,
            paused: false,
        }
    }

    fn ingest_limits(&self) -> IngestLimits {
        IngestLimits {
            event_bytes_max: self.limits.event_bytes_max.as_usize(),
            request_bytes_max: self.limits.request_bytes_max.as_usize(),
            inflight_bytes_max: self.publish.inflight_bytes_max.as_u32(),
            stream_window_events: self.publish.stream_window_events,
            stream_window_bytes: self.publish.stream_window_bytes.as_u32(),
        }
    }

    pub(crate) fn change_limits(&self) -> ChangeLimits {
        let ChangesConfig { per_second, burst, running_max } = self.limits.changes;
        ChangeLimits { per_second, burst, running_max }
    }

    pub(crate) fn listener_limits(&self) -> ListenerLimits {
        let listen = &self.listen;
        ListenerLimits {
            connections_max: listen.connections_max,
            requests_max: listen.requests_max,
            window_bytes_max: listen.window_bytes_max.as_usize(),
            arriving_bytes_max: listen.arriving_bytes_max.as_usize(),
            idle_timeout: listen.idle_timeout.0,
        }
    }

    pub(crate) fn public_url(&self) -> Option<String> {
        Some(self.listen.public_url.clone()).filter(|url| !url.is_empty())
    }

    pub(crate) fn connection_limits(&self) -> ConnectionLimits {
        ConnectionLimits {
            connections_max: self.sinks.connections_max,
            account_connections_max: self.sinks.account_connections_max,
        }
    }

    /// Returns the egress policy. Fails if the proxy settings are invalid or its credentials cannot be read.
    pub(crate) fn egress_policy(&self) -> Result<EgressPolicy, ConfigError> {
        Ok(EgressPolicy {
            allow_cidrs: self.delivery.allow_cidrs.clone(),
            allow_http: self.delivery.allow_http,
            allow_loopback: false,
            allow_node_credentials: self.sinks.kinesis.allow_node_credentials,
            show_private_responses: self.sinks.show_private_responses,
            proxy: self.sinks.proxy.read()?,
        })
    }
}

#[cfg(test)]
mod tests;
