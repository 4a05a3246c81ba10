//! The writer: one task per partition that combines queued batches into entries and completes their appends.
//!
//! The writer takes whatever has been queued, up to the maximum entry size, without waiting for more. It removes
//! duplicate events, proposes the rest in the leader's term, and builds the next entry while that one commits. Nothing
//! else proposes events, so within a term the writer can predict the offset of every event.
//!
//! Invariants:
//! - From before an entry is proposed until it is applied or fails, each of its event ids is in `inflight_ids` or in
//!   the dedup window. Two entries in flight therefore never contain the same id.
//! - The writer decides on batches one at a time. Once a batch has failed, later batches in the same sequence are
//!   rejected, even if the cause of the failure has gone away.

mod planned_ack;

use std::{collections::VecDeque, future::Future, pin::Pin, sync::Arc};

use fanfare_environment::{Bug, planted};
use fanfare_log::Store;
use fanfare_model::{AccountId, Offset, PartitionId};
use fanfare_raft::{Applied, Group, Proposal, ProposeError, Role};
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

use self::planned_ack::PlannedAck;
use crate::{
    AppendError, RecordBatch, RecordHeader,
    append::{
        admission::Admission,
        clock::AppendClock,
        dedup::{CommittedEvent, HashSeed, InflightIds},
        disk_condition::{DiskCondition, LeaderDisk},
        order::Route,
        queued::{Request, WaitingAppend, reject, role_error},
        quota::{AccountBytes, Quotas},
    },
    format::entry::{self, BuiltEntry, EntryBuilder},
    machine::Machine,
    state::{Reply, usage},
};

/// Maximum number of entries in flight. High enough to keep the disk busy while the next entry is built, and low enough
/// that many batches share an entry under load.
const INFLIGHT_ENTRIES_MAX: usize = 8;

pub(crate) struct WriterParts {
    pub(crate) id: PartitionId,
    pub(crate) group: Group<Machine>,
    pub(crate) store: Store,
    pub(crate) append_clock: Arc<AppendClock>,
    pub(crate) admission: Arc<Admission>,
    /// Receives the queued batches when this replica loses leadership.
    pub(crate) forwarder: mpsc::Sender<WaitingAppend>,
    pub(crate) hash_seed: HashSeed,
    pub(crate) quotas: Option<Quotas>,
    pub(crate) entry_bytes_max: usize,
    /// Events are rejected when less than this is free. The reserve is for votes, cursors and trims.
    pub(crate) disk_reserve_bytes: u64,
    pub(crate) tasks: TaskTracker,
}

pub(crate) struct Writer {
    parts: WriterParts,
    role: watch::Receiver<Role>,
    inbox: mpsc::Receiver<Request>,
    stop: CancellationToken,
    /// A batch that did not fit in the previous entry and will be first in the next one.
    deferred: Option<Request>,
    /// Proposed entries, oldest first; they resolve in this order.
    inflight: VecDeque<InflightEntry>,
    /// The term of every entry in `inflight`. Entries from different terms are never in flight together.
    term: u64,
    /// Set when an in-flight entry fails. Offsets cannot be predicted until the remaining entries have resolved.
    offsets_unknown: bool,
    /// Base offset of the next entry, assuming every in-flight entry applies.
    next_offset: Offset,
    inflight_ids: InflightIds,
    /// Bytes of the events in `inflight` and in the entry being built. Tracked only if there is a quota.
    inflight_usage: AccountBytes,
    disk: LeaderDisk,
    _finished: DropGuard,
}

type EntryOutcome = Pin<Box<dyn Future<Output = Result<Applied<Reply>, ProposeError>> + Send>>;

/// A proposed entry, or an empty stand-in for appends that only wait for earlier entries.
struct InflightEntry {
    outcome: EntryOutcome,
    has_events: bool,
    /// Predicted offset of the first event.
    base: Offset,
    identities: Vec<(AccountId, Vec<RecordHeader>)>,
    acks: Vec<PlannedAck>,
    size_bytes: u64,
}

