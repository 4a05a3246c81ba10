//! Routes appends to the local writer if this replica is the leader, and otherwise to the forwarder, which holds them
//! during an election.

use std::sync::Arc;

use fanfare_model::PartitionId;
use fanfare_raft::{Group, Role};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::{
    AppendError, AppendOrder, PendingAppend, RecordBatch,
    append::{
        admission::{Admission, AdmissionPermit},
        order::{AppendPath, OrderToken},
        queued::{Request, WaitingAppend, role_error},
        rate::AppendRateLimiter,
    },
    format::entry::EntryBuilder,
    machine::{Machine, unapplied_offsets},
};

/// Accepts appends from local producers and from other replicas. Cheap to clone.
#[derive(Clone)]
pub(crate) struct AppendQueue {
    pub(crate) id: PartitionId,
    pub(crate) group: Group<Machine>,
    pub(crate) role: watch::Receiver<Role>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) rate: Arc<AppendRateLimiter>,
    pub(crate) writer: mpsc::Sender<Request>,
    pub(crate) forwarder: mpsc::Sender<WaitingAppend>,
    pub(crate) stop: CancellationToken,
}

impl AppendQueue {
    /// Queues the batch on the path that its sequence is using.
    ///
    /// # Errors
    /// Any error means that the batch was not appended.
    ///
    /// # Panics
    /// If the batch is empty.
    pub(crate) fn push(
        &self,
        batch: RecordBatch,
        order: Option<&mut AppendOrder>,
    ) -> Result<PendingAppend, AppendError> {
        let present = self.present_path();
        let (path, token) = match order {
            Some(order) => (order.path(present), Some(order.token())),
            None => (present, None),
        };
        match path {
            AppendPath::Writer => self.push_to_writer(batch, token),
            AppendPath::Forwarder => self.push_to_forwarder(batch, token),
        }
    }

    fn present_path(&self) -> AppendPath {
        match *self.role.borrow() {
            // On a failed or stopped replica, the local path produces the right error.
            Role::Leader { .. } | Role::Failed => AppendPath::Writer,
            _ if self.stop.is_cancelled() => AppendPath::Writer,
            Role::Unknown | Role::Follower { .. } | Role::LeaseExpired { .. } => AppendPath::Forwarder,
        }
    }

    /// Queues the batch for the local writer. Fails like [`Self::push`], and also if this replica is not the leader.
    pub(crate) fn push_to_writer(
        &self,
        batch: RecordBatch,
        order: Option<OrderToken>,
    ) -> Result<PendingAppend, AppendError> {
        let (partition, role) = (self.id, *self.role.borrow());
        if !matches!(role, Role::Leader { .. }) {
            return Err(match unapplied_offsets(&self.group) {
                Some(offsets) => AppendError::Damaged { partition, offsets },
                None => role_error(partition, role),
            });
        }
        self.rate.admit(batch.account, batch.len(), batch.size_bytes()).map_err(|early| {
            let retry_after_ms = u64::try_from(early.as_millis()).unwrap_or(u64::MAX).saturating_add(1);
            AppendError::RateLimited { partition, account: batch.account, retry_after_ms }
        })?;
        let permit = self.admit(&batch)?;
        let (completion, pending) = PendingAppend::new(partition, order);
        let queued = self.writer.try_send(Request { batch, permit, completion });
        queued.map(|()| pending).map_err(|error| self.queue_error(&error))
    }

    fn push_to_forwarder(
        &self,
        batch: RecordBatch,
        order: Option<OrderToken>,
    ) -> Result<PendingAppend, AppendError> {
        let permit = self.admit(&batch)?;
        let (completion, pending) = PendingAppend::new(self.id, order);
        let queued = self.forwarder.try_send(WaitingAppend::new(Request { batch, permit, completion }));
        queued.map(|()| pending).map_err(|error| self.queue_error(&error))
    }

    fn admit(&self, batch: &RecordBatch) -> Result<AdmissionPermit, AppendError> {
        assert!(!batch.is_empty(), "a batch holds at least one event");
        let admitted = self.admission.admit(batch.account, EntryBuilder::cost(batch) as u64);
        admitted.map_err(|error| self.overloaded(error.retry_after_ms))
    }

    fn queue_error<T>(&self, error: &mpsc::error::TrySendError<T>) -> AppendError {
        match error {
            mpsc::error::TrySendError::Full(_) => self.overloaded(self.admission.overloaded().retry_after_ms),
            mpsc::error::TrySendError::Closed(_) => AppendError::Stopped { partition: self.id },
        }
    }

    fn overloaded(&self, retry_after_ms: u64) -> AppendError {
        AppendError::Overloaded { partition: self.id, retry_after_ms }
    }
}
