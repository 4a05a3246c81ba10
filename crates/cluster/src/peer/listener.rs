//! The listener for the peer port.

use std::time::Duration;

use fanfare_fairness::ConnectionSlots;
use tokio::{net::TcpListener, time::sleep};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{TcpTransport, inbound};

/// The limit on concurrent connections. Each peer uses four, plus any abandoned ones that have not timed out yet. At
/// the limit, a new connection evicts the oldest one that has not completed its handshake.
pub(super) const CONNECTIONS_MAX: usize = 256;
/// The delay after `accept` fails. The usual cause is a lack of file descriptors, which clears as connections close.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

pub(super) async fn run(listener: TcpListener, transport: TcpTransport, stop: CancellationToken) {
    let slots = ConnectionSlots::new(CONNECTIONS_MAX);
    let tasks = TaskTracker::new();
    stop.run_until_cancelled(async {
        loop {
            match listener.accept().await {
                Ok((socket, address)) => {
                    let Some(slot) = slots.acquire().await else {
                        tracing::warn!(%address, "rejected a peer connection because {CONNECTIONS_MAX} are open");
                        continue;
                    };
                    let (transport, stop) = (transport.clone(), stop.clone());
                    tasks.spawn(async move {
                        tokio::select! {
                            () = inbound::run(socket, address, &transport, &slot) => {}
                            () = slot.evicted() => {}
                            () = stop.cancelled() => {}
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a peer connection, retrying");
                    sleep(ACCEPT_RETRY).await;
                }
            }
        }
    })
    .await;
    tasks.close();
    tasks.wait().await;
}
