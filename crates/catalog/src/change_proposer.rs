//! Proposes changes to the catalog's log, either locally or by forwarding them to the leader.
//!
//! The leader receives the encoded command and responds with its log index. The reply itself comes from the local state
//! machine when it applies that command, so callers can read their own writes.
//!
//! ```text
//! response  version u8 | 0 applied, index u64 | 1 not applied | 2 unknown
//! ```

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use fanfare_codec::{Malformed, Reader, Writer};
use fanfare_environment::{Bug, planted};
use fanfare_log::Payload;
use fanfare_raft::{Applied, ForwardedRequest, Group, PeerError, Proposal, ProposeError, ReplicaId, Role};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, watch},
    time,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    ChangeError, EncryptionKeys, View,
    command::Command,
    machine::{self, COMMAND, Machine},
    state::{Changed, Reply},
};

const VERSION: u8 = 1;
/// How long a call waits for a leader.
const ELECTION_WAIT: Duration = Duration::from_secs(2);
const CHANGE_WAIT: Duration = Duration::from_secs(10);
/// The delay before retrying after the leader failed to respond.
pub(crate) const RETRY: Duration = Duration::from_millis(20);

/// Proposes changes on behalf of this node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ChangeProposer {
    pub(crate) group: Group<Machine>,
    pub(crate) views: watch::Receiver<Arc<View>>,
    pub(crate) applied: watch::Receiver<machine::Applied>,
    pub(crate) keys: EncryptionKeys,
    /// Every change acknowledged before this instant has been applied locally.
    pub(crate) current_at: Arc<Mutex<time::Instant>>,
}

impl ChangeProposer {
    /// Waits until every change acknowledged before the call is applied locally.
    ///
    /// # Errors
    /// [`ChangeError::Unavailable`] if no leader responds in time.
    pub(crate) async fn ensure_linearizable(&self) -> Result<(), ChangeError> {
        let requested_at = time::Instant::now();
        let current = async {
            while self.group.ensure_linearizable().await.is_err() {
                if *self.group.role().borrow() == Role::Failed {
                    return Err(ChangeError::Unavailable);
                }
                time::sleep(RETRY).await;
            }
            let mut current_at = self.current_at.lock();
            *current_at = requested_at.max(*current_at);
            Ok(())
        };
        time::timeout(ELECTION_WAIT, current).await.unwrap_or(Err(ChangeError::Unavailable))
    }

    /// Proposes a change, and waits until it is applied locally and visible in the view.
    pub(crate) async fn submit(&self, command: &Command) -> Result<Changed, ChangeError> {
        let until = time::Instant::now() + ELECTION_WAIT;
        loop {
            self.ensure_linearizable().await?;
            command.check_supported_by(&self.views.borrow().cluster)?;
            // Do not log a change that would be rejected now. It is validated again when it is applied.
            let expected = self.group.read(|machine| machine.state.clone()).dry_run(command)?;
            if planted(Bug::ChangeBeforeCommit) {
                drop(time::timeout(Duration::ZERO, self.propose(command)).await);
                return Ok(expected);
            }
            let changed = time::timeout(CHANGE_WAIT, self.propose(command));
            match changed.await.unwrap_or(Err(ChangeError::Unknown)) {
                // The leader has just changed and the command was not appended, so a retry is safe.
                Err(ChangeError::Unavailable) if time::Instant::now() < until => time::sleep(RETRY).await,
                result => return result,
            }
        }
    }

    async fn propose(&self, command: &Command) -> Result<Changed, ChangeError> {
        let role = *self.group.role().borrow();
        let encoded = Bytes::from(self.keys.encrypt(command.encode()));
        let changed = match role {
            Role::Leader { term } => propose_in(&self.group, term, command, encoded).await?.reply?,
            Role::Follower { leader } => self.propose_at(leader, encoded).await?,
            Role::Unknown | Role::LeaseExpired { .. } | Role::Failed => return Err(ChangeError::Unavailable),
        };
        let mut views = self.views.clone();
        let shown = views.wait_for(|view| view.revision >= changed.revision).await;
        shown.map_err(|_| ChangeError::Unknown)?;
        Ok(changed)
    }

