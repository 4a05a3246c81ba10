//! The metrics of a node, read from its components on each scrape. All names and labels are documented in
//! `docs/reference/metrics.md`.

use std::{collections::BTreeMap, sync::Arc};

use fanfare_catalog::Catalog;
use fanfare_cluster::{Directory, TcpTransport};
use fanfare_delivery::{Delivery, DeliveryMetrics, SubscriptionBacklog};
use fanfare_ingest::Ingest;
use fanfare_log::Store;
use fanfare_model::Stream;
use fanfare_partition::Role;
use fanfare_raft::Host;
use fanfare_tls::NodeCertificate;

use super::exposition::Exposition;
use crate::process::{stderr, version};

/// The number of subscriptions, in ID order, that get their own series. The rest share one series.
const SUBSCRIPTIONS_MAX: usize = 500;
const OTHERS: &str = "other";

/// The components that metrics are collected from.
#[derive(Clone)]
pub(crate) struct MetricSources {
    pub(crate) store: Store,
    pub(crate) host: Host,
    pub(crate) catalog: Catalog,
    pub(crate) directory: Directory,
    pub(crate) ingest: Ingest,
    pub(crate) delivery: Delivery,
    /// The peer transport, or `None` in a single-node deployment.
    pub(crate) peers: Option<TcpTransport>,
    /// The certificate of the public port.
    pub(crate) certificate: Option<Arc<NodeCertificate>>,
    /// The certificate of the peer port.
    pub(crate) peer_certificate: Option<Arc<NodeCertificate>>,
}

/// Returns the metrics as text. Until the node has started, only the build information is reported.
pub(super) fn scrape(node: Option<&MetricSources>) -> String {
    let mut to = Exposition::default();
    to.gauge("fanfare_build_info", "The version of the binary, as a label. The value is always 1.")
        .sample(&[("version", version())], 1);
    if let Some(node) = node {
        node.publishing(&mut to);
        node.storage(&mut to);
        node.replication(&mut to);
        node.certificates(&mut to);
        to.counter(
            "fanfare_dropped_log_lines_total",
            "Log lines dropped because standard error was not read fast enough.",
        )
        .sample(&[], stderr::dropped_lines());
        let DeliveryMetrics { attempts, subscriptions } = node.delivery.metrics();
        deliveries(&mut to, &attempts);
        backlogs(&mut to, &merge_excess(subscriptions));
    }
    to.into_text()
}

impl MetricSources {
    fn publishing(&self, to: &mut Exposition) {
        let metrics = self.ingest.metrics();
        let by_reason = metrics.rejected();
        to.counter("fanfare_publish_events_total", "Published events, by result.")
            .sample(&[("result", "committed")], metrics.committed())
            .sample(&[("result", "duplicate")], metrics.duplicates())
            .sample(&[("result", "rejected")], by_reason.values().sum::<u64>());
        let mut rejected = to.counter("fanfare_publish_rejected_total", "Rejected events, by reason.");
        for (reason, count) in by_reason {
            rejected.sample(&[("reason", reason)], count);
        }
        to.counter("fanfare_publish_bytes_total", "Bytes of published events, excluding rejected events.")
            .sample(&[], metrics.accepted_bytes());
        to.histogram("fanfare_publish_duration_seconds", "Time from appending events to committing them.")
            .distribution(&[], &metrics.commits.distribution());
    }

    fn storage(&self, to: &mut Exposition) {
        let mut sizes = Stream::ALL.map(|stream| (stream, 0));
        for (id, location) in self.directory.watch().borrow().iter() {
            let bytes = location.local().map_or(0, fanfare_partition::Partition::log_size_bytes);
            sizes.iter_mut().filter(|(stream, _)| *stream == id.stream).for_each(|(_, sum)| *sum += bytes);
        }
        let mut size = to.gauge("fanfare_log_size_bytes", "Size of the logs on this node, by stream.");
        for (stream, bytes) in sizes {
            size.sample(&[("stream", stream.name())], bytes);
        }
        to.histogram(
            "fanfare_log_fsync_duration_seconds",
            "Duration of the fsync calls that appends wait for.",
        )
        .distribution(&[], &self.store.syncs());
        to.gauge("fanfare_disk_free_bytes", "Free space on the file system that holds the data directory.")
            .sample(&[], self.store.free_bytes());
        let mut total =
            to.gauge("fanfare_disk_total_bytes", "Size of the file system that holds the data directory.");
        // Omit the sample if the call fails. The free space metric already reflects that failure.
        if let Ok(system) = rustix::fs::statvfs(self.store.dir()) {
            total.sample(&[], system.f_blocks.saturating_mul(system.f_frsize));
        }
    }

