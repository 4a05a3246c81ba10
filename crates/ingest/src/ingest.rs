//! The protocol-independent publish path, from raw events to per-event outcomes.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use fanfare_catalog::{AccountView, Catalog, Tenant};
use fanfare_cluster::Directory;
use fanfare_environment::Environment;
use fanfare_json_schema::{CompiledSchema, SchemaCache};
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
    validation::{Checked, SchemaRef, Validation},
};

/// How long a publish waits for its commit before the outcome is reported as unknown.
const COMMIT_WAIT_MAX: Duration = Duration::from_secs(30);
/// The number of bytes to validate before yielding to other tasks.
const VALIDATED_BYTES_PER_TURN: usize = 128 << 10;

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
    /// The capacity of the compiled schema cache, measured by the size of the schema documents.
    pub schema_cache_bytes: usize,
}

/// The dependencies of [`Ingest`] and [`EventReader`](crate::EventReader).
#[derive(Clone)]
pub struct IngestParts {
    pub catalog: Catalog,
    pub directory: Directory,
    pub environment: Environment,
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
    schemas: SchemaCache,
    metrics: PublishMetrics,
}

impl Ingest {
    #[must_use]
    pub fn new(parts: IngestParts, limits: IngestLimits) -> Self {
        let admission = Admission::new(limits.inflight_bytes_max);
        let schemas = SchemaCache::new(limits.schema_cache_bytes);
        let metrics = PublishMetrics::default();
        Self { shared: Arc::new(Shared { parts, limits, admission, schemas, metrics }) }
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
        let mut last_schema = None;
        let mut validated_bytes = 0;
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
            if let Some(schema) = checked.schema {
                if let Err(rejection) = self.validate_data(&checked, schema, &mut last_schema).await {
                    order.hold(rejection.is_retryable().then_some(partition));
                    batch.reject(rejection);
                    continue;
                }
                validated_bytes += event.len();
                if validated_bytes > VALIDATED_BYTES_PER_TURN {
                    validated_bytes = 0;
                    tokio::task::yield_now().await;
                }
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

    /// Validates the event's data. `last` caches the previous event's schema, which is usually the same.
    async fn validate_data<'view>(
        &self,
        checked: &Checked<'_, 'view>,
        schema: SchemaRef<'view>,
        last: &mut Option<(&'view Arc<str>, Arc<CompiledSchema>)>,
    ) -> Result<(), Rejection> {
        let document = schema.document();
        let compiled = match last {
            Some((last, compiled)) if Arc::ptr_eq(last, document) => compiled,
            _ => &mut last.insert((document, self.compiled(schema).await?)).1,
        };
        compiled.validate(checked.data).map_err(|problem| Rejection::Data {
            schema_id: schema.schema.id.clone(),
            version: schema.version,
            problem,
        })
    }

    /// Returns a compiled schema from the cache, or compiles it on a blocking thread.
    async fn compiled(&self, schema: SchemaRef<'_>) -> Result<Arc<CompiledSchema>, Rejection> {
        let document = schema.document();
        if let Some(compiled) = self.shared.schemas.cached(document) {
            return Ok(compiled);
        }
        let (shared, document) = (self.shared.clone(), document.clone());
        let compiled =
            self.shared.parts.environment.run_blocking(move || shared.schemas.compiled(&document)).await;
        compiled.map_err(|problem| Rejection::Schema {
            schema_id: schema.schema.id.clone(),
            version: schema.version,
            problem,
        })
    }
}
