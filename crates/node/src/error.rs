//! Startup errors.

use std::io;

/// The reason why a node failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Catalog(#[from] fanfare_catalog::OpenError),
    #[error(transparent)]
    Replicas(#[from] fanfare_cluster::OpenError),
    #[error(
        "publish.partitions is {configured}, but the node has {existing} partitions and they cannot be removed. Set \
         publish.partitions = {existing}, or pass the node's configuration file with --config"
    )]
    TooFewPartitions { configured: u16, existing: u16 },
    #[error("failed to start the thread that preallocates segments")]
    SegmentPool(#[source] io::Error),
}
