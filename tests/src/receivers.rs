//! Webhook receivers that are slow, cut off, refuse, lie and hang, all on one port, each with a ledger of its own.
//!
//! They speak HTTP/1 by hand, because half of what they do is what a good server never does.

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
    dice::Dice,
    ledger::{Answer, EventName, Ledger, Receipt},
};

/// A request without a route, which any connection answers at once.
const PING: &[u8] = b"GET /ping HTTP/1.1\r\nhost: receivers\r\nconnection: close\r\n\r\n";

/// The timeout of sinks whose repeats are judged.
pub const SINK_TIMEOUT: Duration = Duration::from_secs(3);
/// An answer that takes so long may miss that timeout, which began before the request was read. Only an overloaded machine
/// makes one.
const ANSWER_LATE: Duration = SINK_TIMEOUT.saturating_sub(Duration::from_secs(1));

/// Listens until it is dropped.
pub struct Receivers {
    address: SocketAddr,
    shared: Arc<Shared>,
    _accepting: JoinSet<()>,
}

struct Shared {
    started: Instant,
    /// Number of the node's present process.
    life: AtomicU32,
    dice: Dice,
    routes: Vec<Route>,
}

/// Receiver of one subscription.
struct Route {
    behaviour: Behaviour,
    ledger: Mutex<Ledger>,
    /// Second since the start, and events taken in it.
    pace: Mutex<(u64, u32)>,
}

impl Receivers {
    /// One receiver for each behaviour; their chance comes from `seed`.
    ///
    /// # Errors
    /// If loopback has no free port.
    pub async fn start(seed: u64, behaviours: impl IntoIterator<Item = Behaviour>) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let route = |behaviour| Route { behaviour, ledger: Mutex::default(), pace: Mutex::default() };
        let shared = Arc::new(Shared {
            started: Instant::now(),
            life: AtomicU32::new(1),
            dice: Dice::new(seed),
            routes: behaviours.into_iter().map(route).collect(),
        });
        let mut accepting = JoinSet::new();
        accepting.spawn(accept(listener, shared.clone()));
        Ok(Self { address, shared, _accepting: accepting })
    }

    /// Destination of a receiver, by its place in the list they were started with.
    #[must_use]
    pub fn url(&self, receiver: usize) -> String {
        format!("http://{}/{receiver}", self.address)
    }

    /// # Panics
    /// If there is no such receiver.
    #[must_use]
    pub fn ledger(&self, receiver: usize) -> Ledger {
        self.shared.routes[receiver].ledger.lock().clone()
    }

    /// Requests that a receiver got so far.
    ///
    /// # Panics
    /// If there is no such receiver.
    #[must_use]
    pub fn requests(&self, receiver: usize) -> u64 {
        self.shared.routes[receiver].ledger.lock().requests
    }

    /// Time since the start: the clock of the ledgers.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.shared.started.elapsed()
    }

    /// Takes notice that the node's process is dead. Everything on connections accepted so far is of its life.
    ///
    /// # Errors
    /// If the receivers do not answer.
    pub async fn begin_life(&self) -> anyhow::Result<()> {
        self.catch_up().await?;
        self.shared.life.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }

    /// Waits until what was sent before is read: twice, for a connection that was accepted during the first.
    ///
    /// # Errors
    /// If the receivers do not answer.
    pub async fn catch_up(&self) -> anyhow::Result<()> {
        for _ in 0..2 {
            let mut stream = TcpStream::connect(self.address).await?;
            stream.write_all(PING).await?;
            let mut answer = Vec::new();
            stream.read_to_end(&mut answer).await.context("an answer to the ping")?;
        }
        Ok(())
    }
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let life = shared.life.load(Ordering::SeqCst);
        let shared = shared.clone();
        // The node may go away in the middle of anything.
        connections.spawn(async move { serve(stream, life, &shared).await.ok() });
        while connections.try_join_next().is_some() {}
    }
}

async fn serve(stream: TcpStream, life: u32, shared: &Shared) -> anyhow::Result<()> {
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
        let (reply, receipts) = route.take(&events, life, shared);
        let is_kept = reply.send(&mut connection, &shared.dice).await;
        route.answered(receipts, shared.started.elapsed());
        if !is_kept? {
            return Ok(());
        }
    }
    Ok(())
}

impl Route {
    /// Decides what is done with a request, and writes it down; answers the places of its receipts, too.
    fn take(&self, events: &[EventName], life: u32, shared: &Shared) -> (Reply, Range<usize>) {
        let at = shared.started.elapsed();
        let reply = match self.behaviour {
            Behaviour::Throttles { per_second } if !self.keeps_pace(at, events.len(), per_second) => {
                Reply::Throttle
            }
            behaviour => behaviour.reply(events, at, &shared.dice),
        };
        let answer = reply.answer();
        let mut ledger = self.ledger.lock();
        ledger.requests += 1;
        ledger.receipts.extend(events.iter().map(|event| Receipt { event: *event, at, life, answer }));
        (reply, ledger.receipts.len() - events.len()..ledger.receipts.len())
    }

    /// The node may rightly repeat the events of a late answer.
    fn answered(&self, receipts: Range<usize>, now: Duration) {
        for receipt in &mut self.ledger.lock().receipts[receipts] {
            if receipt.answer == Answer::Accepted && receipt.at + ANSWER_LATE <= now {
                receipt.answer = Answer::AcceptedLate;
            }
        }
    }

    /// Counts the events of this second, unless they are too many.
    fn keeps_pace(&self, at: Duration, events: usize, per_second: u32) -> bool {
        let mut pace = self.pace.lock();
        if pace.0 != at.as_secs() {
            *pace = (at.as_secs(), 0);
        }
        let taken = pace.1.saturating_add(u32::try_from(events).unwrap_or(u32::MAX));
        let keeps = taken <= per_second;
        if keeps {
            pace.1 = taken;
        }
        keeps
    }
}
