//! The vote floor, which lets a replica that has discarded its log keep voting safely.
//!
//! Raft's election rule relies on a voter's last log id being at least that of every committed entry that it has
//! acknowledged. The floor is such a bound for the discarded log. Until the new log reaches the floor, the replica
//! votes only for candidates that have reached it, and does not campaign. `docs/design/repair.md` has the argument.
//!
//! Invariant: the floor is durable before any file is discarded, and is removed only when the synced log has reached
//! it.

use std::io;

use fanfare_log::{Fatal, LastFrame, OpenError, Store};
use parking_lot::Mutex;

use crate::{
    codec::{self, Malformed},
    engine::entry::{LogId, encoding, log_id_of},
    id::GroupId,
};

const VERSION: u32 = 1;

/// One replica's vote floor. A replica that is not being rebuilt has none.
pub(crate) struct VoteFloor {
    store: Store,
    group: GroupId,
    floor: Mutex<Option<LogId>>,
    /// True if the replica has not run since the floor was computed, so that it cannot have acknowledged anything else.
    is_current: bool,
}

impl VoteFloor {
    /// Loads the floor. If its file is damaged, assumes the highest possible one. Blocking.
    pub(crate) fn load(store: Store, group: GroupId) -> io::Result<Self> {
        let (floor, is_current) = match store.load_file(&file_name(group)) {
            Ok(None) => (None, false),
            Ok(Some((VERSION, bytes))) => {
                let (floor, is_current) = decode(&bytes).map_err(io::Error::other)?;
                (Some(floor), is_current)
            }
            Ok(Some((version, _))) => {
                return Err(io::Error::other(OpenError::Newer { path: file_name(group), version }));
            }
            Err(error) if error.is_damage() => (upper_bound(&store, group, LastFrame::Unknown)?, false),
            Err(error) => return Err(io::Error::other(error)),
        };
        Ok(Self { store, group, floor: Mutex::new(floor), is_current })
    }

    /// Loads the floor of a replica that is about to run, and durably records that it is no longer current. Blocking.
    pub(crate) fn open(store: Store, group: GroupId) -> io::Result<Self> {
        let loaded = Self::load(store, group)?;
        if let Some(floor) = loaded.get().filter(|_| loaded.is_current) {
            loaded.save(floor, false).map_err(io::Error::other)?;
        }
        Ok(Self { is_current: false, ..loaded })
    }

    /// Durably raises the floor to cover the group's log, which must not be open. Blocking.
    pub(crate) fn cover_log(self) -> io::Result<()> {
        // An interrupted reset may have moved the end of the log away, so a new estimate would be needlessly high.
        if self.is_current {
            return Ok(());
        }
        let last = upper_bound(&self.store, self.group, self.store.last_frame(&self.group.to_string()))?;
        // An earlier rebuild may not have reached its floor yet.
        let Some(floor) = self.get().max(last) else { return Ok(()) };
        self.save(floor, true).map_err(io::Error::other)
    }

    fn save(&self, floor: LogId, is_current: bool) -> Result<(), Fatal> {
        let mut bytes = vec![u8::from(is_current)];
        encoding::put_log_id(&mut bytes, &floor);
        self.store.save_file(&file_name(self.group), VERSION, &bytes)
    }

    pub(crate) fn get(&self) -> Option<LogId> {
        *self.floor.lock()
    }

    /// Returns true if a log that ends at `last` has reached the floor.
    pub(crate) fn is_reached_by(&self, last: Option<LogId>) -> bool {
        last >= self.get()
    }

    /// Durably lowers the floor to `end` if both are in the same term. `end` must be the last log id of that term's
    /// leader, read after the log was discarded. The replica cannot have acknowledged anything beyond it. Blocking.
    pub(crate) fn lower_to(&self, end: LogId) -> Result<(), Fatal> {
        if self.get().is_some_and(|floor| floor.leader_id == end.leader_id && floor.index > end.index) {
            self.save(end, false)?;
            *self.floor.lock() = Some(end);
        }
        Ok(())
    }

    /// Durably removes the floor. Blocking.
    pub(crate) fn remove(&self) -> Result<(), Fatal> {
        self.store.remove_file(&file_name(self.group))?;
        *self.floor.lock() = None;
        Ok(())
    }
}

/// Returns a log id that is at least that of the log's last frame, or `None` if the replica has acknowledged nothing.
fn upper_bound(store: &Store, group: GroupId, last: LastFrame) -> io::Result<Option<LogId>> {
    let index = match last {
        LastFrame::Known(position) => return Ok(position.map(log_id_of)),
        LastFrame::Index(index) => index,
        LastFrame::Unknown => u64::MAX,
    };
    // A replica saves a leader's vote before it stores that leader's entries, so none is from a later term.
    let vote = store.log_vote(&group.to_string()).map(|vote| encoding::decode_vote(&vote));
    Ok(vote.transpose().map_err(io::Error::other)?.map(|vote| LogId { leader_id: vote.leader_id, index }))
}

fn decode(mut from: &[u8]) -> Result<(LogId, bool), Malformed> {
    let is_current = codec::take_bool(&mut from)?;
    let floor = encoding::take_log_id(&mut from)?;
    codec::finish(from, "vote floor")?;
    Ok((floor, is_current))
}

fn file_name(group: GroupId) -> String {
    format!("vote-floor-{group}")
}
