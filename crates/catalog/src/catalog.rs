//! The handle on the replicated catalog: opening, reading, proposing.

mod assignment;
mod changes;
mod reencryption;

use std::{
    sync::{Arc, OnceLock, atomic::Ordering},
    time::Duration,
};

use fanfare_environment::Environment;
use fanfare_log::RollPolicy;
use fanfare_model::{BrokerId, Timestamp};
use fanfare_raft::{
    Group, GroupId, GroupMembership, GroupOptions, Host, LeadershipError, Member, ReplicaId, Role,
};
use tokio::{sync::watch, time};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    Actor, ChangeError, EncryptionKeys, OpenError, RequestId, Tenant, View, ViewStart, ViewStorage,
    change_proposer::{ChangeProposer, RETRY},
    command::{Change, Command, Conditions},
    key,
    machine::{Machine, MachineWatch},
    members,
    state::Changed,
    view_store::{OpenedView, ViewWriter},
};

const GROUP: GroupId = GroupId::Catalog;
/// A checkpoint is the whole catalog in one piece. The view on disk follows every change at the price of that change,
/// so checkpoints only have to bound how long a start without a view takes.
const CHECKPOINT_INTERVAL_MS: u64 = 600_000;
const SEGMENT_BYTES: u64 = 4 << 20;
const LEADER_WAIT: Duration = Duration::from_secs(30);

/// The configuration of the catalog.
#[derive(Clone, Debug)]
pub struct CatalogOptions {
    /// The first members of the catalog's group, the same at each node. Replica and broker of a founder have the number of
    /// its node. A node that is not among them joins a group that stands. Empty: this node is the only one.
    pub founders: Vec<Member>,
    /// Size of one version's document.
    pub schema_bytes_max: u64,
    /// Number of partitions of the stream `events`.
    pub partitions: u16,
    /// Entries between ordinary snapshots.
    pub snapshot_entries: u64,
    /// Keys of what is written to disk; those of every node.
    pub encryption_keys: EncryptionKeys,
}

impl Default for CatalogOptions {
    fn default() -> Self {
        Self {
            founders: Vec::new(),
            schema_bytes_max: 256 << 10,
            partitions: 12,
            snapshot_entries: 10_000,
            encryption_keys: EncryptionKeys::default(),
        }
    }
}

/// Origin of the state of this start.
#[derive(Clone, Debug)]
pub(crate) struct StartReport {
    /// Commands applied from the log, without those that checkpoint or view contained.
    entries_replayed: u64,
    view: ViewStart,
}

impl StartReport {
    fn log(&self) {
        match &self.view {
            ViewStart::Used { index } => {
                tracing::info!(index, replayed = self.entries_replayed, "catalog open");
            }
            ViewStart::Rebuilt { reason } => {
                tracing::info!(%reason, replayed = self.entries_replayed, "catalog open, view rebuilt from the log");
            }
        }
    }
}

/// The replicated desired state. Cheap to clone.
#[derive(Clone)]
pub struct Catalog {
    shared: Arc<Shared>,
    /// Conditions of the changes that this handle makes.
    conditions: Option<Conditions>,
    /// Their caller; none of the node's own changes.
    actor: Option<Actor>,
}

