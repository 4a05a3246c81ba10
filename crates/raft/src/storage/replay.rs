//! Applies a sole voter's entries after its checkpoint, before the engine starts.
//!
//! This is safe because the upcoming election commits all of them and no other replica can truncate them. The engine
//! would append a blank entry before reading them. Reading them first ensures that a damaged log is never written to.

use std::{collections::BTreeSet, io, ops::ControlFlow, ops::Range, sync::Arc};

use fanfare_environment::Environment;
use fanfare_log::{Frame, Log, ReadError};

use crate::{
    engine::entry::{Entry, EntryPayload, voters},
    failure::GroupFailure,
    id::ReplicaId,
    machine::KIND_MEMBERSHIP,
    storage::{
        apply::{Applier, RUN_ENTRIES_MAX},
        log_storage::{APPLY_BYTES_MAX, LogStorage},
    },
};

pub(crate) struct Replay<'a> {
    pub(crate) replica: ReplicaId,
    pub(crate) applier: &'a Arc<Applier>,
    pub(crate) storage: &'a LogStorage,
    pub(crate) environment: &'a Environment,
}

impl Replay<'_> {
    /// Applies all remaining log entries if this replica is the only voter.
    ///
    /// # Errors
    /// If an entry cannot be read. An entry that the state machine rejects is not an error here. The group opens in the
    /// failed state and serves the earlier entries, just as it would after a failure at runtime.
    pub(crate) async fn run(&self) -> io::Result<()> {
        let next = self.applier.progress.lock().applied.map_or(0, |applied| applied.index + 1);
        let (mut next, end) = self.storage.held(next..);
        if next >= end || !self.is_sole_voter(next..end).await? {
            return Ok(());
        }
        while next < end {
            let applier = self.applier.clone();
            match self.environment.run_blocking(move || apply_piece(&applier, next..end)).await {
                Ok(after) => next = after,
                Err(_) if matches!(self.applier.failure.get(), Some(GroupFailure::Entry { .. })) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns true if this replica is the only voter in the latest membership, which Raft uses even if it is
    /// uncommitted.
    async fn is_sole_voter(&self, unapplied: Range<u64>) -> io::Result<bool> {
        let log = self.applier.log.clone();
        let newest = self.environment.run_blocking(move || newest_membership(&log, unapplied)).await;
        let voters = match self.storage.record_read_error(newest)? {
            None => voters(self.applier.progress.lock().membership().membership()),
            Some(frame) => match Entry::from_frame(frame).map_err(io::Error::other)?.payload {
                EntryPayload::Membership(membership) => voters(&membership),
                _ => BTreeSet::new(),
            },
        };
        Ok(voters == BTreeSet::from([self.replica.0]))
    }
}

/// Finds the latest membership entry in `indexes` by scanning frame headers. Blocking.
fn newest_membership(log: &Log, indexes: Range<u64>) -> Result<Option<Frame>, ReadError> {
    let mut newest = None;
    log.scan_headers(
        indexes,
        |_| 0,
        |header, _| {
            if header.kind == KIND_MEMBERSHIP {
                newest = Some(header.position.index);
            }
            ControlFlow::Continue(())
        },
    )?;
    let Some(index) = newest else { return Ok(None) };
    Ok(log.read(index, index + 1, 0)?.into_iter().next())
}

/// Applies about 4 MiB of entries from the start of `indexes` and returns the next index. Blocking.
fn apply_piece(applier: &Applier, indexes: Range<u64>) -> io::Result<u64> {
    let read = applier.log.read(indexes.start, indexes.end, APPLY_BYTES_MAX);
    let frames = read.map_err(|error| applier.fail(GroupFailure::damaged(error)))?;
    let Some(last) = frames.last() else {
        let detail = format!("the log ends before entry {}, although its bounds include it", indexes.start);
        return Err(applier.fail(GroupFailure::damaged(detail)));
    };
    let next = last.header.position.index + 1;
    let mut frames = frames.into_iter();
    while frames.len() > 0 {
        let run = frames.by_ref().take(RUN_ENTRIES_MAX).map(|frame| Ok((Entry::from_frame(frame)?, None)));
        let run = run.collect::<Result<_, crate::codec::Malformed>>();
        applier.apply_run(run.map_err(|error| applier.fail(GroupFailure::damaged(error)))?)?;
    }
    Ok(next)
}
