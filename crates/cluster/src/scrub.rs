//! Background scrubbing, which checks this node's journal and logs for corruption.

use std::time::Duration;

use fanfare_catalog::Catalog;
use fanfare_raft::Host;
use tokio::time::sleep;

use crate::Directory;

/// The delay before the first pass, which lets the node catch up first.
const STARTUP_DELAY: Duration = Duration::from_secs(300);
/// The delay between passes.
const INTERVAL: Duration = Duration::from_secs(3_600);
/// About 28 GiB per hour, a small fraction of typical disk throughput.
const BYTES_PER_SECOND: u32 = 8 << 20;

/// Scrubs the journal, the catalog and all local partitions sequentially, until the store fails.
pub(crate) async fn run(host: Host, catalog: Catalog, directory: Directory) {
    sleep(STARTUP_DELAY).await;
    loop {
        let store = host.store().clone();
        if host.environment().run_blocking(move || store.scrub_journal()).await.is_err() {
            return;
        }
        catalog.scrub(BYTES_PER_SECOND).await;
        for partition in directory.all_local() {
            partition.scrub(BYTES_PER_SECOND).await;
        }
        sleep(INTERVAL).await;
    }
}