struct Shared {
    changes: ChangeProposer,
    options: CatalogOptions,
    environment: Environment,
    /// This node; set before the catalog is handed out.
    broker: OnceLock<BrokerId>,
    views: watch::Receiver<Arc<View>>,
    #[cfg(test)]
    stored_index: watch::Receiver<u64>,
    #[cfg(test)]
    report: StartReport,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Catalog {
    /// Returns when the group has a leader and everything that was acknowledged is applied here: of several founders a
    /// majority has to be there, for which this waits. `storage` holds the view, which is built again whenever it is
    /// missing, stale or damaged.
    ///
    /// # Errors
    /// If the log or the group does not open, a node that is alone does not lead in time, or `storage` cannot be written.
    pub async fn open(host: &Host, storage: ViewStorage, options: CatalogOptions) -> Result<Self, OpenError> {
        let environment = host.environment().clone();
        let identity = host.store().identity();
        let replica = ReplicaId(identity.node);
        let log = {
            let (store, name) = (host.store().clone(), GROUP.to_string());
            let roll = RollPolicy { segment_bytes: SEGMENT_BYTES, age_ms: u64::MAX };
            let opening = environment.run_blocking(move || store.open_log(&name, replica.0, roll));
            opening.await.map_err(OpenError::Log)?
        };
        host.store().exclude_from_pool(&log);
        Box::pin(reencryption::reencrypt(host, &log, &options.encryption_keys))
            .await
            .map_err(OpenError::Reencryption)?;
        let opened =
            OpenedView::open(storage, &environment, identity, &log, &options.encryption_keys).await?;
        let start = opened.start.clone();
        let (machine, watch) = Machine::starting_at(opened.applied(), options.encryption_keys.clone());
        let MachineWatch { views, applied, applications } = watch;

        let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
        let group = Box::pin(open_group(host, log.clone(), machine, &options)).await?;
        let requests = group.forwarded_requests();
        let keys = options.encryption_keys.clone();
        let current_at = Arc::new(time::Instant::now().into());
        let changes =
            ChangeProposer { group, views: views.clone(), applied: applied.clone(), keys, current_at };
        tasks.spawn(changes.clone().serve(requests, tasks.clone(), stop.clone()));
        tasks.spawn(members::follow_brokers(changes.group.clone(), views.clone(), stop.clone()));
        let stored_index = watch::Sender::new(opened.stored_index());
        #[cfg(test)]
        let watched_index = stored_index.subscribe();
        let writer = ViewWriter {
            view: opened,
            environment: environment.clone(),
            identity,
            log,
            applied,
            stored_index,
            stop: stop.clone(),
        };
        tasks.spawn(writer.run());
        let report = StartReport { entries_replayed: applications.load(Ordering::Relaxed), view: start };
        report.log();
        let catalog = Self {
            shared: Arc::new(Shared {
                changes,
                options,
                environment,
                broker: OnceLock::new(),
                views,
                #[cfg(test)]
                stored_index: watched_index,
                #[cfg(test)]
                report,
                tasks,
                stop,
            }),
            conditions: None,
            actor: None,
        };
        let broker = catalog.register(identity).await.map_err(OpenError::Join)?;
        catalog.shared.broker.get_or_init(|| broker);
        Ok(catalog)
    }

    /// This node.
    ///
    /// # Panics
    /// Never of a catalog that [`Self::open`] returned.
    #[must_use]
    pub fn broker(&self) -> BrokerId {
        *self.shared.broker.get().expect("opening registers the broker")
    }

    /// The members of the catalog's own group; replica and node have the same number.
    #[must_use]
    pub fn members(&self) -> GroupMembership {
        self.shared.changes.group.members()
    }

    /// The newest view.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.shared.views.borrow().clone()
    }

