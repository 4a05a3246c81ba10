//! The protocol-independent state of one producer's publish stream.

use fanfare_catalog::Tenant;

use crate::{
    batch::{BatchSize, InflightBatch, PublishBatch},
    ingest::Ingest,
    order::StreamOrder,
    rejection::Rejection,
};

/// A session that publishes a sequence of batches and preserves the event order within each partition.
///
/// After a [retryable](Rejection::is_retryable) rejection, all later events for the same partition are rejected with
/// [`Rejection::Behind`], in this batch and in later ones, until [`Self::resume`] is called.
pub struct PublishSession {
    ingest: Ingest,
    tenant: Tenant,
    order: StreamOrder,
}

impl PublishSession {
    #[must_use]
    pub fn new(ingest: Ingest, tenant: Tenant) -> Self {
        Self { ingest, tenant, order: StreamOrder::default() }
    }

    #[must_use]
    pub fn tenant(&self) -> Tenant {
        self.tenant
    }

    /// Unblocks all partitions. The producer must resend starting from its first rejected event.
    pub fn resume(&mut self) {
        self.order.resume();
    }

    /// Creates an empty batch.
    ///
    /// # Errors
    /// Returns [`Rejection::Draining`] if the account no longer exists.
    pub fn start_batch(&self, expected: BatchSize) -> Result<PublishBatch, Rejection> {
        Ok(PublishBatch::new(self.ingest.account(self.tenant)?, expected))
    }

    /// Validates and adds `events`, each an encoded `io.cloudevents.v1.CloudEvent`. The caller must reserve their
    /// memory with [`Ingest::admit`].
    pub async fn add<'event>(
        &mut self,
        batch: &mut PublishBatch,
        events: impl Iterator<Item = &'event [u8]>,
    ) {
        self.ingest.add(batch, events, &mut self.order).await;
    }

    /// Rejects `count` events without parsing them. The first gets `rejection`, which must be retryable, and the rest
    /// get [`Rejection::Behind`]. Blocks all of the account's partitions, because the events' partitions are unknown.
    pub fn reject(&mut self, batch: &mut PublishBatch, count: usize, rejection: Rejection) {
        debug_assert!(rejection.is_retryable(), "only retryable errors may block partitions");
        self.order.hold(batch.view().account.shard.partitions.iter().copied());
        let behind = (1..count).map(|_| Rejection::Behind);
        let rejections = (count > 0).then_some(rejection).into_iter().chain(behind);
        rejections.for_each(|rejection| batch.reject(rejection));
    }

    /// Queues the batch after the session's earlier batches. Use [`Ingest::outcome`] to wait for the commit.
    pub fn append(&mut self, batch: PublishBatch) -> InflightBatch {
        batch.append(self.ingest.directory(), &mut self.order)
    }
}