    fn replication(&self, to: &mut Exposition) {
        let partitions = self.directory.all_local();
        let mut roles: Vec<Role> = partitions.iter().map(|partition| *partition.role().borrow()).collect();
        roles.push(*self.catalog.role().borrow());
        let count = |is_counted: fn(&Role) -> bool| roles.iter().filter(|role| is_counted(role)).count();
        to.gauge("fanfare_raft_groups", "Raft groups with a replica on this node.").sample(&[], roles.len());
        to.gauge("fanfare_raft_leaders", "Raft groups that this node leads.")
            .sample(&[], count(|role| matches!(role, Role::Leader { .. })));
        to.gauge("fanfare_raft_groups_without_leader", "Raft groups on this node that have no known leader.")
            .sample(&[], count(|role| !matches!(role, Role::Leader { .. } | Role::Follower { .. })));
        to.counter("fanfare_raft_leader_changes_total", "Leader changes observed by this node.")
            .sample(&[], self.host.leader_changes());
        let mut peer_up = to.gauge("fanfare_raft_peer_up", "Whether the peer is reachable (1) or not (0).");
        for (peer, is_up) in self.peers.as_ref().map(TcpTransport::peers).unwrap_or_default() {
            peer_up.sample(&[("peer", &peer.to_string())], u8::from(is_up));
        }
    }

    fn certificates(&self, to: &mut Exposition) {
        let mut not_after = to.gauge(
            "fanfare_tls_certificate_not_after_timestamp_seconds",
            "Expiry time of each listener's TLS certificate.",
        );
        for (listener, certificate) in [("grpc", &self.certificate), ("peers", &self.peer_certificate)] {
            if let Some(certificate) = certificate {
                not_after.sample(&[("listener", listener)], certificate.expires().as_second());
            }
        }
    }
}

fn deliveries(to: &mut Exposition, kinds: &BTreeMap<String, Arc<fanfare_delivery::AttemptMetrics>>) {
    let mut attempts =
        to.counter("fanfare_delivery_attempts_total", "Delivery attempts, by sink kind and outcome.");
    for (kind, metrics) in kinds {
        for (outcome, count) in metrics.outcomes() {
            attempts.sample(&[("sink_kind", kind), ("outcome", outcome)], count);
        }
    }
    let mut requests =
        to.histogram("fanfare_delivery_attempt_duration_seconds", "Duration of requests to sinks.");
    for (kind, metrics) in kinds {
        requests.distribution(&[("sink_kind", kind)], &metrics.requests.distribution());
    }
    let mut latency =
        to.histogram("fanfare_delivery_latency_seconds", "Time from appending an event to delivering it.");
    for (kind, metrics) in kinds {
        latency.distribution(&[("sink_kind", kind)], &metrics.latencies.distribution());
    }
}

/// Labels the first [`SUBSCRIPTIONS_MAX`] subscriptions with their IDs and merges the rest into one entry.
fn merge_excess<Id: Ord + ToString>(
    subscriptions: BTreeMap<Id, SubscriptionBacklog>,
) -> Vec<(String, SubscriptionBacklog)> {
    let mut named: Vec<_> = subscriptions.into_iter().map(|(id, each)| (id.to_string(), each)).collect();
    if named.len() > SUBSCRIPTIONS_MAX {
        let others = named.drain(SUBSCRIPTIONS_MAX..).map(|(_, each)| each);
        let others = others.fold(SubscriptionBacklog::default(), SubscriptionBacklog::and);
        named.push((OTHERS.to_owned(), others));
    }
    named
}

fn backlogs(to: &mut Exposition, subscriptions: &[(String, SubscriptionBacklog)]) {
    let mut write = |name, help, value: fn(&SubscriptionBacklog) -> String| {
        let mut metric = to.gauge(name, help);
        for (subscription, each) in subscriptions {
            metric.sample(&[("subscription", subscription)], value(each));
        }
    };
    write("fanfare_subscription_backlog_events", "Events awaiting delivery.", |each| {
        each.pending.to_string()
    });
    write(
        "fanfare_subscription_oldest_pending_age_seconds",
        "Age of the oldest event awaiting delivery.",
        |each| each.oldest_age.as_secs_f64().to_string(),
    );
    write("fanfare_subscription_dead_letters", "Events moved to the dead-letter queue.", |each| {
        each.dead_lettered.to_string()
    });
    write(
        "fanfare_subscription_accounting_gap",
        "Matched events that are unaccounted for. Must be 0.",
        |each| each.unaccounted.to_string(),
    );
}
