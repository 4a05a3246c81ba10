//! Adapts our state machine to openraft: applies entries, replies to proposers, and builds and installs snapshots.
//!
//! This module tracks the applied position. The state machine and that position always change together, under the
//! `progress` lock.

use std::{io, sync::Arc};

use bytes::Bytes;
use fanfare_environment::{Bug, planted};
use fanfare_log::Log;
use futures_util::{Stream, StreamExt};
use openraft::{
    OptionalSend, RaftSnapshotBuilder,
    entry::RaftEntry,
    storage::{ApplyResponder, EntryResponder, RaftStateMachine},
};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    engine::entry::{
        AppliedEntry, LeaderId, LogId, Snapshot, SnapshotMeta, StoredMembership, Types, position_of,
    },
    failure::{FailureLatch, GroupFailure, MachineError},
    machine::{Anchor, ApplyMode, FailedEntry, Machine, Step},
    storage::{
        checkpoint::{Checkpoint, Checkpoints, effective_at},
        members::MembersRecord,
    },
};

/// Maximum number of entries applied under one write lock, which bounds how long readers wait.
pub(crate) const RUN_ENTRIES_MAX: usize = 64;

/// The log position that the state machine has reached.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    pub(crate) applied: Option<LogId>,
    pub(crate) next_offset: u64,
    /// Entries from this index onwards are applied in `Live` mode, and earlier ones in `Replay` mode.
    pub(crate) live_from: u64,
    /// Memberships in log order, starting with the one in effect at the last checkpoint's base.
    pub(crate) memberships: Vec<StoredMembership>,
}

impl Progress {
    /// Returns the progress recorded in a checkpoint.
    pub(crate) fn at(checkpoint: &Checkpoint) -> Self {
        Self {
            applied: Some(checkpoint.applied),
            next_offset: checkpoint.next_offset,
            live_from: checkpoint.live_from,
            memberships: checkpoint.memberships.clone(),
        }
    }

    fn mode_of(&self, index: u64) -> ApplyMode {
        if index >= self.live_from { ApplyMode::Live } else { ApplyMode::Replay }
    }

    fn note(&mut self, applied: AppliedPosition) {
        self.applied = Some(applied.log_id);
        self.next_offset = applied.end_offset;
        self.memberships.extend(applied.membership);
    }

    pub(crate) fn membership(&self) -> StoredMembership {
        self.memberships.last().cloned().unwrap_or_default()
    }
}

/// The position reached by applying one entry.
struct AppliedPosition {
    log_id: LogId,
    end_offset: u64,
    membership: Option<StoredMembership>,
}

/// Entries that are applied under one lock.
#[derive(Default)]
struct Run {
    steps: Vec<Step>,
    positions: Vec<AppliedPosition>,
    responders: Vec<Option<ApplyResponder<Types>>>,
}

impl Run {
    fn push(
        &mut self,
        (entry, responder): EntryResponder<Types>,
        mode: ApplyMode,
    ) -> Result<(), GroupFailure> {
        let log_id = entry.log_id();
        let membership =
            entry.get_membership().map(|membership| StoredMembership::new(Some(log_id), membership));
        let frame = entry.into_frame().map_err(|error| GroupFailure::Entry { index: log_id.index, error })?;
        self.positions.push(AppliedPosition { log_id, end_offset: frame.header.end_offset(), membership });
        self.steps.push(Step { frame, mode, wants_reply: responder.is_some(), reply: None });
        self.responders.push(responder);
        Ok(())
    }

    /// Checks that the entries continue from `progress` with increasing indexes and contiguous offsets. All offset
    /// computations rely on this.
    fn check_follows(&self, progress: &Progress) -> Result<(), GroupFailure> {
        let mut last_index = progress.applied.map(|last| last.index);
        let mut next_offset = progress.next_offset;
        for header in self.steps.iter().map(|step| &step.frame.header) {
            let (index, base_offset) = (header.position.index, header.base_offset);
            if last_index >= Some(index) || base_offset != next_offset || !header.has_offsets() {
                let count = header.count;
                let detail = format!(
                    "it has {count} offsets starting at {base_offset}, but offset {next_offset} is next after index {last_index:?}"
                );
                return Err(GroupFailure::Entry { index, error: MachineError::Invalid { detail } });
            }
            (last_index, next_offset) = (Some(index), header.end_offset());
        }
        Ok(())
    }
}

