//! The webhook receiver for `fanfare dev`, which can be made to fail, hang and recover at run time.
//!
//! `POST /webhook` accepts a CloudEvents JSON object or array and responds according to the current mode. `POST
//! /control/ok`, `/control/hang` and `/control/fail?status=503` set the mode, and `GET /control` returns it. Events are
//! reported through a bounded channel, so a slow observer misses events but never delays a response.

mod recent_ids;
mod routes;
mod state;

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::{
    net::TcpListener,
    sync::{mpsc, watch},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub(crate) use self::state::ReceivedEvent;
use self::{
    recent_ids::RecentIds,
    state::{ReceiverState, ResponseMode},
};
use crate::http_server::HttpServer;

const CONNECTIONS_MAX: usize = 256;
const OBSERVED_MAX: usize = 1024;

/// A running receiver. It stops when the token given to [`DevReceiver::start`] is cancelled.
pub(crate) struct DevReceiver {
    address: SocketAddr,
    events: mpsc::Receiver<ReceivedEvent>,
    state: Arc<ReceiverState>,
}

impl DevReceiver {
    /// Serves `listener` on `tasks` until `cancel` is cancelled.
    pub(crate) fn start(listener: TcpListener, tasks: &TaskTracker, cancel: CancellationToken) -> Self {
        let (observer, events) = mpsc::channel(OBSERVED_MAX);
        let address = listener.local_addr().expect("a bound listener has an address");
        let state = Arc::new(ReceiverState {
            mode: watch::Sender::new(ResponseMode::Ok),
            observer,
            missed: AtomicU64::new(0),
            seen: RecentIds::default(),
        });
        let server = HttpServer {
            name: "receiver",
            router: routes::router(state.clone()),
            connections_max: CONNECTIONS_MAX,
            single_request_timeout: None,
        };
        server.spawn(listener, tasks, cancel);
        Self { address, events, state }
    }

    /// Returns the number of events that were dropped because [`DevReceiver::next`] was not called often enough.
    pub(crate) fn missed(&self) -> u64 {
        self.state.missed.load(Ordering::Relaxed)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Waits for the next received event. This method is cancel safe.
    pub(crate) async fn next(&mut self) -> Option<ReceivedEvent> {
        self.events.recv().await
    }
}

#[cfg(test)]
mod tests;
