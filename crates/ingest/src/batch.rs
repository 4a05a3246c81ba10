//! Groups published events into one record batch per partition and appends the batches concurrently.

use std::{sync::Arc, time::Duration};

use fanfare_catalog::AccountView;
use fanfare_cluster::Directory;
use fanfare_model::PartitionId;
use fanfare_partition::{AppendError, PendingAppend, RecordBatchBuilder};
use tokio::time::{Instant, timeout_at};

use crate::{
    order::StreamOrder,
    outcome::{BatchOutcome, PartitionOutcome, Slot},
    rejection::Rejection,
    validation::Checked,
};

/// The expected size of a batch, used to preallocate memory.
#[derive(Clone, Copy, Debug, Default)]
pub struct BatchSize {
    pub events: usize,
    pub bytes: usize,
}

/// A sequence of events from one account, validated against one catalog view.
pub struct PublishBatch {
    view: Arc<AccountView>,
    expected: BatchSize,
    slots: Vec<Slot>,
    batches: Vec<(u16, RecordBatchBuilder)>,
}

impl PublishBatch {
    /// Creates a batch. Preallocation assumes that `expected` is spread evenly over the account's partitions.
    pub(crate) fn new(view: Arc<AccountView>, expected: BatchSize) -> Self {
        Self { view, expected, slots: Vec::with_capacity(expected.events), batches: Vec::new() }
    }

    pub(crate) fn view(&self) -> &Arc<AccountView> {
        &self.view
    }

    /// Adds an event to the record batch for `partition`, which must be where the account's shard routes its key.
    pub(crate) fn add(&mut self, partition: u16, event: &[u8], checked: &Checked<'_, '_>) {
        let batch = match self.batches.iter().position(|(index, _)| *index == partition) {
            Some(batch) => batch,
            None => self.open_record_batch(partition),
        };
        let builder = &mut self.batches[batch].1;
        let position = u32::try_from(builder.len()).expect("a request has few events");
        builder.push(event, checked.id, checked.key);
        self.slots.push(Slot::Routed { batch, position, size_bytes: event.len() });
    }

    pub(crate) fn reject(&mut self, rejection: Rejection) {
        self.slots.push(Slot::Rejected(Box::new(rejection)));
    }

    /// Queues each record batch on its partition, preserving the producer's order.
    pub(crate) fn append(self, directory: &Directory, order: &mut StreamOrder) -> InflightBatch {
        let mut appends = Vec::with_capacity(self.batches.len());
        for (partition, builder) in self.batches {
            let (events, at) = (builder.len(), Instant::now());
            let pending = match directory.local(PartitionId::events(partition)) {
                Ok(handle) => handle.append_in_order(order.for_partition(partition), builder.finish()),
                Err(not_here) => {
                    // The partition never received this batch, so later events have to be blocked here.
                    order.hold([partition]);
                    Err(not_here.into())
                }
            };
            appends.push(PartitionAppend { partition, events, at, pending });
        }
        InflightBatch { slots: self.slots, appends }
    }

    fn open_record_batch(&mut self, partition: u16) -> usize {
        let shard = &self.view.account.shard;
        let mut builder = RecordBatchBuilder::new(self.view.account.id, shard.epoch);
        let BatchSize { events, bytes } = self.expected;
        let partitions = shard.partitions.len();
        builder.reserve(events.div_ceil(partitions), bytes.div_ceil(partitions));
        self.batches.push((partition, builder));
        self.batches.len() - 1
    }
}

/// A batch that has been queued on its partitions but may not have committed yet.
#[derive(Default)]
pub struct InflightBatch {
    slots: Vec<Slot>,
    appends: Vec<PartitionAppend>,
}

struct PartitionAppend {
    partition: u16,
    events: usize,
    at: Instant,
    pending: Result<PendingAppend, AppendError>,
}

impl InflightBatch {
    /// Waits for the result from every partition. Appends that are still pending after `wait_max` have an unknown
    /// outcome.
    pub(crate) async fn outcome(self, wait_max: Duration) -> BatchOutcome {
        let deadline = Instant::now() + wait_max;
        let mut partitions = Vec::with_capacity(self.appends.len());
        for PartitionAppend { partition, events, at, pending } in self.appends {
            let appended = match pending {
                Ok(pending) => timeout_at(deadline, pending.committed())
                    .await
                    .unwrap_or_else(|_| Err(outcome_unknown(partition))),
                Err(error) => Err(error),
            };
            let waited = at.elapsed();
            partitions.push(PartitionOutcome { partition, events, waited, appended });
        }
        BatchOutcome::new(self.slots, partitions)
    }
}

fn outcome_unknown(partition: u16) -> AppendError {
    AppendError::Unknown { partition: PartitionId::events(partition) }
}
