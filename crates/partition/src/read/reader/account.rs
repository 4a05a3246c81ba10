//! Reads one account's events from disk, using the index to skip entries that do not contain the account.

use fanfare_log::{Frame, IndexKey, Log, Peek};
use fanfare_model::{AccountId, Offset};

use super::{
    FramesError, READ_BYTES_MIN, ReadView, Reader,
    read_cache::{FrameRange, Lookup},
};
use crate::format::index_keys;

/// An account that appears in at most one of this many entries bypasses the shared cache, because other readers are
/// unlikely to need the same entries.
const SPARSE_ENTRIES: u64 = 16;
/// Maximum number of index lookups before returning to the caller.
const PEEKS_MAX: usize = 64;

/// Frames that may contain an account's events.
pub(super) struct AccountFrames {
    pub(super) range: FrameRange,
    /// The account has no other events below this offset. If `None`, that holds only up to the end of the frames.
    pub(super) complete_to: Option<Offset>,
}

/// The cheapest way to continue reading, according to the account index.
enum ReadPlan {
    /// The account has no more events below this offset.
    Skip(Offset),
    /// The account appears in few entries. `frames` contains all of them below `complete_to`.
    Sparse { frames: Vec<Frame>, complete_to: Offset },
    /// The account appears in many entries, so read sequentially from this one.
    Sequential { index: u64, offset: Offset },
}

impl Reader {
    pub(super) async fn account_frames(
        &self,
        account: AccountId,
        offset: Offset,
        view: ReadView,
        bytes_max: u64,
    ) -> Result<AccountFrames, FramesError> {
        let all = |range| AccountFrames { range, complete_to: None };
        let is_single = bytes_max < READ_BYTES_MIN;
        if let Some(frames) = self.read_tail(&view, bytes_max.max(READ_BYTES_MIN)) {
            return Ok(all(FrameRange::new(frames)));
        }
        if !is_single && let Lookup::Frames(range) = self.read_cache.lookup(offset) {
            return Ok(all(range));
        }
        let scan = AccountScan {
            log: self.group.log().clone(),
            key: index_keys::account_key(account),
            end: view.end_index,
            bytes_max,
            is_single,
        };
        let start_index = view.index;
        match self.blocking(move || scan.plan(start_index, offset)).await? {
            ReadPlan::Skip(to) => {
                Ok(AccountFrames { range: FrameRange::new(Vec::new()), complete_to: Some(to) })
            }
            ReadPlan::Sparse { frames, complete_to } => {
                Ok(AccountFrames { range: FrameRange::new(frames), complete_to: Some(complete_to) })
            }
            ReadPlan::Sequential { index, offset } if is_single => {
                let frames = self.read_disk(offset, Some(index), view.end_index, READ_BYTES_MIN).await?;
                Ok(all(FrameRange::new(frames)))
            }
            ReadPlan::Sequential { index, offset } => {
                self.read_shared(offset, &ReadView { index: Some(index), ..view }).await.map(all)
            }
        }
    }
}

/// A scan of the index for one account's entries.
struct AccountScan {
    log: Log,
    key: IndexKey,
    end: u64,
    bytes_max: u64,
    is_single: bool,
}

impl AccountScan {
    fn plan(&self, start_index: Option<u64>, mut offset: Offset) -> Result<ReadPlan, FramesError> {
        let index =
            start_index.map_or_else(|| self.log.index_of_offset(offset.0), |index| Ok(Some(index)))?;
        let mut index = index.ok_or(FramesError::Absent)?;
        for _ in 0..PEEKS_MAX {
            let Some(peek) = self.log.peek(self.key, index..self.end)? else {
                return Ok(ReadPlan::Sequential { index, offset });
            };
            match peek.first {
                None => (index, offset) = (peek.end.index, Offset(peek.end.base_offset)),
                Some(_) if self.is_single || is_sparse(&peek, index) => return self.read_sparse(index),
                Some(first) => {
                    let offset = offset.max(Offset(first.base_offset));
                    return Ok(ReadPlan::Sequential { index: first.index, offset });
                }
            }
            if index >= self.end {
                break;
            }
        }
        Ok(ReadPlan::Skip(offset))
    }

    fn read_sparse(&self, index: u64) -> Result<ReadPlan, FramesError> {
        let keyed = self.log.read_keyed(self.key, index..self.end, self.bytes_max)?;
        let keyed = keyed.ok_or(FramesError::Absent)?;
        Ok(ReadPlan::Sparse { frames: keyed.frames, complete_to: Offset(keyed.next.base_offset) })
    }
}

fn is_sparse(peek: &Peek, from: u64) -> bool {
    peek.frames * SPARSE_ENTRIES <= peek.end.index - from
}
