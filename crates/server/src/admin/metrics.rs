//! The metrics of a node, read from its parts when a scrape asks. Every name, with its labels and meaning, stands in
//! `docs/metrics.md`.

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
use crate::process::version;

/// Subscriptions with series of their own, the first by their ids; the others share one.
const SUBSCRIPTIONS_MAX: usize = 500;
const OTHERS: &str = "other";

/// The parts of a started node that its metrics are read from.
#[derive(Clone)]
pub(crate) struct MetricSources {
    pub(crate) store: Store,
    pub(crate) host: Host,
    pub(crate) catalog: Catalog,
    pub(crate) directory: Directory,
    pub(crate) ingest: Ingest,
    pub(crate) delivery: Delivery,
    /// The connections to other nodes; none of a node alone.
    pub(crate) peers: Option<TcpTransport>,
    /// The certificate of the port for clients.
    pub(crate) certificate: Option<Arc<NodeCertificate>>,
    /// The certificate of the port for other nodes.
    pub(crate) peer_certificate: Option<Arc<NodeCertificate>>,
}

/// The answer to a scrape. A node that has not started has a version, and nothing else to tell.
pub(super) fn scrape(node: Option<&MetricSources>) -> String {
    let mut to = Exposition::default();
    to.gauge("fanfare_build_info", "Version of the program; always 1.").sample(&[("version", version())], 1);
    if let Some(node) = node {
        node.publishing(&mut to);
        node.storage(&mut to);
        node.replication(&mut to);
        node.certificates(&mut to);
        let DeliveryMetrics { attempts, subscriptions } = node.delivery.metrics();
        deliveries(&mut to, &attempts);
        backlogs(&mut to, &folded(subscriptions));
    }
    to.into_text()
}

impl MetricSources {
    fn publishing(&self, to: &mut Exposition) {
        let metrics = self.ingest.metrics();
        let refused = metrics.refused();
        to.counter("fanfare_publish_events_total", "Published events by their result.")
            .sample(&[("result", "committed")], metrics.committed())
            .sample(&[("result", "duplicate")], metrics.duplicates())
            .sample(&[("result", "rejected")], refused.values().sum::<u64>());
        let mut rejected = to.counter("fanfare_publish_rejected_total", "Refused events by the reason.");
        for (reason, count) in refused {
            rejected.sample(&[("reason", reason)], count);
        }
        to.counter("fanfare_publish_bytes_total", "Bytes of published events, without the rejected ones.")
            .sample(&[], metrics.taken_bytes());
        to.histogram("fanfare_publish_duration_seconds", "Time from the append of events to their commit.")
            .distribution(&[], &metrics.commits.distribution());
    }

    fn storage(&self, to: &mut Exposition) {
        let mut sizes = Stream::ALL.map(|stream| (stream, 0));
        for (id, location) in self.directory.watch().borrow().iter() {
            let bytes = location.local().map_or(0, fanfare_partition::Partition::log_size_bytes);
            sizes.iter_mut().filter(|(stream, _)| *stream == id.stream).for_each(|(_, sum)| *sum += bytes);
        }
        let mut size = to.gauge("fanfare_log_size_bytes", "Size of this node's logs.");
        for (stream, bytes) in sizes {
            size.sample(&[("stream", stream.name())], bytes);
        }
        to.histogram("fanfare_log_fsync_duration_seconds", "Time of the syncs that appends wait for.")
            .distribution(&[], &self.store.syncs());
        to.gauge("fanfare_disk_free_bytes", "Free space of the data directory's file system.")
            .sample(&[], self.store.free_bytes());
        let mut total = to.gauge("fanfare_disk_total_bytes", "Size of the data directory's file system.");
        // The free space has told already if the file system does not answer.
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
        to.gauge("fanfare_raft_groups_without_leader", "Raft groups for which this node knows no leader.")
            .sample(&[], count(|role| !matches!(role, Role::Leader { .. } | Role::Follower { .. })));
        to.counter("fanfare_raft_leader_changes_total", "Elections of a leader, as this node has seen them.")
            .sample(&[], self.host.leader_changes());
        let mut peer_up = to.gauge("fanfare_raft_peer_up", "1 for another node that can be reached, else 0.");
        for (peer, is_up) in self.peers.as_ref().map(TcpTransport::peers).unwrap_or_default() {
            peer_up.sample(&[("peer", &peer.to_string())], u8::from(is_up));
        }
    }

    fn certificates(&self, to: &mut Exposition) {
        let mut not_after = to.gauge(
            "fanfare_tls_certificate_not_after_timestamp_seconds",
            "End of the certificate of each port that has one.",
        );
        for (listener, certificate) in [("grpc", &self.certificate), ("peers", &self.peer_certificate)] {
            if let Some(certificate) = certificate {
                not_after.sample(&[("listener", listener)], certificate.expires().as_second());
            }
        }
    }
}

fn deliveries(to: &mut Exposition, kinds: &BTreeMap<String, Arc<fanfare_delivery::AttemptMetrics>>) {
    let mut attempts = to.counter("fanfare_delivery_attempts_total", "Attempts to deliver an event.");
    for (kind, metrics) in kinds {
        for (outcome, count) in metrics.outcomes() {
            attempts.sample(&[("sink_kind", kind), ("outcome", outcome)], count);
        }
    }
    let mut requests =
        to.histogram("fanfare_delivery_attempt_duration_seconds", "Time of requests to sinks.");
    for (kind, metrics) in kinds {
        requests.distribution(&[("sink_kind", kind)], &metrics.requests.distribution());
    }
    let mut latency =
        to.histogram("fanfare_delivery_latency_seconds", "Time from the append of an event to its delivery.");
    for (kind, metrics) in kinds {
        latency.distribution(&[("sink_kind", kind)], &metrics.latencies.distribution());
    }
}

/// At most [`SUBSCRIPTIONS_MAX`] by their own names.
fn folded<Id: Ord + ToString>(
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
    write("fanfare_subscription_backlog_events", "Events that wait for their delivery.", |each| {
        each.pending.to_string()
    });
    write("fanfare_subscription_oldest_pending_age_seconds", "Age of the oldest of these events.", |each| {
        each.oldest_age.as_secs_f64().to_string()
    });
    write("fanfare_subscription_dead_letters", "Events that have become dead letters.", |each| {
        each.dead_lettered.to_string()
    });
    write(
        "fanfare_subscription_accounting_gap",
        "Events that were matched and are forgotten; must be 0.",
        |each| each.unaccounted.to_string(),
    );
}