enum Wake {
    Resolved(Result<Applied<Reply>, ProposeError>),
    Received(Option<Request>),
    Stopped,
}

impl Writer {
    pub(crate) fn new(
        parts: WriterParts,
        inbox: mpsc::Receiver<Request>,
        stop: CancellationToken,
        finished: CancellationToken,
    ) -> Self {
        Self {
            role: parts.group.role(),
            inflight_ids: InflightIds::new(parts.hash_seed),
            disk: LeaderDisk::new(parts.id, parts.store.clone(), parts.disk_reserve_bytes),
            parts,
            inbox,
            stop,
            deferred: None,
            inflight: VecDeque::new(),
            term: 0,
            offsets_unknown: false,
            next_offset: Offset::ZERO,
            inflight_usage: AccountBytes::default(),
            _finished: finished.drop_guard(),
        }
    }

    /// Runs until the inbox is closed or the writer is stopped, and all in-flight entries have resolved.
    pub(crate) async fn run(mut self) {
        let mut is_open = true;
        while is_open || self.deferred.is_some() || !self.inflight.is_empty() {
            if self.can_propose()
                && let Some(deferred) = self.deferred.take()
            {
                self.hand_over(deferred).await;
                continue;
            }
            let can_receive = is_open && self.can_propose();
            // Biased, so that resolved entries release their permits and ids before more batches are accepted. Every
            // arm is cancel safe: an outcome's future stays in its entry, and a request is either received or stays
            // queued.
            let wake = tokio::select! {
                biased;
                outcome = next_outcome(&mut self.inflight), if !self.inflight.is_empty() => Wake::Resolved(outcome),
                request = self.inbox.recv(), if can_receive => Wake::Received(request),
                () = self.stop.cancelled(), if !self.inbox.is_closed() => Wake::Stopped,
            };
            match wake {
                Wake::Resolved(outcome) => self.on_resolved(outcome),
                Wake::Received(Some(request)) => self.hand_over(request).await,
                Wake::Received(None) => is_open = false,
                Wake::Stopped => self.inbox.close(),
            }
        }
    }

    /// Returns true if another entry may be proposed. After a failure or the end of the term, all in-flight entries
    /// must resolve first, because the next entry's offsets are unknown until then.
    fn can_propose(&self) -> bool {
        // This includes an expired lease, so that queued batches are not held here until a quorum responds again.
        let same_term = || !self.offsets_unknown && self.role.borrow().elected_term() == Some(self.term);
        self.inflight.is_empty()
            || (self.inflight.len() < INFLIGHT_ENTRIES_MAX && same_term() && !self.was_interrupted())
    }

    /// Returns true if this replica leads again after its role changed with entries in flight. Raft may have rejected
    /// one of them in the meantime, and a new entry would overtake its retry.
    fn was_interrupted(&self) -> bool {
        let role = self.role.borrow();
        matches!(*role, Role::Leader { .. }) && role.has_changed()
    }

