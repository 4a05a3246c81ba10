//! The receiver that `fanfare dev` delivers to: real HTTP, told to fail, hang and recover while it runs.
//!
//! `POST /webhook` takes CloudEvents JSON, one object or an array, and answers as the mode says. The mode is
//! switched by `POST /control/ok`, `/control/hang` and `/control/fail?status=503`; `GET /control` shows it. What
//! arrives is told through a bounded channel; an observer that is too slow misses events but never delays an
//! answer.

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
    state::{AnswerMode, ReceiverState},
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
    /// Serves `listener` until `cancel`, on `tasks`.
    pub(crate) fn start(listener: TcpListener, tasks: &TaskTracker, cancel: CancellationToken) -> Self {
        let (observer, events) = mpsc::channel(OBSERVED_MAX);
        let address = listener.local_addr().expect("a bound listener has an address");
        let state = Arc::new(ReceiverState {
            mode: watch::Sender::new(AnswerMode::Ok),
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

    /// Events that arrived faster than they were taken by [`DevReceiver::next`], and are missing there.
    pub(crate) fn missed(&self) -> u64 {
        self.state.missed.load(Ordering::Relaxed)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// The next event that arrived; none once the receiver has stopped. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<ReceivedEvent> {
        self.events.recv().await
    }
}

#[cfg(test)]
mod tests;
