//! The search for damage in the logs of this node, in the background.

use std::time::Duration;

use tokio::time::sleep;

use crate::Directory;

/// Pause before each pass over all partitions.
const INTERVAL: Duration = Duration::from_secs(3_600);
/// Little beside what a disk can do, and 29 GB an hour.
const BYTES_PER_SECOND: u32 = 8 << 20;

/// Reads all partitions of this node, one after another, again and again.
pub(crate) async fn run(directory: Directory) {
    loop {
        sleep(INTERVAL).await;
        for partition in directory.all_local() {
            partition.scrub(BYTES_PER_SECOND).await;
        }
    }
}
