//! A replicated event log with operations to append, read, watch the high watermark and settle events.
//!
//! This crate defines the entry, command and checkpoint formats, the deterministic state machine, and the writer task.
//! It does not parse or deliver events. An event is acknowledged only after its entry has been applied.
//!
//! Start with the [`Partition`] handle. Then follow an event through the modules: `format` encodes it, `append`
//! proposes it, `machine` applies the committed entry to `state`, and `read` returns it.

mod error;
mod partition;

mod format;

mod append;

mod machine;
mod state;

mod read;

mod budgets;
mod repair;
mod retention_policy;
mod sink_leases;

/// Leadership of a partition on this node, and the members of its group.
pub use fanfare_raft::{GroupMembership, LeaderLease, LeadershipError, Member, Role};

pub(crate) use self::error::CodecError;
pub use self::{
    append::{
        completion::{Appended, PendingAppend},
        disk_condition::{DiskCondition, disk_reserve_bytes},
        order::AppendOrder,
        quota::Quota,
        rate::{AppendLimit, AppendLimits},
    },
    budgets::{Budgets, MemoryLimits},
    error::{AppendError, CommandError, OpenError, ReadError, Rejection},
    format::{
        batch::{RecordBatch, RecordBatchBuilder, RecordHeader, StoredBatch, StoredEvent},
        index_keys::{LabelIndex, RecordLabels},
    },
    partition::{
        Partition, PartitionOptions,
        open::{PartitionReplica, log_name},
    },
    read::{
        positions::Positions,
        reader::{AccountFilter, BackwardChunk, BackwardRead, ReadChunk},
    },
    repair::{DamageReport, DamagedRange, accept_loss, inspect_damage},
    sink_leases::{LeaseMethod, LeaseRequest, SinkLease, SinkLeases},
    state::{
        cursor::{
            Advance, Attach, AttachedFilter, Attachment, Counters, CursorAdvance, CursorRecord,
            DeliveryState, OutageReason, Outcome, ParkedKey, Reason, RecordChange, SinkOutage,
            SubscriptionCounters,
        },
        redrive::{Redrive, RedriveKind, RedriveProgress, RedriveState, StartRedrive, Withdrawals},
    },
};
