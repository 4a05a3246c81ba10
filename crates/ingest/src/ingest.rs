//! The protocol-independent publish path, from raw events to per-event outcomes.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use fanfare_catalog::{AccountView, Catalog, Tenant};
use fanfare_cluster::Directory;
use fanfare_json_schema::SchemaService;
use fanfare_model::PartitionId;
use fanfare_partition::Role;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    admission::{Admission, InflightPermit},
    batch::{BatchSize, InflightBatch, PublishBatch},
    metrics::PublishMetrics,
    order::StreamOrder,
    outcome::{BatchOutcome, PublishOutcome},
    rejection::Rejection,
    validation::Validation,
};

/// How long a publish waits for its commit before the outcome is reported as unknown.
const COMMIT_WAIT_MAX: Duration = Duration::from_secs(30);

/// The per-node limits on publishing.
#[derive(Clone, Copy, Debug)]
pub struct IngestLimits {
    /// The maximum size of one event.
    pub event_bytes_max: usize,
    /// The maximum total size of the events in one request.
    pub request_bytes_max: usize,
    /// The maximum total size of all in-flight requests on the node.
    pub inflight_bytes_max: u32,
    /// The maximum number of unacknowledged events per stream.
    pub stream_window_events: u32,
    /// The maximum number of unacknowledged bytes per stream.
    pub stream_window_bytes: u32,
}

/// The dependencies of [`Ingest`] and [`EventReader`](crate::EventReader).
#[derive(Clone)]
pub struct IngestParts {
    pub catalog: Catalog,
    pub directory: Directory,
    pub schemas: SchemaService,
    /// Tracks the tasks that serve open streams.
    pub tasks: TaskTracker,
    /// Closes open streams when cancelled. Batches that were already appended still get a response.
    pub stop: CancellationToken,
}

/// The publishing service shared by all protocols on this node. Cheap to clone.
#[derive(Clone)]
pub struct Ingest {
    shared: Arc<Shared>,
}

struct Shared {
    parts: IngestParts,
    limits: IngestLimits,
    admission: Admission,
    metrics: PublishMetrics,
}

impl Ingest {
    #[must_use]
    pub fn new(parts: IngestParts, limits: IngestLimits) -> Self {
        let admission = Admission::new(limits.inflight_bytes_max);
        let metrics = PublishMetrics::default();
        Self { shared: Arc::new(Shared { parts, limits, admission, metrics }) }
    }