/// A replica's state machine and its applied position. Shared by openraft's worker, snapshot builders and the
/// checkpoint task.
pub(crate) struct Applier {
    pub(crate) machine: Arc<dyn Machine>,
    pub(crate) progress: Mutex<Progress>,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) log: Log,
    pub(crate) installed: Arc<Mutex<Option<Anchor>>>,
    pub(crate) members: Arc<MembersRecord>,
    /// The leader that created the last applied entry. A new leader may act once this is its own id and term.
    pub(crate) applied_leader: watch::Sender<Option<LeaderId>>,
    /// A state machine failure is recorded here while `progress` is held. The state is never published or saved
    /// afterwards.
    pub(crate) failure: FailureLatch,
}

impl Applier {
    /// Applies a run, stopping at the first failure, and replies to the proposers of the applied entries.
    pub(crate) fn apply_run(&self, entries: Vec<EntryResponder<Types>>) -> io::Result<()> {
        let mut progress = self.progress.lock();
        // The failed entry may have been partially applied, possibly by the startup replay before the engine reached
        // it.
        if let Some(failure) = self.failure.get() {
            return Err(self.fail(failure.clone()));
        }
        let mut run = Run::default();
        for (entry, responder) in entries {
            let mode = progress.mode_of(entry.log_id().index);
            run.push((entry, responder), mode).map_err(|failure| self.fail(failure))?;
        }
        // Validate first, because the state machine cannot undo an out-of-order entry.
        run.check_follows(&progress).map_err(|failure| self.fail(failure))?;
        let Run { mut steps, positions, responders } = run;
        let mut positions = positions.into_iter();
        let mut responders = responders.into_iter();
        let result = self.machine.apply_run(&mut steps, &mut |applied| {
            for ((step, applied_position), responder) in
                applied.iter_mut().zip(&mut positions).zip(&mut responders)
            {
                // Update the progress before replying, so that the proposer observes its entry as applied.
                progress.note(applied_position);
                let Step { frame, mode, .. } = &*step;
                tracing::trace!(group = self.checkpoints.file(), ?mode, header = ?frame.header, "applied");
                if let Some(responder) = responder {
                    let base_offset = step.frame.header.base_offset;
                    responder.send(AppliedEntry { base_offset, reply: step.reply.take() });
                }
            }
        });
        if let Err(FailedEntry { step, error }) = result {
            let index = steps[step].frame.header.position.index;
            return Err(self.fail(GroupFailure::Entry { index, error }));
        }
        let applied = progress.applied;
        // Announce only after applying, because a new leader may read the state as soon as its blank entry is
        // announced.
        drop(progress);
        if let Some(applied) = applied {
            self.announce(applied.leader_id);
        }
        Ok(())
    }

    /// Records the failure, unless one is already recorded, and returns an error that makes openraft stop the group. A
    /// caller that may have modified the state machine must hold `progress`.
    pub(crate) fn fail(&self, failure: GroupFailure) -> io::Error {
        let failure = self.failure.get_or_init(|| failure);
        io::Error::other(format!("{failure}; {}", failure.remedy()))
    }

    fn announce(&self, leader: LeaderId) {
        self.applied_leader.send_if_modified(|known| known.replace(leader) != Some(leader));
    }

    /// Captures the state and applied position atomically. Returns `None` if nothing has been applied or the state
    /// machine has failed.
    pub(crate) fn capture(&self) -> Option<Checkpoint> {
        let mut progress = self.progress.lock();
        // The failed entry or snapshot may have been partially applied.
        if matches!(self.failure.get(), Some(GroupFailure::Entry { .. } | GroupFailure::State { .. })) {
            return None;
        }
        let applied = progress.applied?;
        let (machine, anchor) = self.machine.capture();
        let mut checkpoint = Checkpoint {
            applied,
            next_offset: progress.next_offset,
            live_from: progress.live_from.max(applied.index + 1),
            memberships: Vec::new(),
            anchor,
            installed: false,
            machine: machine.into(),
        };
        let oldest = checkpoint.base().map_or(0, |base| base.position.index);
        let needed = effective_at(&progress.memberships, oldest).unwrap_or(0);
        checkpoint.memberships = progress.memberships[needed..].to_vec();
        progress.memberships.drain(..needed);
        Some(checkpoint)
    }

