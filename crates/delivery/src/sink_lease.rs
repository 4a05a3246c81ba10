//! Leases: a place within a sink's limits, which one node holds at another for one request (Gray and Cheriton, 1989).
//!
//! The holder repeats its request for as long as it waits or sends, and releases the lease afterwards. A lease whose holder is
//! silent expires. Leases are in the leader's memory alone: a new leader does not count the requests that are under way.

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

/// Time between two requests of a holder.
const RENEWAL: Duration = Duration::from_millis(500);
/// Time without a request after which a lease expires.
const TERM: Duration = Duration::from_secs(2);
/// Leases of one partition that are granted or wait. A further one waits at its holder.
const LEASES_MAX: usize = 16_384;

/// The leases that this node asks others for.
pub(crate) struct LeaseHolder {
    /// Begins at a random number: a leader may still know leases from before a restart.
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
                        // A caller that has gone has released the lease.
                        let _is_heard = granted.send(());
                    }
                    sleep_until(next).await;
                }
            };
            released.run_until_cancelled(renew).await;
            leases.release(leader, lease, RENEWAL).await;
        });
        if is_granted.await.is_err() {
            // The runtime stops.
            std::future::pending::<()>().await;
        }
        held
    }
}

/// Grants leases to the nodes that take this one for the partition's leader, until the replica stops.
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
        let (key, has_room) = ((request.holder(), request.lease), renewals.len() < LEASES_MAX);
        let renewal = match (request.method, renewals.entry(key)) {
            (LeaseMethod::Acquire, Entry::Occupied(known)) => known.into_mut(),
            (LeaseMethod::Acquire, Entry::Vacant(new)) if has_room => {
                // The holder repeats its request until this node knows the sink.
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
        // A request that finds no room is repeated.
        drop(renewal.try_send(request));
    }
}

/// One lease: waits for its turn, and keeps its place until `requests` end or pause for a term.
async fn keep(sink: &OpenSink, mut requests: mpsc::Receiver<LeaseRequest>) -> Option<Infallible> {
    let mut newest = requests.recv().await?;
    let mut turn = pin!(async {
        let place = sink.limiter.enter().await;
        sink.limiter.pace().await;
        place
    });
    let _place = loop {
        tokio::select! {
            biased;
            request = timeout(TERM, requests.recv()) => newest = request.ok()??,
            place = &mut turn => break place,
        }
    };
    loop {
        newest.grant().await;
        newest = timeout(TERM, requests.recv()).await.ok()??;
    }
}