    /// Publishes `events`, each an encoded `io.cloudevents.v1.CloudEvent`, and waits until all are committed or
    /// rejected. Returns the outcomes in the same order.
    ///
    /// Dropping the future leaves the outcomes unknown. In that case, retry with the same ids.
    pub async fn publish<'event>(
        &self,
        tenant: Tenant,
        events: impl ExactSizeIterator<Item = &'event [u8]> + Clone,
    ) -> Vec<PublishOutcome> {
        let expected = BatchSize { events: events.len(), bytes: events.clone().map(<[u8]>::len).sum() };
        let reject_all = |rejection: &Rejection| {
            self.shared.metrics.reject(rejection, expected.events);
            vec![Err(rejection.clone()); expected.events]
        };
        let _permit = match self.admit(tenant, expected.bytes) {
            Ok(permit) => permit,
            Err(rejection) => return reject_all(&rejection),
        };
        let mut batch = match self.account(tenant) {
            Ok(view) => PublishBatch::new(view, expected),
            Err(rejection) => return reject_all(&rejection),
        };
        let mut order = StreamOrder::default();
        self.add(&mut batch, events, &mut order).await;
        let outcome = self.outcome(batch.append(self.directory(), &mut order)).await;
        assert_eq!(outcome.len(), expected.events, "invariant violation: every event has one outcome");
        (0..outcome.len()).map(|index| outcome.event(index)).collect()
    }

    /// Waits until every event in the batch is committed, is rejected, or times out with an unknown outcome.
    pub async fn outcome(&self, batch: InflightBatch) -> BatchOutcome {
        let outcome = batch.outcome(COMMIT_WAIT_MAX).await;
        self.shared.metrics.record(&outcome);
        outcome
    }

    /// Returns whether this node leads the tenant's first event partition, or `None` if the leader is unknown.
    #[must_use]
    pub fn leads(&self, tenant: Tenant) -> Option<bool> {
        let index = *self.account(tenant).ok()?.account.shard.partitions.first()?;
        match *self.directory().local(PartitionId::events(index)).ok()?.role().borrow() {
            Role::Leader { .. } => Some(true),
            Role::Follower { .. } => Some(false),
            Role::Unknown | Role::LeaseExpired { .. } | Role::Failed => None,
        }
    }

    #[must_use]
    pub fn metrics(&self) -> &PublishMetrics {
        &self.shared.metrics
    }

    /// Reserves memory for `size_bytes` of in-flight events until the permit is dropped.
    ///
    /// # Errors
    /// Returns [`Rejection::Overloaded`] if the account has used its share of the node's in-flight limit.
    pub fn admit(&self, tenant: Tenant, size_bytes: usize) -> Result<InflightPermit, Rejection> {
        self.shared.admission.admit(tenant.account(), size_bytes)
    }

    #[must_use]
    pub fn limits(&self) -> &IngestLimits {
        &self.shared.limits
    }

    /// Returns the tracker for the tasks that serve open streams.
    #[must_use]
    pub fn tasks(&self) -> &TaskTracker {
        &self.shared.parts.tasks
    }

    /// Returns the token that closes open streams when cancelled.
    #[must_use]
    pub fn stop(&self) -> &CancellationToken {
        &self.shared.parts.stop
    }

    /// Validates each event and adds it to the batch as either routed or rejected. Events for a partition that `order`
    /// has blocked are rejected with [`Rejection::Behind`].
    pub(crate) async fn add<'event>(
        &self,
        batch: &mut PublishBatch,
        events: impl Iterator<Item = &'event [u8]>,
        order: &mut StreamOrder,
    ) {
        let (view, newer) = (batch.view().clone(), OnceLock::new());
        let mut validation = Validation::new(&view, self.limits().event_bytes_max);
        let mut checked_events = Vec::with_capacity(events.size_hint().0);
        let mut with_schema = Vec::new();
        for event in events {
            let mut checked = validation.check(event);
            if checked.as_ref().is_err_and(Rejection::depends_on_catalog) && newer.get().is_none() {
                match self.newer(&view).await {
                    Ok(found) => {
                        validation =
                            Validation::new(newer.get_or_init(|| found), self.limits().event_bytes_max);
                        checked = validation.check(event);
                    }
                    Err(rejection) => checked = Err(rejection),
                }
            }
            if let Ok(checked) = &checked
                && let Some(schema) = checked.schema
            {
                with_schema.push((schema.document(), checked.data));
            }
            checked_events.push((event, checked));
        }
        let mut data_results =
            self.shared.parts.schemas.validate(view.account.id, &with_schema).await.into_iter();
        for (event, checked) in checked_events {
            let checked = match checked {
                Ok(checked) => checked,
                Err(rejection) => {
                    if rejection.is_retryable() {
                        // The event has no valid key yet, so it could belong to any of the account's partitions.
                        order.hold(view.account.shard.partitions.iter().copied());
                    }
                    batch.reject(rejection);
                    continue;
                }
            };
            let partition = view.account.shard.route(checked.key);
            if let Some(schema) = checked.schema
                && let Err(error) = data_results.next().expect("every event with a schema has a result")
            {
                let rejection = Rejection::of_validation(&schema.schema.id, schema.version, error);
                order.hold(rejection.is_retryable().then_some(partition));
                batch.reject(rejection);
                continue;
            }
            match order.is_held(partition) {
                true => batch.reject(Rejection::Behind),
                false => batch.add(partition, event, &checked),
            }
        }
    }

    /// Returns a view of the account that includes every acknowledged change. The local view can lag behind a change
    /// made through another node.
    async fn newer(&self, known: &Arc<AccountView>) -> Result<Arc<AccountView>, Rejection> {
        let catalog = &self.shared.parts.catalog;
        catalog.ensure_linearizable().await.map_err(|_| Rejection::CatalogBehind)?;
        Ok(catalog.view().account(known.account.id).unwrap_or(known).clone())
    }

    /// Returns the tenant's account from the latest local catalog view.
    pub(crate) fn account(&self, tenant: Tenant) -> Result<Arc<AccountView>, Rejection> {
        self.shared.parts.catalog.view().account(tenant.account()).cloned().ok_or(Rejection::Draining)
    }

    pub(crate) fn directory(&self) -> &Directory {
        &self.shared.parts.directory
    }
}
