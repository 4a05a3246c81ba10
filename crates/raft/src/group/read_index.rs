//! Linearizable reads on any replica, using ReadIndex (Ongaro, "Consensus: Bridging Theory and Practice", section 6.4).
//!
//! Every acknowledged write has been applied on the leader. A follower therefore requests the leader's applied index
//! and waits until it has applied that index itself.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use fanfare_environment::{Bug, planted};
use tokio::sync::{Mutex, watch};

use crate::{
    engine::entry::Types,
    group::{lease::LeaderLease, role::Role},
    storage::apply::{Adapter, Applier},
    transport::{
        peer::{Peer, PeerError, TrafficClass},
        rpc,
    },
};

/// Timeout for the leader's response, and again for applying entries up to the read index.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The state needed to serve reads as the leader.
#[derive(Clone)]
pub(crate) struct Leadership {
    pub(crate) role: watch::Receiver<Role>,
    pub(crate) lease: LeaderLease,
    pub(crate) applier: Arc<Applier>,
    /// True during a leadership transfer, when no new proposals may start.
    pub(crate) handing_over: Arc<watch::Sender<bool>>,
}

impl Leadership {
    /// Returns the last applied and published index, or `None` without a valid lease. Blocks while a batch is being
    /// applied.
    pub(crate) fn read_index(&self) -> Option<u64> {
        // Check the lease first. An index read before this replica became leader could miss writes that its predecessor
        // acknowledged.
        self.is_valid().then(|| self.applier.progress.lock().applied)?.map(|applied| applied.index)
    }

    pub(crate) fn is_valid(&self) -> bool {
        matches!(*self.role.borrow(), Role::Leader { .. }) && self.lease.is_valid()
    }
}

/// Batches ReadIndex requests. Reads that wait for the same round share one request to the leader.
#[derive(Default)]
pub(crate) struct ReadIndexRounds {
    begun: AtomicU64,
    /// The last round that received a read index and applied entries up to it.
    completed_round: Mutex<u64>,
}

impl ReadIndexRounds {
    /// Waits for the completion of a round that started after this call. Runs `round` unless another read's round
    /// qualifies. A round that started earlier does not, because its read index may miss an acknowledged write.
    pub(crate) async fn pass(
        &self,
        round: impl Future<Output = Result<(), PeerError>>,
    ) -> Result<(), PeerError> {
        let shares_earlier = planted(Bug::ReadSharesEarlierRound) && self.completed_round.try_lock().is_err();
        let needed = self.begun.load(Ordering::Acquire) + u64::from(!shares_earlier);
        let mut completed_round = self.completed_round.lock().await;
        if *completed_round >= needed {
            return Ok(());
        }
        let number = self.begun.fetch_add(1, Ordering::AcqRel) + 1;
        round.await?;
        *completed_round = number;
        Ok(())
    }
}

/// Runs one round: requests the leader's read index and waits until this replica has applied it.
pub(crate) async fn catch_up(raft: &openraft::Raft<Types, Adapter>, leader: &Peer) -> Result<(), PeerError> {
    let response = leader.call(TrafficClass::Control, rpc::encode_read_index(), TIMEOUT).await?;
    let index = rpc::decode_index(response)
        .map_err(|malformed| PeerError::Rejected { reason: malformed.to_string() })?;
    let index = if planted(Bug::ReadBeforeApplied) { 0 } else { index };
    let applied = raft.wait(Some(TIMEOUT)).applied_index_at_least(Some(index), "read index").await;
    applied.map(drop).map_err(|_| PeerError::Timeout)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::Semaphore;

    use super::*;

    #[test]
    fn reads_share_only_rounds_that_started_after_them() {
        let (rounds, responses) = (ReadIndexRounds::default(), Semaphore::new(0));
        let read = || {
            Box::pin(rounds.pass(async {
                responses.acquire().await.unwrap().forget();
                Ok(())
            }))
        };
        let mut reads = [read(), read(), read()];
        let mut is_done = |index: usize| reads[index].as_mut().now_or_never().is_some();
        assert!(!is_done(0) && !is_done(1) && !is_done(2));
        responses.add_permits(1);
        assert!(is_done(0));
        assert!(!is_done(1) && !is_done(2), "the first round started before these reads");
        responses.add_permits(1);
        assert!(is_done(1) && is_done(2), "both reads share the second round");
    }
}
