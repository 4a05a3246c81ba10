//! Triggers a replica's heartbeats and pauses openraft's timer tick while no timer can expire.
//!
//! The tick wakes the engine 33 times per second to check whether a heartbeat or election is due. On an idle node with
//! hundreds of groups, that is most of the CPU load. A follower that has just received a heartbeat needs no tick, and a
//! leader's heartbeats are triggered from here. All groups on a node send them at the same instant, so that the
//! requests to each peer, and its responses, are batched into one write.

use std::time::Duration;

use futures_util::future::OptionFuture;
use openraft::{ServerState, async_runtime::watch::WatchReceiver, metrics::RaftServerMetrics};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{engine::entry::Types, host::Host, storage::apply::Adapter};

/// Pauses and resumes openraft's tick.
pub(crate) struct EngineClock {
    raft: openraft::Raft<Types, Adapter>,
    host: Host,
    /// Arrival time of the last accepted heartbeat. Appends are ignored, because the tick costs little in comparison
    /// with processing them.
    last_heartbeat: watch::Receiver<Option<Instant>>,
    stop: CancellationToken,
}

/// What the engine needs next, unless its role changes first.
enum EngineNeed {
    /// The tick, because an election may be due.
    Clock,
    /// Nothing until this time.
    Silence(Instant),
    /// A heartbeat trigger at this time.
    Heartbeats(Instant),
    /// Nothing, because the leader is the only member.
    Nothing,
}

impl EngineClock {
    /// Spawns the task, which runs until `stop`. The caller must send each heartbeat's arrival time on the returned
    /// channel.
    pub(crate) fn start(
        raft: &openraft::Raft<Types, Adapter>,
        host: &Host,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> watch::Sender<Option<Instant>> {
        let (sender, last_heartbeat) = watch::channel(None);
        tasks
            .spawn(Self { raft: raft.clone(), host: host.clone(), last_heartbeat, stop: stop.clone() }.run());
        sender
    }

    async fn run(mut self) {
        let mut server = self.raft.server_metrics();
        loop {
            let need = self.need(&server.borrow_and_update());
            let needs_clock = matches!(need, EngineNeed::Clock);
            self.raft.runtime_config().tick(needs_clock);
            let wakes_at = match need {
                EngineNeed::Silence(until) | EngineNeed::Heartbeats(until) => Some(until),
                EngineNeed::Clock | EngineNeed::Nothing => None,
            };
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                changed = server.changed() => if changed.is_err() { return },
                // A follower has usually received more heartbeats by now. Only the latest one is checked.
                Some(()) = OptionFuture::from(wakes_at.map(sleep_until)) => {
                    if matches!(need, EngineNeed::Heartbeats(_)) {
                        // If the engine has stopped, the next iteration detects it.
                        self.stop.run_until_cancelled(self.raft.trigger().heartbeat()).await;
                    }
                }
                changed = self.last_heartbeat.changed(), if needs_clock => if changed.is_err() { return },
            }
        }
    }

    fn need(&mut self, server: &RaftServerMetrics<Types>) -> EngineNeed {
        let last_heartbeat = *self.last_heartbeat.borrow_and_update();
        match server.state {
            ServerState::Leader if server.membership_config.membership().nodes().count() == 1 => {
                EngineNeed::Nothing
            }
            ServerState::Leader => EngineNeed::Heartbeats(self.host.next_heartbeat()),
            ServerState::Follower | ServerState::Learner => {
                // A follower never starts an election sooner than this.
                let silence = Duration::from_millis(self.host.timing().election_min_ms);
                let silent_at = last_heartbeat.map(|arrived| arrived + silence);
                silent_at
                    .filter(|silent_at| Instant::now() < *silent_at)
                    .map_or(EngineNeed::Clock, EngineNeed::Silence)
            }
            ServerState::Candidate | ServerState::Shutdown => EngineNeed::Clock,
        }
    }
}