    async fn hand_over(&mut self, first: Request) {
        let requests = self.collect_requests(first);
        // Read the role once, so that the whole entry is built for one term. Raft rejects the proposal in any other
        // term.
        let role =
            if self.inflight.is_empty() { *self.role.borrow_and_update() } else { *self.role.borrow() };
        let Role::Leader { term } = role else { return self.pass_on(requests, role) };
        let condition = self.disk.condition();
        if condition != DiskCondition::Well {
            self.disk.start_leadership_transfer(&self.parts.group, &self.parts.tasks);
        }
        if condition == DiskCondition::Full || self.parts.group.is_quorum_full() {
            return reject(requests, &AppendError::DiskFull { partition: self.parts.id });
        }
        if self.inflight.is_empty() {
            // The role becomes `Leader` only after all entries from earlier terms are applied, so the high watermark is
            // the base offset of the next entry.
            self.term = term;
            self.offsets_unknown = false;
            self.next_offset = self.parts.group.read(|machine| machine.positions().high_watermark);
            assert!(
                self.inflight_ids.is_empty(),
                "invariant violation: event ids are in flight without an entry"
            );
        } else if term != self.term || self.was_interrupted() {
            // The role changed after `can_propose`, so offsets predicted from the in-flight entries may be wrong.
            let error = AppendError::NotLeader { partition: self.parts.id, leader: None };
            return reject(requests, &error);
        }
        let mut entry = EntryBuilder::default();
        let mut acks = Vec::with_capacity(requests.len());
        for request in requests {
            // Check now rather than at enqueue time, because an earlier batch in the sequence may have failed since.
            match request.completion.dispatch(Route::Local { term }, 0) {
                Ok(_) => acks.extend(self.plan_ack(request, &mut entry)),
                Err(error) => request.completion.complete(Err(error)),
            }
        }
        if acks.is_empty() {
            return;
        }
        let size_bytes = entry.size_bytes() as u64;
        if entry.count() == 0 {
            return self.queue_acks(acks);
        }
        self.propose(entry.finish(), acks, size_bytes).await;
    }

    /// Passes the batches, in order, to the forwarder for the next leader.
    fn pass_on(&self, requests: Vec<Request>, role: Role) {
        let error = role_error(self.parts.id, role);
        if role == Role::Failed {
            return reject(requests, &error);
        }
        for request in requests {
            if let Err(rejected) = self.parts.forwarder.try_send(WaitingAppend::new(request)) {
                rejected.into_inner().request.completion.complete(Err(error.clone()));
            }
        }
    }

    /// Returns `first` and the batches queued after it, up to the maximum entry size.
    fn collect_requests(&mut self, first: Request) -> Vec<Request> {
        let mut size_bytes = EntryBuilder::cost(&first.batch);
        let mut requests = vec![first];
        while size_bytes < self.parts.entry_bytes_max {
            let Ok(request) = self.inbox.try_recv() else { break };
            size_bytes += EntryBuilder::cost(&request.batch);
            if size_bytes > self.parts.entry_bytes_max {
                self.deferred = Some(request);
                break;
            }
            requests.push(request);
        }
        requests
    }

    /// Adds the batch's new events to the entry. If the batch is rejected, fails its append and returns `None`.
    fn plan_ack(&mut self, request: Request, entry: &mut EntryBuilder) -> Option<PlannedAck> {
        let Request { batch, permit, completion } = request;
        let mut ack = PlannedAck {
            completion,
            delta: entry.count(),
            has_new: false,
            duplicates: Vec::new(),
            conflicts: Vec::new(),
            refers_to_inflight: false,
            _permit: permit,
        };
        // This marks the new ids as in flight. Every return path must either add them to the entry or remove them.
        let repeated = self.repeated_events(&batch, entry.count(), &mut ack);
        let batch = if repeated.is_empty() { batch } else { batch.without(&repeated) };
        if batch.is_empty() {
            return Some(ack);
        }
        // Duplicates are not stored, so only new events count towards the quota.
        if let Err(error) = self.reserve_quota(&batch) {
            self.inflight_ids.remove(batch.account, &batch.records);
            ack.fail(&error);
            return None;
        }
        ack.has_new = true;
        entry.push(batch);
        Some(ack)
    }

    /// Adds the batch to the in-flight bytes if it fits in the account and stream quotas.
    ///
    /// Applied and in-flight bytes account for all usage, because nothing else proposes events in this term.
    fn reserve_quota(&mut self, batch: &RecordBatch) -> Result<(), AppendError> {
        let Some(quotas) = &self.parts.quotas else { return Ok(()) };
        let (account, bytes) = (batch.account, usage::bytes_of(batch.len(), batch.size_bytes()));
        let usage = || {
            let (applied, high_watermark) =
                self.parts.group.read(|machine| (machine.usage(account), machine.positions().high_watermark));
            applied.plus(self.unapplied_usage(high_watermark).usage(account))
        };
        if quotas.allow(account, bytes, usage) {
            quotas.credit.spend(bytes);
            self.inflight_usage.add(account, bytes);
            return Ok(());
        }
        Err(AppendError::OverQuota { partition: self.parts.id, account })
    }

