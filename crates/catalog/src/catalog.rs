//! The [`Catalog`] handle: opening the replicated catalog, reading it and proposing changes.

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
    reset_replica,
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
/// A checkpoint rewrites the whole catalog, whereas the stored view is updated incrementally. Checkpoints are therefore
/// needed only to bound the startup time when there is no stored view.
const CHECKPOINT_INTERVAL_MS: u64 = 600_000;
const SEGMENT_BYTES: u64 = 4 << 20;
const LEADER_WAIT: Duration = Duration::from_secs(30);

/// The configuration of the catalog.
#[derive(Clone, Debug)]
pub struct CatalogOptions {
    /// The initial members of the catalog's Raft group, identical on every node. An initial member's replica ID and
    /// broker ID equal its node number. A node that is not listed joins the existing group. Empty in a single-node
    /// deployment.
    pub initial_members: Vec<Member>,
    /// The maximum size of one schema document.
    pub schema_bytes_max: u64,
    /// The number of partitions in the `events` stream.
    pub partitions: u16,
    /// The number of log entries between periodic snapshots.
    pub snapshot_entries: u64,
    /// The keys for encryption at rest. Must be the same on every node.
    pub encryption_keys: EncryptionKeys,
}

impl Default for CatalogOptions {
    fn default() -> Self {
        Self {
            initial_members: Vec::new(),
            schema_bytes_max: 256 << 10,
            partitions: 12,
            snapshot_entries: 10_000,
            encryption_keys: EncryptionKeys::default(),
        }
    }
}

/// How the state was recovered at startup.
#[derive(Clone, Debug)]
pub(crate) struct StartReport {
    /// The number of commands replayed from the log, excluding those already in the checkpoint or stored view.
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
    /// The preconditions for changes made through this handle.
    conditions: Option<Conditions>,
    /// The caller to record in the audit log. `None` for the node's own changes.
    actor: Option<Actor>,
}

struct Shared {
    changes: ChangeProposer,
    options: CatalogOptions,
    environment: Environment,
    /// This node's ID. Set before [`Catalog::open`] returns.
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
    /// Opens the catalog, and waits until the group has a leader and all acknowledged changes are applied locally. In a
    /// cluster, this waits for a quorum. `storage` holds the stored view, which is rebuilt if it is missing, stale or
    /// corrupt. In a cluster, a damaged log is rebuilt from the other nodes.
    ///
    /// # Errors
    /// Fails if the log or the group cannot be opened, re-encryption fails, a single node does not become leader in
    /// time, `storage` is not writable, or this node cannot be registered.
    pub async fn open(host: &Host, storage: ViewStorage, options: CatalogOptions) -> Result<Self, OpenError> {
        let open = || Box::pin(Self::try_open(host, storage.clone(), options.clone()));
        let damage = match open().await {
            Err(error) if error.is_damage() => error,
            opened => return opened,
        };
        if !reset_replica(host, GROUP).await.map_err(OpenError::Group)? {
            return Err(damage);
        }
        let error = &damage as &dyn std::error::Error;
        tracing::warn!(error, "the catalog's replica is damaged; moved its files to quarantine");
        open().await
    }

    async fn try_open(host: &Host, storage: ViewStorage, options: CatalogOptions) -> Result<Self, OpenError> {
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
        // `open_group` has just confirmed with the leader that this replica is up to date.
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

    /// Returns this node's ID.
    ///
    /// # Panics
    /// Never panics on a catalog returned by [`Self::open`].
    #[must_use]
    pub fn broker(&self) -> BrokerId {
        *self.shared.broker.get().expect("opening registers the broker")
    }

    /// Returns the members of the catalog's Raft group. Replica IDs equal node IDs.
    #[must_use]
    pub fn members(&self) -> GroupMembership {
        self.shared.changes.group.members()
    }

    /// Returns the latest view.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        self.shared.views.borrow().clone()
    }

