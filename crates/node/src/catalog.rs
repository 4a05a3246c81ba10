//! Opens the catalog and validates the configured partition count against it.

use fanfare_catalog::{Catalog, CatalogOptions, ViewStorage};
use fanfare_model::Stream;
use fanfare_raft::Host;

use crate::error::StartError;

/// Opens the catalog without starting the rest of the node.
///
/// # Errors
/// Fails if the catalog cannot be opened, or if it has placed or assigned more partitions than `options` configures.
pub async fn open_catalog(
    host: &Host,
    storage: ViewStorage,
    options: CatalogOptions,
) -> Result<Catalog, StartError> {
    let configured = options.partitions;
    let catalog = Catalog::open(host, storage, options).await?;
    let view = catalog.view();
    let placed = view.cluster.replicas.iter().map(|replica| replica.partition);
    let placed =
        placed.filter(|partition| partition.stream == Stream::Events).map(|partition| partition.index);
    let shards = view.accounts.values().flat_map(|account| account.account.shard.partitions.iter().copied());
    check_partitions(configured, placed.chain(shards).max().map_or(0, |last| last + 1))?;
    Ok(catalog)
}

/// Checks that every existing event partition is configured. Events in any other partition would appear to be lost.
///
/// # Errors
/// Fails if `configured` is less than `existing`.
pub fn check_partitions(configured: u16, existing: u16) -> Result<(), StartError> {
    if configured < existing {
        return Err(StartError::TooFewPartitions { configured, existing });
    }
    Ok(())
}
