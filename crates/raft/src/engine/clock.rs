//! The heartbeats of one replica, and openraft's clock, which stands still wherever nothing can be due.
//!
//! The clock wakes the engine 33 times a second to ask whether a heartbeat or an election is due. On an idle node with
//! hundreds of groups these questions are most of the work. A follower that has just heard its leader owes neither. A
//! leader is told here when to send heartbeats: all groups of a node at the same moment, so that those to one peer leave
//! in one write, and their answers come back in one.

use std::time::Duration;

use futures_util::future::OptionFuture;
use openraft::{ServerState, async_runtime::watch::WatchReceiver, metrics::RaftServerMetrics};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{engine::entry::Types, host::Host, storage::apply::Adapter};

/// Stops and starts the clock.
pub(crate) struct EngineClock {
    raft: openraft::Raft<Types, Adapter>,
    host: Host,
    /// Arrival of the last heartbeat that this replica accepted. Appends do not count: while there are some, the clock's
    /// work is little beside theirs.
    heard: watch::Receiver<Option<Instant>>,
    stop: CancellationToken,
}

/// The next thing that an engine needs, unless its role changes before.
enum EngineNeed {
    /// Its clock: an election may be due.
    Clock,
    /// Nothing until then.
    Silence(Instant),
    /// To send heartbeats then.
    Heartbeats(Instant),
    /// Nothing: it leads nobody but itself.
    Nothing,
}

impl EngineClock {
    /// Begins to mind the clock of `raft`, until `stop`. The receiver of heartbeats tells when each arrived.
    pub(crate) fn start(
        raft: &openraft::Raft<Types, Adapter>,
        host: &Host,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> watch::Sender<Option<Instant>> {
        let (sender, heard) = watch::channel(None);
        tasks.spawn(Self { raft: raft.clone(), host: host.clone(), heard, stop: stop.clone() }.run());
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
                // A follower has mostly heard later heartbeats by then, which are looked at together.
                Some(()) = OptionFuture::from(wakes_at.map(sleep_until)) => {
                    if matches!(need, EngineNeed::Heartbeats(_)) {
                        // The engine may be gone, which the next round sees.
                        self.stop.run_until_cancelled(self.raft.trigger().heartbeat()).await;
                    }
                }
                changed = self.heard.changed(), if needs_clock => if changed.is_err() { return },
            }
        }
    }

    fn need(&mut self, server: &RaftServerMetrics<Types>) -> EngineNeed {
        let heard = *self.heard.borrow_and_update();
        match server.state {
            ServerState::Leader if server.membership_config.membership().nodes().count() == 1 => {
                EngineNeed::Nothing
            }
            ServerState::Leader => EngineNeed::Heartbeats(self.host.next_heartbeat()),
            ServerState::Follower | ServerState::Learner => {
                // No follower campaigns sooner.
                let silence = Duration::from_millis(self.host.timing().election_min_ms);
                let silent_at = heard.map(|heard| heard + silence);
                silent_at
                    .filter(|silent_at| Instant::now() < *silent_at)
                    .map_or(EngineNeed::Clock, EngineNeed::Silence)
            }
            ServerState::Candidate | ServerState::Shutdown => EngineNeed::Clock,
        }
    }
}