    async fn propose_at(&self, leader: ReplicaId, command: Bytes) -> Reply {
        let request = Payload::new(vec![command]);
        let sent = self.group.forward(leader, request).await.map_err(|_| ChangeError::Unavailable)?;
        let index = match sent.received().await {
            Ok(response) => decode_response(&response).unwrap_or(Err(ChangeError::Unknown))?,
            Err(PeerError::Rejected { .. }) => return Err(ChangeError::Unavailable),
            Err(_) => return Err(ChangeError::Unknown),
        };
        let mut applied = self.applied.clone();
        let here = applied.wait_for(|applied| applied.position.index >= index).await;
        drop(here.map_err(|_| ChangeError::Unknown)?);
        // `None` if the command arrived as part of a snapshot.
        self.group.read(|machine| machine.reply_to(index)).unwrap_or(Err(ChangeError::Unknown))
    }

    /// Proposes the changes that other nodes forward to this one, until `stop` is cancelled.
    pub(crate) async fn serve(
        self,
        mut requests: mpsc::Receiver<ForwardedRequest>,
        tasks: TaskTracker,
        stop: CancellationToken,
    ) {
        while let Some(Some(request)) = stop.run_until_cancelled(requests.recv()).await {
            let (group, keys) = (self.group.clone(), self.keys.clone());
            tasks.spawn(async move {
                let result = execute_forwarded(&group, &keys, request.body()).await;
                request.respond(encode_response(&result)).await;
            });
        }
    }
}

async fn execute_forwarded(
    group: &Group<Machine>,
    keys: &EncryptionKeys,
    encoded: Bytes,
) -> Result<u64, ChangeError> {
    let Role::Leader { term } = *group.role().borrow() else { return Err(ChangeError::Unavailable) };
    // Logging a command that this binary cannot decode would stop the group on every node.
    let reject = |error: &(dyn std::error::Error + 'static)| {
        tracing::error!(error, "rejected an unreadable catalog change from another node");
        ChangeError::Unavailable
    };
    let decrypted = keys.decrypt(&encoded).map_err(|error| reject(&error))?;
    let command = Command::decode(&decrypted).map_err(|error| reject(&error))?;
    Ok(propose_in(group, term, &command, encoded).await?.position.index)
}

async fn propose_in(
    group: &Group<Machine>,
    term: u64,
    command: &Command,
    encoded: Bytes,
) -> Result<Applied<Reply>, ChangeError> {
    let payload = Payload::new(vec![encoded]);
    let proposal = Proposal { kind: COMMAND, count: 0, time_ms: command.time.0, payload };
    // A proposal that is rejected here was not appended.
    let pending = group.propose(term, proposal).await.map_err(|_| ChangeError::Unavailable)?;
    pending.applied().await.map_err(|error| match error {
        ProposeError::NotLeader { .. } | ProposeError::TermEnded => ChangeError::Unavailable,
        ProposeError::Unknown | ProposeError::Stopped => ChangeError::Unknown,
    })
}

fn encode_response(result: &Result<u64, ChangeError>) -> Vec<u8> {
    let mut out = Writer::new();
    match result {
        Ok(index) => out.u8(VERSION).u8(0).u64(*index),
        Err(ChangeError::Unavailable) => out.u8(VERSION).u8(1),
        Err(_) => out.u8(VERSION).u8(2),
    };
    out.finish()
}

fn decode_response(body: &[u8]) -> Result<Result<u64, ChangeError>, Malformed> {
    const FORMAT: &str = "change response";
    let mut fields = Reader::new(body, FORMAT);
    match (fields.u8()?, fields.u8()?) {
        (VERSION, 0) => Ok(Ok(fields.u64()?)),
        (VERSION, 1) => Ok(Err(ChangeError::Unavailable)),
        (VERSION, 2) => Ok(Err(ChangeError::Unknown)),
        _ => Err(Malformed(FORMAT)),
    }
}
