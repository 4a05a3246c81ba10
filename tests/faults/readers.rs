//! Reads the newest acknowledged event from every node during faults. A node must either return the event or be
//! unavailable.

use std::time::Duration;

use anyhow::{bail, ensure};
use fanfare_tests::{acknowledged::Newest, client::Client};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{MissedTickBehavior, interval, timeout},
};
use tonic::Code;

const INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for each read.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// One reader per node. The readers stop when the producers finish.
pub(crate) struct Readers(JoinSet<anyhow::Result<usize>>);

impl Readers {
    pub(crate) fn start(clients: &[Client], newest: &watch::Receiver<Newest>) -> Self {
        Self(clients.iter().map(|client| follow(client.clone(), newest.clone())).collect())
    }

    /// Returns the number of successful reads. Fails if a read missed its event or a node never responded.
    pub(crate) async fn finish(self) -> anyhow::Result<usize> {
        self.0.join_all().await.into_iter().sum()
    }
}

async fn follow(client: Client, mut newest: watch::Receiver<Newest>) -> anyhow::Result<usize> {
    let (mut found, mut ticker) = (0, interval(INTERVAL));
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while newest.changed().await.is_ok() {
        let Some((id, position)) = newest.borrow_and_update().clone() else { continue };
        match timeout(READ_TIMEOUT, client.read_at(position)).await {
            Ok(Ok(stored)) => {
                let is_there = stored.as_ref().is_some_and(|stored| {
                    stored.position == Some(position)
                        && stored.event.as_ref().is_some_and(|event| event.id == id)
                });
                ensure!(is_there, "{id} was acknowledged at {position:?}, but a node returned {stored:?}");
                found += 1;
            }
            Ok(Err(status)) if status.code() == Code::OutOfRange => {
                bail!("{id} was acknowledged at {position:?}, but a node does not have it: {status}")
            }
            Ok(Err(_)) | Err(_) => {}
        }
        ticker.tick().await;
    }
    ensure!(found > 0, "a node did not respond to any read");
    Ok(found)
}
