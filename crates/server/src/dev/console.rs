//! The output of dev mode: suggested commands, and a line for each published and delivered event.

use std::{
    collections::{BTreeMap, VecDeque},
    env,
    net::SocketAddr,
    path::Path,
    process,
    time::{Duration, Instant},
};

use fanfare_proto::v1::Position;
use jiff::Zoned;
use tokio::{
    sync::mpsc,
    time::{Interval, MissedTickBehavior, interval},
};

use super::{
    cluster::{DevCluster, typed_numbers},
    receiver::{DevReceiver, ReceivedEvent},
    sample::{EVENT_TYPE, SampleLoad},
};
use crate::process::terminal::print;

/// The name of the CLI context that dev mode saves.
pub(super) const CONTEXT: &str = "dev";
/// The number of publish times kept for computing latency. Older events are shown without a latency.
const REMEMBERED_MAX: usize = 10_000;

/// The result of saving the CLI context.
pub(super) enum SavedContext {
    /// The context was saved and is the current one.
    Selected,
    /// The context was saved, but `selected` is still the current one.
    NotSelected { selected: String },
    /// The context was not saved because there is no home directory.
    NoHome,
}

/// The details shown at startup.
pub(super) struct Greeting<'a> {
    /// The node addresses. The CLI context points to the first one.
    pub(super) addresses: &'a [SocketAddr],
    /// The time that startup took.
    pub(super) ready: Duration,
    pub(super) data_dir: &'a Path,
    pub(super) ephemeral: bool,
    pub(super) context: SavedContext,
}

impl SavedContext {
    fn description(&self) -> String {
        match self {
            Self::Selected => format!("saved as the current CLI context, {CONTEXT}"),
            Self::NotSelected { selected } => {
                format!("saved as the CLI context {CONTEXT}; the current context is still {selected}")
            }
            Self::NoHome => "no home directory, so pass --addr and --key".to_owned(),
        }
    }

    /// Returns the command that runs the CLI against this node. It uses a relative path if the binary is under the
    /// working directory.
    fn cli_command(&self) -> String {
        let path = env::current_exe().ok();
        let below =
            path.as_ref().zip(env::current_dir().ok()).and_then(|(path, here)| path.strip_prefix(here).ok());
        let binary = below.map_or_else(|| "fanfare".into(), |path| path.display().to_string());
        match self {
            Self::NotSelected { .. } => format!("{binary} --context {CONTEXT}"),
            Self::Selected | Self::NoHome => binary,
        }
    }
}

pub(super) struct Console {
    receiver: DevReceiver,
    sample: SampleLoad,
    ticks: Option<Interval>,
    stop_after: Option<u64>,
    published: u64,
    delivered: u64,
    published_at: BTreeMap<String, Instant>,
    order: VecDeque<String>,
}

impl Console {
    pub(super) fn new(receiver: DevReceiver, sample: SampleLoad, rate: f64, stop_after: Option<u64>) -> Self {
        let ticks = (rate > 0.0).then(|| {
            let mut ticks = interval(Duration::from_secs_f64(1.0 / rate));
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            ticks
        });
        Self {
            receiver,
            sample,
            ticks,
            stop_after,
            published: 0,
            delivered: 0,
            published_at: BTreeMap::new(),
            order: VecDeque::new(),
        }
    }

    /// Prints the addresses and suggested commands.
    pub(super) fn greet(&self, greeting: &Greeting<'_>) -> anyhow::Result<()> {
        let Greeting { addresses, ready, data_dir, ephemeral, context } = greeting;
        let fanfare = context.cli_command();
        let (receiver, subscription) = (self.receiver.address(), &self.sample.subscription);
        let kept = if *ephemeral { "deleted on exit" } else { "kept between runs" };
        print(&format!("fanfare dev: ready in {} ms", ready.as_millis()))?;
        print(&format!("  broker     http://{}  (gRPC; {})", addresses[0], context.description()))?;
        let is_cluster = addresses.len() > 1;
        if is_cluster {
            let others = addresses[1..].iter().map(|address| format!("http://{address}"));
            let others = others.collect::<Vec<_>>().join(" and ");
            print(&format!("             {others} are the other nodes; any node accepts any request"))?;
        }
        print(&format!(
            "  receiver   http://{receiver}/webhook  (receives {EVENT_TYPE} through subscription \
                 {subscription})"
        ))?;
        print(&format!("  data       {}  ({kept}), process {}", data_dir.display(), process::id()))?;
        print("Try these in another terminal:")?;
        print(&format!(
            "  {fanfare} publish {EVENT_TYPE} '{{\"order_id\":\"o-1\",\"customer\":\"me\",\"total_cents\":4200,\"currency\":\"EUR\"}}'"
        ))?;
        print(&format!(
            "  {fanfare} publish {EVENT_TYPE} '{{\"order_id\":\"x\"}}'                      # rejected by the \
                 schema"
        ))?;
        print(&format!(
            "  curl -X POST 'http://{receiver}/control/fail?status=503'     # simulate an outage; events \
                 queue up"
        ))?;
        print(&format!(
            "  curl -X POST http://{receiver}/control/ok                    # recover; delivery catches up"
        ))?;
        print(&format!("  {fanfare} subscription stats {subscription}"))?;
        if is_cluster {
            print(
                "Type 1, 2 or 3 here and press Enter to kill that node. Repeat to restart it. No events are \
                     lost.",
            )?;
        } else if !ephemeral {
            let process = process::id();
            print(&format!(
                "  kill -9 {process}                                              # then restart; no events \
                     are lost"
            ))?;
        }
        Ok(print("")?)
    }

