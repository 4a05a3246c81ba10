//! Opens a partition's log and Raft group and starts its writer. A damaged replica is reset if it has
//! peers, and otherwise opens as unavailable.

use std::{ops::Range, sync::Arc, time::Duration};

use fanfare_log::{Log, RollPolicy, Store};
use fanfare_model::{Offset, PartitionId, ReplicaId, Stream};
use fanfare_raft::{Group, GroupFailure, GroupId, GroupOptions, Host, Member, Role, reset_replica};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{Backing, OpenPartition, Partition, PartitionOptions, UnavailablePartition};
use crate::{
    Budgets, OpenError, Positions, SinkLeases,
    append::{
        admission::Admission,
        clock::AppendClock,
        command_proposer::CommandProposer,
        dedup::HashSeed,
        disk_condition::disk_reserve_bytes,
        forwarding::{self, ForwardingParts},
        queue::AppendQueue,
        quota::{GrowthCredit, Quotas},
        rate::AppendRateLimiter,
        writer::{Writer, WriterParts},
    },
    error::offsets_lost,
    format::index_keys,
    machine::{Machine, MachineParts},
    read::reader::{Reader, ReaderParts},
    retention_policy::RetentionPolicy,
};

/// Maximum number of batches queued for the writer. Admission control limits their total size.
const QUEUE_BATCHES_MAX: usize = 16_384;
/// A segment rolls when its oldest event is older than the retention period divided by this, or than `ROLL_AGE_MS_MIN`
/// if that is longer.
const ROLL_SHARE_OF_RETENTION: u64 = 24;
const ROLL_AGE_MS_MIN: u64 = 10 * 60 * 1_000;
/// The remedy to report when other nodes have replicas of the partition.
const REBUILT: &str = "The replica will be rebuilt from the other nodes. Until then, use another node";
const FIRST_LEADER_WAIT: Duration = Duration::from_secs(2);

/// One replica of a partition, and the members of its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionReplica {
    pub partition: PartitionId,
    pub replica: ReplicaId,
    /// The initial members, including this replica. Must be identical on every node that bootstraps the partition.
    ///
    /// A replica with a non-empty log takes its membership from the log instead. An empty list means that the replica
    /// joins an existing group and waits for the leader to add it.
    pub initial_members: Vec<Member>,
}

impl PartitionReplica {
    /// Describes an unreplicated partition on the node of `host`.
    #[must_use]
    pub fn alone(partition: PartitionId, replica: ReplicaId, host: &Host) -> Self {
        let node = host.store().identity().node;
        Self { partition, replica, initial_members: vec![Member { replica, node, address: String::new() }] }
    }
}

/// Damage found while opening.
struct Damage {
    detail: String,
    /// What the operator should do, or `None` if `accept-loss` applies.
    remedy: Option<&'static str>,
    /// Empty if the offsets are unknown.
    offsets: Range<Offset>,
}

/// The reason why a partition did not open.
enum Failure {
    /// The problem is limited to this partition's files or entries, so the node continues without it.
    Damaged(Damage),
    Error(OpenError),
}

impl Partition {
    /// Opens or creates a replica, without waiting for a leader. Rejects a log that belongs to another replica.
    ///
    /// If the log or checkpoint is damaged, a replica that has peers is reset and rebuilt from them. Any other opens as
    /// unavailable. Appends then fail with `Damaged`, and reads fail with `DataLoss`, which describes the remedy.
    ///
    /// # Errors
    /// If the log or group cannot be opened for a reason other than damage, such as a full disk.
    ///
    /// # Panics
    /// If there are initial members and this replica is not one of them.
    pub async fn open(
        replica: PartitionReplica,
        host: &Host,
        options: PartitionOptions,
        budgets: &Budgets,
        tasks: TaskTracker,
    ) -> Result<Self, OpenError> {
        let id = replica.partition;
        let open =
            || Box::pin(Self::try_open(replica.clone(), host, options.clone(), budgets, tasks.clone()));
        let mut opened = open().await;
        if let Err(Failure::Damaged(Damage { detail, remedy: None, .. })) = &opened {
            let reset = reset_replica(host, GroupId::Partition(id)).await;
            if reset.map_err(|source| OpenError::Group { partition: id, source })? {
                tracing::warn!(partition = %id, detail, "the replica is damaged; moved its files to quarantine");
                opened = open().await;
            }
        }
        match opened {
            Ok(partition) => Ok(partition),
            Err(Failure::Damaged(damage)) => Ok(Self::unavailable(id, host.store(), damage)),
            Err(Failure::Error(error)) => Err(error),
        }
    }

