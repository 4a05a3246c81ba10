//! Misbehaving webhook receivers that share one port. Each has its own ledger.
//!
//! They implement HTTP/1 directly, because an HTTP library would not allow much of this behavior.

mod behaviour;
mod http;

use std::{
    net::SocketAddr,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::Context;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

pub use self::behaviour::Behaviour;
use self::{behaviour::Reply, http::Connection};
use crate::{
    ledger::{EventName, Ledger, Outcome, Receipt},
    rng::SharedRng,
};

/// A request that matches no receiver and gets an immediate response.
const PING: &[u8] = b"GET /ping HTTP/1.1\r\nhost: receivers\r\nconnection: close\r\n\r\n";

/// The timeout for sinks whose redeliveries are checked.
pub const SINK_TIMEOUT: Duration = Duration::from_secs(3);
/// A response that takes this long may miss the sink timeout, which starts before the request is read. This only
/// happens on an overloaded machine.
const LATE_RESPONSE: Duration = SINK_TIMEOUT.saturating_sub(Duration::from_secs(1));

/// A set of receivers that listen until dropped.
pub struct Receivers {
    address: SocketAddr,
    shared: Arc<Shared>,
    _accepting: JoinSet<()>,
}

struct Shared {
    started: Instant,
    /// The number of the current node process. It increases with each restart.
    incarnation: AtomicU32,
    rng: SharedRng,
    routes: Vec<Route>,
}

/// The receiver for one subscription.
struct Route {
    behaviour: Behaviour,
    ledger: Mutex<Ledger>,
    /// The current second since the start, and the number of events accepted in it.
    rate_window: Mutex<(u64, u32)>,
}

impl Receivers {
    /// Starts one receiver per behavior. `seed` seeds their random decisions.
    pub async fn start(seed: u64, behaviours: impl IntoIterator<Item = Behaviour>) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let route = |behaviour| Route { behaviour, ledger: Mutex::default(), rate_window: Mutex::default() };
        let shared = Arc::new(Shared {
            started: Instant::now(),
            incarnation: AtomicU32::new(1),
            rng: SharedRng::new(seed),
            routes: behaviours.into_iter().map(route).collect(),
        });
        let mut accepting = JoinSet::new();
        accepting.spawn(accept(listener, shared.clone()));
        Ok(Self { address, shared, _accepting: accepting })
    }

    /// Returns the URL of the receiver with the given index.
    #[must_use]
    pub fn url(&self, receiver: usize) -> String {
        format!("http://{}/{receiver}", self.address)
    }

    #[must_use]
    pub fn ledger(&self, receiver: usize) -> Ledger {
        self.shared.routes[receiver].ledger.lock().clone()
    }

    /// Returns the number of requests that a receiver has received.
    #[must_use]
    pub fn requests(&self, receiver: usize) -> u64 {
        self.shared.routes[receiver].ledger.lock().requests
    }

    /// Returns the time since the receivers started. The ledgers use this clock.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.shared.started.elapsed()
    }

    /// Records that the node process has exited. Connections accepted so far are attributed to that process.
    pub async fn begin_incarnation(&self) -> anyhow::Result<()> {
        self.catch_up().await?;
        self.shared.incarnation.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }

    /// Waits until all previously sent requests have been read. It pings twice to cover connections that are accepted
    /// during the first ping.
    pub async fn catch_up(&self) -> anyhow::Result<()> {
        for _ in 0..2 {
            let mut stream = TcpStream::connect(self.address).await?;
            stream.write_all(PING).await?;
            let mut response = Vec::new();
            stream.read_to_end(&mut response).await.context("read the ping response")?;
        }
        Ok(())
    }
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let incarnation = shared.incarnation.load(Ordering::SeqCst);
        let shared = shared.clone();
        // Ignore errors, because the node may be killed at any point.
        connections.spawn(async move { serve(stream, incarnation, &shared).await.ok() });
        while connections.try_join_next().is_some() {}
    }
}

async fn serve(stream: TcpStream, incarnation: u32, shared: &Shared) -> anyhow::Result<()> {
    stream.set_nodelay(true)?;
    let mut connection = Connection::new(stream);
    while let Some(request) = connection.read().await? {
        let route = request.path.trim_start_matches('/').parse().ok();
        let Some(route) = route.and_then(|route: usize| shared.routes.get(route)) else {
            return connection
                .write(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
                .await;
        };
        let events = http::events(&request.body)?;
        let (reply, receipts) = route.receive(&events, incarnation, shared);
        let keep_alive = reply.send(&mut connection, &shared.rng).await;
        route.record_response_time(receipts, shared.started.elapsed());
        if !keep_alive? {
            return Ok(());
        }
    }
    Ok(())
}

impl Route {
    /// Chooses the reply to a request and records it. Also returns the indexes of the new receipts.
    fn receive(&self, events: &[EventName], incarnation: u32, shared: &Shared) -> (Reply, Range<usize>) {
        let at = shared.started.elapsed();
        let reply = match self.behaviour {
            Behaviour::Throttles { per_second } if !self.is_within_rate(at, events.len(), per_second) => {
                Reply::Throttle
            }
            behaviour => behaviour.reply(events, at, &shared.rng),
        };
        let outcome = reply.outcome();
        let mut ledger = self.ledger.lock();
        ledger.requests += 1;
        ledger.receipts.extend(events.iter().map(|event| Receipt {
            event: *event,
            at,
            incarnation,
            outcome,
        }));
        (reply, ledger.receipts.len() - events.len()..ledger.receipts.len())
    }

    /// Marks receipts whose response was late, because the node is allowed to redeliver those events.
    fn record_response_time(&self, receipts: Range<usize>, now: Duration) {
        for receipt in &mut self.ledger.lock().receipts[receipts] {
            if receipt.outcome == Outcome::Accepted && receipt.at + LATE_RESPONSE <= now {
                receipt.outcome = Outcome::AcceptedLate;
            }
        }
    }

    /// Counts the events towards the current second, or returns `false` if they would exceed the rate limit.
    fn is_within_rate(&self, at: Duration, events: usize, per_second: u32) -> bool {
        let mut rate_window = self.rate_window.lock();
        if rate_window.0 != at.as_secs() {
            *rate_window = (at.as_secs(), 0);
        }
        let taken = rate_window.1.saturating_add(u32::try_from(events).unwrap_or(u32::MAX));
        let is_allowed = taken <= per_second;
        if is_allowed {
            rate_window.1 = taken;
        }
        is_allowed
    }
}
