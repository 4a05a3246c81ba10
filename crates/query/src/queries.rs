//! The query handle, and checks that an account's partitions are readable.

use fanfare_catalog::Catalog;
use fanfare_cluster::{Directory, RouteError};
use fanfare_delivery::Delivery;
use fanfare_model::{AccountId, Stream};
use fanfare_partition::{Partition, ReadError};

/// The entry point for all queries.
#[derive(Clone, Copy)]
pub struct Queries<'a> {
    pub catalog: &'a Catalog,
    pub directory: &'a Directory,
    pub delivery: &'a Delivery,
}

impl Queries<'_> {
    /// Waits until this node has applied every acknowledged write in the partitions that the account's subscriptions
    /// read.
    ///
    /// # Errors
    /// Fails if one of those partitions is not on this node or is still recovering.
    pub async fn ensure_linearizable(&self, account: AccountId) -> Result<(), RouteError> {
        let view = self.catalog.view().account(account).cloned();
        let reads_all =
            view.is_some_and(|view| view.subscriptions.values().any(|one| one.includes_subaccounts));
        let partitions = if reads_all {
            self.directory.partitions_of(Stream::Events)
        } else {
            self.delivery.shard(account)
        };
        for partition in partitions {
            self.directory.recovered(partition).await?;
        }
        Ok(())
    }

    /// Returns the first damage found in this node's replicas of the account's partitions. Events in a damaged range
    /// can be neither delivered nor counted.
    #[must_use]
    pub fn damage(&self, account: AccountId) -> Option<ReadError> {
        self.local_shard(account).find_map(|partition| partition.damage())
    }

    /// Returns this node's replicas of the account's partitions.
    pub(super) fn local_shard(&self, account: AccountId) -> impl Iterator<Item = Partition> {
        self.delivery.shard(account).into_iter().filter_map(|id| self.directory.local(id).ok())
    }
}
