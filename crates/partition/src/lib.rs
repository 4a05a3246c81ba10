//! One replicated log of events as the rest of Fanfare sees it: append, read, watch the high watermark, settle.
//!
//! Owns the formats of entries, commands and checkpoints, the pure state machine over them, and the one task that
//! writes. It delivers nothing, parses no event, and acknowledges an event only after its entry is applied.

mod batch;
mod budgets;
mod cursor;
mod error;
mod partition;
mod positions;
mod quota;
mod redrive;
mod repair;
mod sink_leases;

mod admission;
mod append_clock;
mod append_order;
mod append_queue;
mod append_rate;
mod command;
mod command_proposer;
mod completion;
mod disk_condition;
mod entry;
mod filler;
mod forwarding;
mod queued_append;
mod writer;

mod dedup;
mod machine;
mod state;

mod index_keys;
mod reader;
mod retention_policy;

/// Leadership of a partition on this node, and the members of its group.
pub use fanfare_raft::{GroupMembership, LeaderLease, LeadershipError, Member, Role};

pub(crate) use self::error::CodecError;
pub use self::{
    append_order::AppendOrder,
    append_rate::{AppendLimit, AppendLimits},
    batch::{RecordBatch, RecordBatchBuilder, RecordHeader, StoredBatch, StoredEvent},
    budgets::{Budgets, MemoryLimits},
    completion::{Appended, PendingAppend},
    cursor::{
        Advance, Attach, AttachedFilter, Attachment, Counters, CursorAdvance, CursorRecord, DeliveryState,
        OutageReason, Outcome, ParkedKey, Reason, RecordChange, SinkOutage, SubscriptionCounters,
    },
    disk_condition::{DiskCondition, disk_reserve_bytes},
    error::{AppendError, CommandError, OpenError, ReadError, Refusal},
    index_keys::{LabelIndex, RecordLabels},
    partition::{
        Partition, PartitionOptions,
        open::{PartitionReplica, log_name},
    },
    positions::Positions,
    quota::Quota,
    reader::{AccountFilter, BackwardChunk, BackwardRead, ReadChunk},
    redrive::{Redrive, RedriveKind, RedriveProgress, RedriveState, StartRedrive, Withdrawals},
    repair::{DamageReport, DamagedRange, accept_loss, survey_damage},
    sink_leases::{LeaseMethod, LeaseRequest, SinkLease, SinkLeases},
};
