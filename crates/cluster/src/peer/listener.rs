//! The listener for the peer port.

use std::{sync::Arc, time::Duration};

use tokio::{net::TcpListener, sync::Semaphore, time::sleep};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{TcpTransport, inbound};

/// The limit on concurrent connections. Each peer uses four, plus any abandoned ones that have not timed out yet.
const CONNECTIONS_MAX: usize = 256;
/// The delay after `accept` fails. The usual cause is a lack of file descriptors, which clears as connections close.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

pub(super) async fn run(listener: TcpListener, transport: TcpTransport, stop: CancellationToken) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let tasks = TaskTracker::new();
    stop.run_until_cancelled(async {
        loop {
            let permit = permits.clone().acquire_owned().await.expect("the semaphore is never closed");
            match listener.accept().await {
                Ok((socket, address)) => {
                    let (transport, stop) = (transport.clone(), stop.clone());
                    tasks.spawn(async move {
                        stop.run_until_cancelled(inbound::run(socket, address, &transport)).await;
                        drop(permit);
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