    /// Returns the in-flight bytes, excluding entries below `high_watermark`, which are already counted as applied.
    fn unapplied_usage(&self, high_watermark: Offset) -> AccountBytes {
        let mut usage = self.inflight_usage.clone();
        for entry in self.inflight.iter().filter(|entry| entry.base < high_watermark) {
            entry.identities.iter().for_each(|(account, records)| usage.remove(*account, bytes_of(records)));
        }
        usage
    }

    /// Returns the indexes of events whose ids are committed or in flight, and marks all other ids as in flight.
    fn repeated_events(&mut self, batch: &RecordBatch, delta: u32, ack: &mut PlannedAck) -> Vec<u32> {
        let committed = self.parts.group.read(|machine| {
            let window = machine.dedup().account(batch.account);
            window.map(|window| window.get_all(batch.records.iter().map(|record| record.id)))
        });
        let mut committed = committed.unwrap_or_default().into_iter().peekable();
        let mut repeated = Vec::new();
        let base = self.next_offset.plus(delta.into());
        for (record, index) in batch.records.iter().zip(0_u32..) {
            let earlier = match committed.next_if(|(position, _)| *position == index) {
                Some((_, event)) => event,
                None => {
                    let offset = base.plus(u64::from(index) - repeated.len() as u64);
                    let own = CommittedEvent { offset, checksum: record.checksum };
                    match self.inflight_ids.insert(batch.account, record.id, own) {
                        Ok(()) => continue,
                        Err(other) => {
                            ack.refers_to_inflight = true;
                            other
                        }
                    }
                }
            };
            repeated.push(index);
            let same_body = earlier.checksum == record.checksum;
            let list = if same_body { &mut ack.duplicates } else { &mut ack.conflicts };
            list.push((index, earlier.offset));
        }
        repeated
    }

    async fn propose(&mut self, entry: BuiltEntry, acks: Vec<PlannedAck>, size_bytes: u64) {
        let BuiltEntry { payload, count, identities } = entry;
        let carried: usize = identities.iter().map(|(_, records)| records.len()).sum();
        assert!(
            count > 0 && carried == count as usize,
            "invariant violation: an entry of {count} events carries {carried} identities"
        );
        // The last applied timestamp is a sufficient lower bound. In-flight entries were timestamped by the same clock,
        // which never goes backwards.
        let previous = self.parts.group.read(Machine::last_time);
        let time = self.parts.append_clock.next(previous);
        let proposal = Proposal { kind: entry::KIND, count, time_ms: time.0, payload };
        match self.parts.group.propose(self.term, proposal).await {
            Ok(pending) => {
                let base = self.next_offset;
                // Advance only on success. A rejected proposal consumes no offsets.
                self.next_offset = base.plus(count.into());
                assert!(
                    self.inflight.back().is_none_or(|last| last.base <= base),
                    "invariant violation: the entry at {base} was proposed after one with a higher offset"
                );
                let is_early = planted(Bug::AckBeforeCommit);
                self.inflight.push_back(InflightEntry {
                    outcome: if is_early { resolved_at(base) } else { Box::pin(pending.applied()) },
                    has_events: true,
                    base,
                    identities,
                    acks,
                    size_bytes,
                });
            }
            Err(error) => {
                // The entry never reached the log, so the offsets of the in-flight entries are still valid.
                self.remove_inflight(&identities);
                let error = self.propose_error(&error);
                acks.into_iter().for_each(|ack| ack.fail(&error));
            }
        }
    }

