//! Background scrubbing, which checks this node's logs for corruption.

use std::time::Duration;

use tokio::time::sleep;

use crate::Directory;

/// The delay before each pass over all partitions.
const INTERVAL: Duration = Duration::from_secs(3_600);
/// About 28 GiB per hour, a small fraction of typical disk throughput.
const BYTES_PER_SECOND: u32 = 8 << 20;

/// Scrubs all local partitions sequentially, in an endless loop.
pub(crate) async fn run(directory: Directory) {
    loop {
        sleep(INTERVAL).await;
        for partition in directory.all_local() {
            partition.scrub(BYTES_PER_SECOND).await;
        }
    }
}
