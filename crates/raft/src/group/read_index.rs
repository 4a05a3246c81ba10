//! Linearizable reads of any replica, by ReadIndex (Ongaro, "Consensus: Bridging Theory and Practice", section 6.4).
//!
//! Whatever was acknowledged before is applied at the leader. So a replica that has applied as much as the leader had when
//! it was asked shows all of it.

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

/// Longest wait for the leader's answer, and then for the entries up to there.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Answers for this replica while it leads.
#[derive(Clone)]
pub(crate) struct Leadership {
    pub(crate) role: watch::Receiver<Role>,
    pub(crate) lease: LeaderLease,
    pub(crate) applier: Arc<Applier>,
    /// True while this replica gives its leadership away: it takes no proposals.
    pub(crate) handing_over: Arc<watch::Sender<bool>>,
}

impl Leadership {
    /// The last entry that this replica has applied and published; none if another may lead. Waits for the run under way.
    pub(crate) fn read_index(&self) -> Option<u64> {
        // The lease first: an index from before this replica's leadership may lack what its predecessor acknowledged.
        self.is_valid().then(|| self.applier.progress.lock().applied)?.map(|applied| applied.index)
    }

    pub(crate) fn is_valid(&self) -> bool {
        matches!(*self.role.borrow(), Role::Leader { .. }) && self.lease.is_valid()
    }
}

/// The rounds of questions to the leader. Reads that wait for the same round share its answer.
#[derive(Default)]
pub(crate) struct ReadIndexRounds {
    begun: AtomicU64,
    /// Number of the last round that was answered, and whose entries are applied.
    answered: Mutex<u64>,
}

impl ReadIndexRounds {
    /// Returns after a round that began after this call did.
    pub(crate) async fn pass(
        &self,
        raft: &openraft::Raft<Types, Adapter>,
        leader: &Peer,
    ) -> Result<(), PeerError> {
        let needed = self.begun.load(Ordering::Acquire) + 1;
        let mut answered = self.answered.lock().await;
        if *answered >= needed {
            return Ok(());
        }
        let round = self.begun.fetch_add(1, Ordering::AcqRel) + 1;
        let answer = leader.call(TrafficClass::Control, rpc::encode_read_index(), TIMEOUT).await?;
        let index = rpc::decode_index(answer)
            .map_err(|malformed| PeerError::Refused { reason: malformed.to_string() })?;
        let index = if planted(Bug::ReadBeforeApplied) { 0 } else { index };
        let applied = raft.wait(Some(TIMEOUT)).applied_index_at_least(Some(index), "read index").await;
        applied.map_err(|_| PeerError::Timeout)?;
        *answered = round;
        Ok(())
    }
}
