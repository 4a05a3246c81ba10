//! The interface for appending to partitions on other nodes.

use fanfare_model::{BrokerId, PartitionId};
use fanfare_partition::{AppendError, Appended, RecordBatch};
use futures_util::future::BoxFuture;

/// An append to a partition that has no replica on this node.
#[derive(Clone, Debug)]
pub struct RemoteAppend {
    pub partition: PartitionId,
    pub leader: BrokerId,
    /// The leader's peer address.
    pub address: String,
    pub batch: RecordBatch,
}

/// A client that forwards appends to other nodes.
pub trait AppendForwarder: Send + Sync + 'static {
    /// Resolves when the leader has committed or rejected the batch. [`AppendError::NotLeader`] means that nothing
    /// was appended, including when the leader is unreachable. A lost response yields [`AppendError::Unknown`].
    fn append(&self, append: RemoteAppend) -> BoxFuture<'static, Result<Appended, AppendError>>;
}

/// The forwarder for a node that hosts every partition. It rejects all appends, and a retry may find the partition
/// locally.
pub struct NoForwarder;

impl AppendForwarder for NoForwarder {
    fn append(&self, append: RemoteAppend) -> BoxFuture<'static, Result<Appended, AppendError>> {
        let partition = append.partition;
        Box::pin(async move { Err(AppendError::NotLeader { partition, leader: None }) })
    }
}