    /// Subscribes to view changes. A slow receiver skips intermediate views.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<View>> {
        self.shared.views.clone()
    }

    /// Returns the tenant for a valid bearer key, or `None`. The secret is compared in constant time.
    #[must_use]
    pub fn authenticate(&self, key: &str) -> Option<Tenant> {
        key::authenticate(&self.shared.views.borrow(), key, self.now())
    }

    /// Returns `false` once the tenant's key has expired or been revoked.
    #[must_use]
    pub fn is_live(&self, tenant: Tenant) -> bool {
        self.shared.views.borrow().key(tenant.key()).is_some_and(|key| key.is_live(self.now()))
    }

    /// Returns a handle whose changes are idempotent. A retry of the request returns the current state of the object
    /// that the first attempt affected. Request IDs are retained for 24 hours, up to 1,000 per account.
    #[must_use]
    pub fn for_request(&self, tenant: Tenant, request: RequestId) -> Self {
        self.with_conditions(tenant, |conditions| conditions.request = Some(request))
    }

    /// Returns a handle that changes an object only if it is at `revision`. The `update_*` methods ignore this, because
    /// they take the expected revision as an argument.
    #[must_use]
    pub fn expecting(&self, tenant: Tenant, revision: u64) -> Self {
        self.with_conditions(tenant, |conditions| conditions.expected_revision = Some(revision))
    }

    /// Returns a handle whose changes are attributed to the tenant's key in the audit log. Methods that take a tenant
    /// do this automatically.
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

    /// Returns whether this handle's request was already executed. If so, its preconditions must not be checked again.
    #[must_use]
    pub fn is_repeat(&self) -> bool {
        let Some(Conditions { account, request: Some(request), .. }) = &self.conditions else { return false };
        let now = self.now();
        let view = self.view();
        let record = view.account(*account).and_then(|account| account.requests.get(&request.id));
        record.is_some_and(|record| record.is_kept(now))
    }

    /// Returns whether this handle's request wrote the object that a change returned at `revision`. This is false for a
    /// retry if the object has changed since the first attempt. It is always true for a handle without a request ID.
    #[must_use]
    pub fn request_wrote(&self, revision: u64) -> bool {
        let Some(Conditions { account, request: Some(request), .. }) = &self.conditions else { return true };
        let view = self.view();
        let record = view.account(*account).and_then(|account| account.requests.get(&request.id));
        record.is_some_and(|record| record.revision == revision)
    }

    #[cfg(test)]
    pub(crate) fn start_report(&self) -> &StartReport {
        &self.shared.report
    }

    /// Hands over leadership, stops the group and flushes the stored view.
    pub async fn shutdown(&self) {
        let Shared { changes, tasks, stop, .. } = &*self.shared;
        let drained = members::replicas_on(&self.view().cluster.drained);
        changes.group.hand_over(&drained).await;
        changes.group.shutdown().await;
        stop.cancel();
        tasks.close();
        tasks.wait().await;
    }

    /// Returns whether this node is the catalog leader, and therefore has every acknowledged change.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.shared.changes.group.leads()
    }

    /// Returns the catalog leader, or `None` during an election.
    #[must_use]
    pub fn leader(&self) -> Option<BrokerId> {
        let role = *self.shared.changes.group.role().borrow();
        match role {
            Role::Leader { .. } => Some(self.broker()),
            Role::Follower { leader } => Some(BrokerId(leader.0)),
            Role::Unknown | Role::LeaseExpired { .. } | Role::Failed => None,
        }
    }

    /// Transfers leadership of the catalog's group to the node `to`.
    ///
    /// # Errors
    /// Fails if this node is not the leader, or the target cannot take over immediately.
    pub async fn offer_leadership(&self, to: BrokerId) -> Result<(), LeadershipError> {
        self.shared.changes.group.offer_leadership(ReplicaId(to.0)).await
    }

    /// See [`Group::scrub`].
    pub async fn scrub(&self, bytes_per_second: u32) {
        self.shared.changes.group.scrub(bytes_per_second).await;
    }

    /// See [`Group::hand_over_if_damaged`].
    pub async fn hand_over_if_damaged(&self) {
        self.shared.changes.group.hand_over_if_damaged().await;
    }

    /// Subscribes to this node's role in the catalog's group.
    #[must_use]
    pub fn role(&self) -> watch::Receiver<Role> {
        self.shared.changes.group.role()
    }

    /// Waits until this node has applied every change that any node acknowledged before the call. Costs nothing on the
    /// leader.
    ///
    /// # Errors
    /// [`ChangeError::Unavailable`] if no leader responds within 2 seconds.
    pub async fn ensure_linearizable(&self) -> Result<(), ChangeError> {
        self.shared.changes.ensure_linearizable().await
    }

    /// Returns an upper bound on the age of any acknowledged change that this node has not applied.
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

    /// Proposes a change, and waits until it is applied and visible in `view`.
    async fn change(&self, change: Change) -> Result<Changed, ChangeError> {
        let command = Command::new(self.now(), change).under(self.conditions.clone()).by(self.actor);
        self.shared.changes.submit(&command).await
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
    let initial_members =
        if options.initial_members.is_empty() { alone() } else { options.initial_members.clone() };
    let is_alone = initial_members.len() == 1;
    let options = GroupOptions {
        checkpoint_interval_ms: CHECKPOINT_INTERVAL_MS,
        snapshot_entries: options.snapshot_entries,
        disk_reserve_bytes: 0,
    };
    let group = Group::open(host, GROUP, replica, log, machine, options).await.map_err(OpenError::Group)?;
    if initial_members.iter().any(|member| member.replica == replica)
        && group.initialize(initial_members).await.is_err()
    {
        return Err(close_failed(&group).await);
    }
    let mut role = group.role();
    loop {
        let decided =
            role.wait_for(|role| matches!(role, Role::Leader { .. } | Role::Follower { .. } | Role::Failed));
        match time::timeout(LEADER_WAIT, decided).await.map(|role| role.map(|role| *role)) {
            Ok(Ok(Role::Failed) | Err(_)) => return Err(close_failed(&group).await),
            // A leader has applied the first entry of its term, and therefore all earlier entries.
            Ok(Ok(_)) if group.ensure_linearizable().await.is_ok() => return Ok(group),
            Ok(Ok(_)) => time::sleep(RETRY).await,
            Err(_) if is_alone => return Err(OpenError::NoLeader { waited_s: LEADER_WAIT.as_secs() }),
            Err(_) => {
                tracing::warn!("the catalog has no leader: waiting for a majority of the cluster's nodes")
            }
        }
    }
}

/// Shuts down a group that failed during startup, and returns the error to report.
async fn close_failed(group: &Group<Machine>) -> OpenError {
    group.shutdown().await;
    match group.failure().cloned() {
        Some(failure) => OpenError::Failed(failure),
        None => OpenError::Stopped,
    }
}

#[cfg(test)]
mod tests;