    async fn install(&self, meta: &SnapshotMeta, data: Bytes) -> io::Result<()> {
        let base =
            meta.last_log_id.ok_or_else(|| io::Error::other("install a snapshot: it has no log id"))?;
        let received = Checkpoint::decode(data).map_err(io::Error::other)?;
        let checkpoint = received.rebased(base, meta.last_membership.clone()).map_err(io::Error::other)?;

        // Record the membership before the state becomes durable. From then on this replica belongs to a multi-replica
        // group, and `accept-loss` must be rejected even if all its other files are damaged.
        self.members.note(meta.last_membership.membership()).await.map_err(io::Error::other)?;
        // Hold this until the save completes. Otherwise a checkpoint captured before the install could be saved after
        // it, replacing the installed state with one whose log entries have been purged.
        let _saving = self.checkpoints.saving.lock().await;
        {
            let mut progress = self.progress.lock();
            let is_forgotten = planted(Bug::SnapshotStateForgotten);
            let restored = if is_forgotten { Ok(()) } else { self.machine.restore(&checkpoint.machine) };
            restored.map_err(|error| {
                self.fail(GroupFailure::State { file: "a peer's snapshot".to_owned(), error })
            })?;
            // Update under the same lock, or a concurrent checkpoint could pair the new state with the old position.
            *progress = Progress::at(&checkpoint);
        }
        let position = position_of(base);
        // openraft purges next. The local log has no entry at `base`, so the purge takes the next offset from here.
        *self.installed.lock() = Some(Anchor { position, next_offset: checkpoint.next_offset });
        // The state must be durable before this returns, because openraft then purges the log up to `base`.
        self.checkpoints.save(checkpoint).await.map_err(io::Error::other)?;
        // Publish only after saving, so that a log start that a reader has observed survives a crash.
        self.machine.publish(position);
        self.announce(base.leader_id);
        let (group, index) = (self.checkpoints.file(), position.index);
        tracing::info!(group, index, "installed a snapshot from the leader");
        Ok(())
    }
}

/// Implements openraft's state machine and snapshot builder traits for an [`Applier`].
#[derive(Clone)]
pub(crate) struct Adapter(pub(crate) Arc<Applier>);

impl RaftStateMachine<Types> for Adapter {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let progress = self.0.progress.lock();
        Ok((progress.applied, progress.membership()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut runs = entries.ready_chunks(RUN_ENTRIES_MAX);
        while let Some(run) = runs.next().await {
            self.0.apply_run(run.into_iter().collect::<io::Result<Vec<_>>>()?)?;
        }
        Ok(())
    }

    /// Snapshots are built from the latest durable checkpoint. Only a forced snapshot may use the current state.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Self> {
        if !force {
            self.0.checkpoints.latest()?.base()?;
        } else if let Some(present) = self.0.capture() {
            self.0.checkpoints.adopt(present);
        }
        Some(self.clone())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Bytes) -> io::Result<()> {
        self.0.install(meta, snapshot).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.0.checkpoints.latest().and_then(|checkpoint| checkpoint.to_snapshot()))
    }
}

impl RaftSnapshotBuilder<Types> for Adapter {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let snapshot = self.0.checkpoints.latest().and_then(|checkpoint| checkpoint.to_snapshot());
        // openraft requests a snapshot when it starts on a purged log. The empty fallback is safe, because recovery has
        // already rejected a purged log that has no checkpoint.
        let of_nothing = || Snapshot { meta: SnapshotMeta::default(), snapshot: Bytes::new() };
        Ok(snapshot.unwrap_or_else(of_nothing))
    }
}
