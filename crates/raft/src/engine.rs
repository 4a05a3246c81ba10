//! The configuration of openraft.
//!
//! [`entry`] defines its type parameters, and [`clock`] drives heartbeats and election timers.
//! [`runtime`] adapts tokio so that a simulation can seed the election timeouts.

pub(crate) mod entry;

pub(crate) mod clock;
pub(crate) mod runtime;

use std::sync::Arc;

use openraft::{Config, ConfigError, SnapshotPolicy};

use crate::{host::Timing, id::GroupId};

/// Limits a group's in-flight proposals to 64 MiB. A proposal takes one permit, plus one for every [`PERMIT_BYTES`] of
/// payload.
pub(crate) const PROPOSAL_PERMITS: u32 = 1024;
pub(crate) const PERMIT_BYTES: usize = 64 << 10;

/// Builds the openraft configuration for one group.
pub(crate) fn engine_config(group: GroupId, timing: Timing) -> Result<Arc<Config>, ConfigError> {
    let Timing { heartbeat_ms, election_min_ms, election_max_ms } = timing;
    // The longest gap between messages to a follower must stay below its election timeout.
    let silence_ms = heartbeat_ms + heartbeat_ms / 4 + 1;
    let heartbeat_min_ms = election_min_ms.saturating_sub(silence_ms + 1).min(heartbeat_ms / 2);
    let config = Config {
        cluster_name: group.to_string(),
        heartbeat_interval: heartbeat_ms,
        // An append also serves as a heartbeat.
        heartbeat_min_interval: Some(heartbeat_min_ms),
        election_timeout_min: election_min_ms,
        election_timeout_max: election_max_ms,
        // CheckQuorum: a leader that has lost its quorum pauses its heartbeats, so that followers that still receive
        // them can elect a new leader. Otherwise a one-way network partition would block writes indefinitely.
        quorum_loss_probe_interval: Some(2 * election_max_ms),
        // `CheckpointTask` triggers a snapshot when a durable checkpoint has a new base. The log is purged exactly to
        // it.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        purge_batch_size: 1,
        api_channel_size: Some(u64::from(PROPOSAL_PERMITS) * 2),
        enable_pre_vote: Some(true),
        // Enabled later, by `Replica::begin_elections`.
        enable_elect: false,
        // A restarted leader must win a new election, because its in-memory state for the previous term is gone.
        enable_leader_restore: Some(false),
        // A follower that was reset has lost entries that it acknowledged, and the leader must send them again.
        allow_log_reversion: Some(true),
        ..Config::default()
    };
    config.validate().map(Arc::new)
}
