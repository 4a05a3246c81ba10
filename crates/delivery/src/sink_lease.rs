//! Sink leases (Gray and Cheriton, 1989). A lease lets a node send one request within limits that another node
//! enforces.
//!
//! The holder renews the lease while it waits or sends, and releases it afterwards. A lease that is not renewed
//! expires. Leases exist only in the leader's memory, so a new leader does not count requests that are already in
//! flight.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    convert::Infallible,
    pin::pin,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use fanfare_catalog::Catalog;
use fanfare_model::ReplicaId;
use fanfare_partition::{LeaseMethod, LeaseRequest, Partition, SinkLease};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until, timeout},
};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

use crate::sink_pool::{OpenSink, SinkPool};

/// The interval at which a holder renews its lease.
const RENEWAL: Duration = Duration::from_millis(500);
/// How long a lease lasts without renewal.
const TERM: Duration = Duration::from_secs(2);
/// The maximum number of granted and queued leases per partition. Further requests wait at their holders.
const LEASES_MAX: usize = 16_384;

/// Requests leases from other nodes.
pub(crate) struct LeaseHolder {
    /// Starts at a random value, because a leader may still hold leases from before this node restarted.
    next_number: AtomicU64,
    renewals: TaskTracker,
}

/// Released when dropped.
pub(crate) struct HeldLease {
    _release: DropGuard,
}

impl LeaseHolder {
    pub(crate) fn new(seed: u64) -> Self {
        Self { next_number: AtomicU64::new(seed), renewals: TaskTracker::new() }
    }

    /// Waits until `leader` grants a lease. Cancel safe.
    pub(crate) async fn acquire(
        &self,
        partition: &Partition,
        leader: ReplicaId,
        sink: &OpenSink,
    ) -> HeldLease {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let lease = SinkLease { account: sink.account, sink: sink.id, number };
        let (partition, released) = (partition.clone(), CancellationToken::new());
        let held = HeldLease { _release: released.clone().drop_guard() };
        let (granted, is_granted) = oneshot::channel();
        self.renewals.spawn(async move {
            let leases = partition.sink_leases().expect("a replica that follows a leader is open");
            let mut granted = Some(granted);
            let renew = async {
                loop {
                    let next = Instant::now() + RENEWAL;
                    if leases.acquire(leader, lease, RENEWAL).await
                        && let Some(granted) = granted.take()
                    {
                        // If the caller is gone, it has already released the lease.
                        let _is_received = granted.send(());
                    }
                    sleep_until(next).await;
                }
            };
            released.run_until_cancelled(renew).await;
            leases.release(leader, lease, RENEWAL).await;
        });
        if is_granted.await.is_err() {
            // The runtime is shutting down.
            std::future::pending::<()>().await;
        }
        held
    }
}

/// Grants leases to nodes that consider this node the partition leader, until the replica stops.
pub(crate) async fn grant(catalog: &Catalog, sinks: &SinkPool, partition: &Partition) {
    let Some(leases) = partition.sink_leases() else { return };
    let mut renewals = BTreeMap::new();
    let mut running = FuturesUnordered::new();
    loop {
        let request = tokio::select! {
            biased;
            Some(ended) = running.next() => {
                renewals.remove(&ended);
                continue;
            }
            request = leases.next_request() => request,
        };
        let Some(request) = request else { return };
        let (key, has_capacity) = ((request.holder(), request.lease), renewals.len() < LEASES_MAX);
        let renewal = match (request.method, renewals.entry(key)) {
            (LeaseMethod::Acquire, Entry::Occupied(known)) => known.into_mut(),
            (LeaseMethod::Acquire, Entry::Vacant(new)) if has_capacity => {
                // The holder retries until the sink appears in this node's catalog.
                let SinkLease { account, sink, .. } = request.lease;
                let view = catalog.view();
                let Some(sink) = view.account(account).and_then(|view| view.sinks.get(&sink)) else {
                    continue;
                };
                let sink = sinks.get(sink);
                let (renewal, requests) = mpsc::channel(1);
                running.push(async move {
                    keep(&sink, requests).await;
                    key
                });
                new.insert(renewal)
            }
            (LeaseMethod::Release, Entry::Occupied(known)) => {
                known.remove();
                continue;
            }
            (_, Entry::Vacant(_)) => continue,
        };
        // If the channel is full, the holder retries.
        drop(renewal.try_send(request));
    }
}

/// Serves one lease. Waits for capacity, then holds it until `requests` closes or the lease expires.
async fn keep(sink: &OpenSink, mut requests: mpsc::Receiver<LeaseRequest>) -> Option<Infallible> {
    let mut newest = requests.recv().await?;
    let mut turn = pin!(async {
        let permit = sink.limiter.enter().await;
        sink.limiter.wait_for_rate_limit().await;
        permit
    });
    let _permit = loop {
        tokio::select! {
            biased;
            request = timeout(TERM, requests.recv()) => newest = request.ok()??,
            permit = &mut turn => break permit,
        }
    };
    loop {
        newest.grant().await;
        newest = timeout(TERM, requests.recv()).await.ok()??;
    }
}