    async fn try_open(
        replica: PartitionReplica,
        host: &Host,
        options: PartitionOptions,
        budgets: &Budgets,
        tasks: TaskTracker,
    ) -> Result<Self, Failure> {
        let id = replica.partition;
        let store = host.store();
        let environment = host.environment();
        let hash_seed = HashSeed::new(environment.random().as_ref());
        let budget = Arc::new(budgets.share());
        let machine = Machine::new(MachineParts {
            stream: id.stream,
            dedup_window_ms: options.dedup_window_ms,
            budget: budget.clone(),
            hash_seed,
        });
        let (positions, attachment_changes) = (machine.watch_positions(), machine.watch_attachment_changes());
        let has_others = replica.initial_members.len() != 1;
        let group = open_group(replica, host, &options, machine).await?;
        let admission = Arc::new(Admission::new(budget.clone()));
        let newest = group.read(Machine::last_time);
        let append_clock = Arc::new(AppendClock::new(id, environment.clone(), group.role(), newest));
        let (writer, requests) = mpsc::channel(QUEUE_BATCHES_MAX);
        let (forwarder, waiting) = mpsc::channel(QUEUE_BATCHES_MAX);
        let (stop, writer_finished) = (CancellationToken::new(), CancellationToken::new());
        let retention = RetentionPolicy { age_ms: options.retention_ms, bytes_max: options.retention_bytes };
        let credit = Arc::new(GrowthCredit::default());
        credit.grant(retention.credit_bytes(&group.log().segments()), false);
        let limits = budgets.append_limits().filter(|_| id.stream == Stream::Events);
        let parts = WriterParts {
            id,
            group: group.clone(),
            store: store.clone(),
            append_clock: append_clock.clone(),
            admission: admission.clone(),
            forwarder: forwarder.clone(),
            hash_seed,
            quotas: options.quota.map(|of_stream| Quotas {
                of_stream,
                credit: credit.clone(),
                of_accounts: limits.clone(),
                operators: budgets.append_limits().filter(|_| id.stream == Stream::Audit),
            }),
            entry_bytes_max: options.entry_bytes_max as usize,
            disk_reserve_bytes: disk_reserve_bytes(options.segment_bytes),
            tasks: tasks.clone(),
        };
        tasks.spawn(Writer::new(parts, requests, stop.clone(), writer_finished.clone()).run());
        let role = group.role();
        let appends = AppendQueue {
            id,
            group: group.clone(),
            role: role.clone(),
            admission,
            rate: Arc::new(AppendRateLimiter::new(limits)),
            writer,
            forwarder,
            stop: stop.clone(),
        };
        let commands = CommandProposer { id, group: group.clone(), role, append_clock };
        let session = environment.random().next_u64();
        let (sink_leases, leases) = SinkLeases::new(group.clone());
        forwarding::start(&appends, &commands, ForwardingParts { waiting, leases, session, tasks });
        let reader = ReaderParts {
            id,
            has_labels: options.labels.is_some(),
            environment: environment.clone(),
            budget,
            operator_hint: if has_others { REBUILT.to_owned() } else { operator_hint(id, store) },
        };
        let open = OpenPartition {
            positions,
            attachment_changes,
            appends,
            commands,
            sink_leases,
            reader: Reader::new(group.clone(), reader),
            retention,
            quota: options.quota,
            credit,
            writer_finished,
            _stop_on_drop: stop.drop_guard(),
            group,
        };
        Ok(Self { id, backing: Backing::Open(Arc::new(open)) })
    }

    fn unavailable(id: PartitionId, store: &Store, damage: Damage) -> Self {
        let detail = damage.describe(id, store);
        tracing::error!(
            partition = %id,
            detail,
            "the partition is unavailable; its log was not truncated, and other partitions are unaffected",
        );
        let unavailable = UnavailablePartition {
            detail,
            offsets: damage.offsets,
            role: watch::Sender::new(Role::Failed),
            positions: watch::Sender::new(Positions::default()),
            attachment_changes: watch::Sender::new(0),
        };
        Self { id, backing: Backing::Unavailable(Arc::new(unavailable)) }
    }
}

/// Returns recovery instructions for the operator of a damaged partition.
pub(crate) fn operator_hint(id: PartitionId, store: &Store) -> String {
    let dir = store.dir().display();
    format!(
        "Stop the node, then either restore the data directory from a backup, or discard the unreadable data and keep the \
         rest with: fanfare log accept-loss --data-dir {dir} --partition {id}"
    )
}

impl Damage {
    /// Describes the damage, the lost offsets and the remedy for the operator.
    fn describe(&self, id: PartitionId, store: &Store) -> String {
        let remedy = self.remedy.map_or_else(|| operator_hint(id, store), str::to_owned);
        format!("{}{}. {remedy}", self.detail, offsets_lost(&self.offsets))
    }
}