    /// Watches the view. A view that is replaced before the watcher looks is skipped.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<View>> {
        self.shared.views.clone()
    }

    /// The caller of `Authorization: Bearer KEY`; none for a text that is no live key. Constant-time in the secret.
    #[must_use]
    pub fn authenticate(&self, key: &str) -> Option<Tenant> {
        key::authenticate(&self.shared.views.borrow(), key, self.now())
    }

    /// False once the key of `tenant` is revoked or has expired.
    #[must_use]
    pub fn is_live(&self, tenant: Tenant) -> bool {
        self.shared.views.borrow().key(tenant.key()).is_some_and(|key| key.is_live(self.now()))
    }

    /// A handle whose changes are one request of `tenant`: with the same request they are made once, within 24 h and the
    /// account's last 1,000 requests; a repeat is answered with the object of the first, as it is then.
    #[must_use]
    pub fn for_request(&self, tenant: Tenant, request: RequestId) -> Self {
        self.with_conditions(tenant, |conditions| conditions.request = Some(request))
    }

    /// A handle that deletes, pauses and resumes only what stands at `revision`.
    #[must_use]
    pub fn expecting(&self, tenant: Tenant, revision: u64) -> Self {
        self.with_conditions(tenant, |conditions| conditions.expected_revision = Some(revision))
    }

    /// A handle whose changes are in the audit log under the key of `tenant`, like every change that names a tenant.
    #[must_use]
    pub fn by(&self, tenant: Tenant) -> Self {
        Self { actor: Some(Actor { account: tenant.account(), key: tenant.key() }), ..self.clone() }
    }

    fn with_conditions(&self, tenant: Tenant, set: impl FnOnce(&mut Conditions)) -> Self {
        let account = tenant.account();
        let none = Conditions { account, expected_revision: None, request: None };
        let mut conditions = self.conditions.clone().unwrap_or(none);
        set(&mut conditions);
        Self { conditions: Some(conditions), ..self.clone() }
    }

    /// True if this handle's request was carried out before, so that its conditions are not to be looked at again.
    #[must_use]
    pub fn is_repeat(&self) -> bool {
        let Some(Conditions { account, request: Some(request), .. }) = &self.conditions else { return false };
        let now = self.now();
        let view = self.view();
        let record = view.account(*account).and_then(|account| account.requests.get(&request.id));
        record.is_some_and(|record| record.is_kept(now))
    }

    #[cfg(test)]
    pub(crate) fn start_report(&self) -> &StartReport {
        &self.shared.report
    }

    /// Stops the group and writes the last change to the view.
    pub async fn shutdown(&self) {
        let Shared { changes, tasks, stop, .. } = &*self.shared;
        let drained = members::replicas_on(&self.view().cluster.drained);
        changes.group.hand_over(&drained).await;
        changes.group.shutdown().await;
        stop.cancel();
        tasks.close();
        tasks.wait().await;
    }

    /// True if this node makes the changes, so that its catalog shows all that were acknowledged.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.shared.changes.group.leads()
    }

    /// The node that makes the changes; none during an election.
    #[must_use]
    pub fn leader(&self) -> Option<BrokerId> {
        let role = *self.shared.changes.group.role().borrow();
        match role {
            Role::Leader { .. } => Some(self.broker()),
            Role::Follower { leader } => Some(BrokerId(leader.0)),
            Role::Unknown | Role::LeaseExpired { .. } | Role::Failed => None,
        }
    }

    /// Gives the leadership of the catalog's group to the replica on `to`.
    ///
    /// # Errors
    /// If this node does not lead, or the other one cannot take over at once.
    pub async fn offer_leadership(&self, to: BrokerId) -> Result<(), LeadershipError> {
        self.shared.changes.group.offer_leadership(ReplicaId(to.0)).await
    }

    /// This node's part in the catalog's group.
    #[must_use]
    pub fn role(&self) -> watch::Receiver<Role> {
        self.shared.changes.group.role()
    }

    /// Returns when this node's catalog shows every change that was acknowledged before the call, through whatever node.
    /// Free at the leader.
    ///
    /// # Errors
    /// [`ChangeError::Unavailable`] if no leader answers within 2 s.
    pub async fn ensure_linearizable(&self) -> Result<(), ChangeError> {
        self.shared.changes.ensure_linearizable().await
    }

    /// Upper bound of the age of an acknowledged change that this node does not know.
    #[must_use]
    pub fn staleness(&self) -> Duration {
        if self.leads() { Duration::ZERO } else { self.shared.changes.current_at.lock().elapsed() }
    }

    fn now(&self) -> Timestamp {
        Timestamp(self.shared.environment.clock().unix_ms())
    }

    #[cfg(test)]
    fn state(&self) -> crate::state::State {
        self.shared.changes.group.read(|machine| machine.state.clone())
    }

    /// Makes one change. Answers when the change is applied and `view` shows it.
    async fn change(&self, change: Change) -> Result<Changed, ChangeError> {
        let command = Command::new(self.now(), change).under(self.conditions.clone()).by(self.actor);
        self.shared.changes.make(&command).await
    }
}

async fn open_group(
    host: &Host,
    log: fanfare_log::Log,
    machine: Machine,
    options: &CatalogOptions,
) -> Result<Group<Machine>, OpenError> {
    let node = host.store().identity().node;
    let replica = ReplicaId(node);
    let alone = || vec![Member { replica, node, address: String::new() }];
    let founders = if options.founders.is_empty() { alone() } else { options.founders.clone() };
    let is_alone = founders.len() == 1;
    let options = GroupOptions {
        checkpoint_interval_ms: CHECKPOINT_INTERVAL_MS,
        snapshot_entries: options.snapshot_entries,
    };
    let group = Group::open(host, GROUP, replica, log, machine, options).await.map_err(OpenError::Group)?;
    let failed = || OpenError::Failed { reason: failure_of(&group) };
    if founders.iter().any(|founder| founder.replica == replica) {
        group.initialize(founders).await.map_err(|_| failed())?;
    }
    let mut role = group.role();
    loop {
        let decided =
            role.wait_for(|role| matches!(role, Role::Leader { .. } | Role::Follower { .. } | Role::Failed));
        match time::timeout(LEADER_WAIT, decided).await.map(|role| role.map(|role| *role)) {
            Ok(Ok(Role::Failed) | Err(_)) => return Err(failed()),
            // A leader has applied the first entry of its term, so every earlier entry too.
            Ok(Ok(_)) if group.ensure_linearizable().await.is_ok() => return Ok(group),
            Ok(Ok(_)) => time::sleep(RETRY).await,
            Err(_) if is_alone => return Err(OpenError::NoLeader { waited_s: LEADER_WAIT.as_secs() }),
            Err(_) => tracing::warn!(
                "the catalog has no leader: waiting for a majority of the cluster's nodes"
            ),
        }
    }
}

fn failure_of(group: &Group<Machine>) -> String {
    match group.failure() {
        Some(failure) => format!("{failure}; {}", failure.remedy()),
        None => "see the node's log for the cause".to_owned(),
    }
}

#[cfg(test)]
mod tests;