    /// Publishes an event on every tick and prints deliveries until enough events are delivered. Typing a node's number
    /// kills or restarts that node in `cluster`.
    pub(super) async fn run(&mut self, mut cluster: Option<&mut DevCluster>) -> anyhow::Result<()> {
        let mut typed = cluster.as_ref().map(|_| typed_numbers());
        loop {
            if self.stop_after.is_some_and(|enough| self.delivered >= enough) {
                return Ok(());
            }
            let more = self.stop_after.is_none_or(|enough| self.published < enough);
            tokio::select! {
                biased;
                Some(received) = self.receiver.next() => self.show(&received)?,
                Some(number) = next(typed.as_mut()) => {
                    if let Some(cluster) = &mut cluster
                        && let Some(done) = cluster.toggle(number)?
                    {
                        print(&format!("{}  {done}     node {number}", clock()))?;
                    }
                }
                () = tick(self.ticks.as_mut()), if more => self.publish().await?,
            }
        }
    }

    /// Prints the final counts.
    pub(super) fn print_summary(&self, data_dir: &Path, ephemeral: bool) -> anyhow::Result<()> {
        print(&format!("\npublished {}, delivered {}", self.published, self.delivered))?;
        if self.receiver.missed() > 0 {
            print(&format!("{} deliveries arrived too quickly to be shown", self.receiver.missed()))?;
        }
        if !ephemeral {
            let directory = data_dir.display();
            print(&format!("events are stored in {directory}; delivery resumes on the next run"))?;
        }
        Ok(())
    }

    async fn publish(&mut self) -> anyhow::Result<()> {
        let started = Instant::now();
        match self.sample.publish().await {
            Ok((id, response)) => {
                let committed = milliseconds(started.elapsed());
                let Position { partition, offset } = response.position.unwrap_or_default();
                let position = format!("events/{partition}@{offset}");
                print(&format!(
                    "{}  published  {EVENT_TYPE}  {id}  committed {position} in {committed}",
                    clock()
                ))?;
                self.published += 1;
                self.remember(id, started);
            }
            Err(error) => print(&format!("{}  rejected   {EVENT_TYPE}  {error:#}", clock()))?,
        }
        Ok(())
    }

    fn show(&mut self, received: &ReceivedEvent) -> anyhow::Result<()> {
        let accepted = (200..300).contains(&received.status);
        let known = self.published_at.get(&received.id);
        let latency = known.map_or(String::new(), |at| {
            format!(", {} after publish", milliseconds(received.at.saturating_duration_since(*at)))
        });
        let word = if accepted { "delivered" } else { "attempted" };
        let again = if received.duplicate { "  (duplicate)" } else { "" };
        print(&format!(
            "{}  {word}  {}  {}  HTTP {}{latency}{again}",
            clock(),
            received.event_type,
            received.id,
            received.status
        ))?;
        if accepted {
            self.published_at.remove(&received.id);
            self.delivered += u64::from(!received.duplicate && known_sample(received));
        }
        Ok(())
    }

    fn remember(&mut self, id: String, at: Instant) {
        if self.order.len() == REMEMBERED_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.published_at.remove(&oldest);
        }
        self.order.push_back(id.clone());
        self.published_at.insert(id, at);
    }
}

fn known_sample(received: &ReceivedEvent) -> bool {
    received.event_type == EVENT_TYPE
}

/// Returns the next typed number. Never completes if `typed` is `None`.
async fn next(typed: Option<&mut mpsc::Receiver<usize>>) -> Option<usize> {
    match typed {
        Some(typed) => typed.recv().await,
        None => std::future::pending().await,
    }
}

async fn tick(ticks: Option<&mut Interval>) {
    match ticks {
        Some(ticks) => {
            ticks.tick().await;
        }
        None => std::future::pending().await,
    }
}

pub(super) fn clock() -> String {
    Zoned::now().strftime("%H:%M:%S%.3f").to_string()
}

fn milliseconds(duration: Duration) -> String {
    format!("{:.1} ms", duration.as_secs_f64() * 1000.0)
}