    /// Queues acknowledgements for batches with no new events. They must wait their turn, because the original of a
    /// duplicate may still be in flight.
    fn queue_acks(&mut self, acks: Vec<PlannedAck>) {
        self.inflight.push_back(InflightEntry {
            outcome: resolved_at(self.next_offset),
            has_events: false,
            base: self.next_offset,
            identities: Vec::new(),
            acks,
            size_bytes: 0,
        });
    }

    /// Handles the outcome of the oldest in-flight entry.
    fn on_resolved(&mut self, outcome: Result<Applied<Reply>, ProposeError>) {
        let entry = self.inflight.pop_front().expect("an outcome belongs to the oldest in-flight entry");
        // An applied entry's ids are already in the dedup window, so there is no gap for a duplicate to slip through.
        self.remove_inflight(&entry.identities);
        let partition = self.parts.id;
        let result = match outcome {
            Ok(applied) => Ok(Offset(applied.base_offset)),
            Err(error) => Err(self.apply_error(&error)),
        };
        match &result {
            // Entries without events always resolve at their predicted base, even if an earlier entry failed.
            Ok(base) if !self.offsets_unknown && *base != entry.base => {
                tracing::error!(
                    %partition, expected = %entry.base, applied = %base,
                    "entry was applied at an unexpected offset; reporting in-flight duplicates as unknown",
                );
                self.offsets_unknown = true;
            }
            Ok(_) => {}
            Err(_) => self.offsets_unknown = true,
        }
        if entry.has_events && result.is_ok() {
            self.parts.admission.record_commit(entry.size_bytes, Instant::now());
        }
        for ack in entry.acks {
            match &result {
                // The original event may have failed, or may have a different offset than predicted.
                _ if ack.refers_to_inflight && self.offsets_unknown => {
                    ack.fail(&AppendError::Unknown { partition });
                }
                Ok(base) => ack.succeed(*base),
                // All of this batch's events were already committed, so the entry's failure does not affect it.
                Err(_) if !ack.has_new => ack.succeed(entry.base),
                Err(error) => ack.fail(error),
            }
        }
    }

    fn remove_inflight(&mut self, identities: &[(AccountId, Vec<RecordHeader>)]) {
        for (account, records) in identities {
            self.inflight_ids.remove(*account, records);
            if self.parts.quotas.is_some() {
                self.inflight_usage.remove(*account, bytes_of(records));
            }
        }
    }

    fn propose_error(&self, error: &ProposeError) -> AppendError {
        let partition = self.parts.id;
        match error {
            ProposeError::NotLeader { leader } => {
                AppendError::NotLeader { partition, leader: leader.map(|leader| leader.0) }
            }
            ProposeError::TermEnded => AppendError::NotLeader { partition, leader: None },
            ProposeError::Unknown => AppendError::Unknown { partition },
            ProposeError::Stopped => AppendError::Stopped { partition },
        }
    }

    fn apply_error(&self, error: &ProposeError) -> AppendError {
        match error {
            // The entry was already proposed, so it may have committed before the group stopped.
            ProposeError::Stopped => AppendError::Unknown { partition: self.parts.id },
            ProposeError::NotLeader { .. } | ProposeError::TermEnded | ProposeError::Unknown => {
                self.propose_error(error)
            }
        }
    }
}

/// Returns the bytes that these events count towards their account's quota.
fn bytes_of(records: &[RecordHeader]) -> u64 {
    usage::bytes_of(records.len(), records.iter().map(RecordHeader::size_in_body).sum())
}

/// Returns an immediately successful outcome, for an entry that needs no commit.
fn resolved_at(base: Offset) -> EntryOutcome {
    let applied = Applied { position: Default::default(), base_offset: base.0, reply: Reply::Appended };
    Box::pin(std::future::ready(Ok(applied)))
}

/// Waits for the outcome of the oldest in-flight entry. Cancel safe, because the future stays in its entry.
async fn next_outcome(inflight: &mut VecDeque<InflightEntry>) -> Result<Applied<Reply>, ProposeError> {
    match inflight.front_mut() {
        Some(entry) => entry.outcome.as_mut().await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