impl Failure {
    fn of_log(id: PartitionId, error: fanfare_log::OpenError) -> Self {
        match damage_of_log(&error) {
            Some(damage) => Self::Damaged(damage),
            None => Self::Error(OpenError::Log { partition: id, source: error }),
        }
    }

    fn of_group(id: PartitionId, error: fanfare_raft::OpenError) -> Self {
        match error {
            fanfare_raft::OpenError::Log { source, .. } if damage_of_log(&source).is_some() => {
                Self::of_log(id, source)
            }
            fanfare_raft::OpenError::Unusable { failure, offsets, .. } => {
                let remedy = match failure {
                    GroupFailure::Damaged { .. } => None,
                    GroupFailure::Entry { .. }
                    | GroupFailure::State { .. }
                    | GroupFailure::Diverged { .. }
                    | GroupFailure::AppliedTruncated { .. } => Some(failure.remedy()),
                };
                let offsets = Offset(offsets.start)..Offset(offsets.end);
                Self::Damaged(Damage { detail: failure.to_string(), remedy, offsets })
            }
            source => Self::Error(OpenError::Group { partition: id, source }),
        }
    }
}

/// Returns the damage that a log error describes, or `None` for other errors.
fn damage_of_log(error: &fanfare_log::OpenError) -> Option<Damage> {
    let offsets = match error {
        fanfare_log::OpenError::Corrupt { first_offset, end_offset, .. } => {
            Offset(*first_offset)..Offset(*end_offset)
        }
        _ => Offset::ZERO..Offset::ZERO,
    };
    error.is_damage().then(|| Damage { detail: error.to_string(), remedy: None, offsets })
}

/// Opens the log and the group. Bootstraps the group with the initial members if the log is empty.
async fn open_group(
    replica: PartitionReplica,
    host: &Host,
    options: &PartitionOptions,
    machine: Machine,
) -> Result<Group<Machine>, Failure> {
    let PartitionReplica { partition: id, replica, initial_members } = replica;
    let log = open_log(id, replica, host, options).await.map_err(|error| Failure::of_log(id, error))?;
    let is_new = log.bounds().last.is_none() && log.vote().is_none();
    let group_options = GroupOptions {
        checkpoint_interval_ms: options.checkpoint_interval_ms,
        snapshot_entries: u64::MAX,
        disk_reserve_bytes: disk_reserve_bytes(options.segment_bytes),
    };
    let group_id = GroupId::Partition(id);
    let group = Group::open(host, group_id, replica, log, machine, group_options).await;
    let group = group.map_err(|error| Failure::of_group(id, error))?;
    if is_new && !initial_members.is_empty() {
        wait_for_preferred_leader(&group, id, &initial_members).await;
        // All initial members write the same membership, so they form one group whichever initializes first.
        let initialized = group.initialize(initial_members).await;
        initialized.map_err(|error| {
            let reason = format!("bootstrap the group with its initial members: {error}");
            Failure::of_group(id, fanfare_raft::OpenError::Group { group: group_id, reason })
        })?;
    }
    Ok(group)
}

/// Spreads initial leadership round-robin across a stream's partitions. Every member except the preferred leader waits
/// briefly before it initializes the group.
async fn wait_for_preferred_leader(group: &Group<Machine>, id: PartitionId, initial_members: &[Member]) {
    let first = initial_members[usize::from(id.index) % initial_members.len()].replica;
    if first != group.replica() {
        let mut role = group.role();
        let led = role.wait_for(|role| matches!(role, Role::Follower { .. }));
        drop(timeout(FIRST_LEADER_WAIT, led).await);
    }
}

async fn open_log(
    id: PartitionId,
    replica: ReplicaId,
    host: &Host,
    options: &PartitionOptions,
) -> Result<Log, fanfare_log::OpenError> {
    let age_ms = (options.retention_ms / ROLL_SHARE_OF_RETENTION).max(ROLL_AGE_MS_MIN);
    let roll = RollPolicy { segment_bytes: options.segment_bytes, age_ms };
    let store = host.store().clone();
    let keys = index_keys::of(options.labels);
    let opening = host.environment().run_blocking(move || {
        let log = store.open_log(&log_name(id), replica.0, roll)?;
        if let Err(error) = log.start_index(keys) {
            tracing::warn!(
                partition = %id, %error,
                "failed to open the account and event index; event lookups will be slow",
            );
        }
        Ok(log)
    });
    opening.await
}

/// Returns the name of the partition's log in the data directory, such as `events-3`.
#[must_use]
pub fn log_name(id: PartitionId) -> String {
    GroupId::Partition(id).to_string()
}
