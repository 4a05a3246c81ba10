//! Key lookups that work on both in-memory drafts and index files.
use std::{io, ops::Range};

use super::{FrameLocation, IndexKey};
use crate::segment::index::Entry;

/// The postings of one segment, which map each key to the frames that have it. Frames are numbered from the start of
/// the segment.
pub(super) trait Postings {
    /// Returns the number of frames covered, counting from the start of the segment.
    fn frames(&self) -> u32;
    /// Returns a frame's location, or the end of the covered frames if `number` is past the last one.
    fn location(&mut self, number: u32) -> io::Result<FrameLocation>;
    /// Returns the first `max` frames in `range` that have exactly this key, in ascending order.
    fn numbers(&mut self, key: IndexKey, range: Range<u32>, max: usize) -> io::Result<Vec<u32>>;
    /// Returns the last frame in `range` that has exactly this key.
    fn last_number(&mut self, key: IndexKey, range: Range<u32>) -> io::Result<Option<u32>>;
    /// Returns the frame that contains `offset`, or `None` if the covered frames do not contain it.
    fn number_of_offset(&mut self, offset: u64) -> io::Result<Option<u32>>;
}

/// A run of consecutive frames and their byte range.
#[derive(Debug)]
pub(super) struct FrameRun {
    pub(super) start: Entry,
    pub(super) end_byte: u64,
    pub(super) frames: u64,
}

/// All frames before `end_index` that may have a key.
#[derive(Debug)]
pub(super) struct Candidates {
    pub(super) runs: Vec<FrameRun>,
    /// The first index that this result does not cover.
    pub(super) end_index: u64,
    /// The base offset of the frame at `end_index`.
    pub(super) end_offset: u64,
}

/// A query for one key in one segment's postings.
pub(super) struct Query<'a> {
    pub(super) postings: &'a mut dyn Postings,
    /// The index of the segment's first frame.
    pub(super) first_index: u64,
    pub(super) key: IndexKey,
}

impl Query<'_> {
    /// Returns the first `max` candidates in the covered part of `indexes`, or `None` if its start is not covered.
    pub(super) fn candidates(&mut self, indexes: Range<u64>, max: usize) -> io::Result<Option<Candidates>> {
        let Some(range) = self.covered(indexes) else { return Ok(None) };
        let mut numbers = self.postings.numbers(self.key, range.clone(), max)?;
        let mut end = complete_up_to(&numbers, max, range.end);
        if self.key != IndexKey::ANY {
            let any = self.postings.numbers(IndexKey::ANY, range.clone(), max)?;
            // Either list may have been cut off at `max`, so the merged list is complete only up to the earlier cutoff.
            end = end.min(complete_up_to(&any, max, range.end));
            numbers.extend(any);
            numbers.sort_unstable();
            numbers.dedup();
            numbers.retain(|number| *number < end);
        }
        let runs = self.runs(&numbers)?;
        let end_offset = self.postings.location(end)?.base_offset;
        Ok(Some(Candidates { runs, end_index: self.first_index + u64::from(end), end_offset }))
    }

    /// Returns the last candidate in `indexes`. The outer option is `None` unless the whole range is covered.
    pub(super) fn newest_candidate(&mut self, indexes: Range<u64>) -> io::Result<Option<Option<FrameRun>>> {
        let end_index = indexes.end;
        let Some(range) = self.covered(indexes) else { return Ok(None) };
        if self.first_index + u64::from(range.end) < end_index {
            return Ok(None);
        }
        let exact = self.postings.last_number(self.key, range.clone())?;
        let newest = exact.max(self.postings.last_number(IndexKey::ANY, range)?);
        Ok(Some(self.runs(newest.as_slice())?.pop()))
    }

    fn covered(&self, indexes: Range<u64>) -> Option<Range<u32>> {
        let number = |index: u64| u32::try_from(index.saturating_sub(self.first_index)).unwrap_or(u32::MAX);
        let range = number(indexes.start)..number(indexes.end).min(self.postings.frames());
        (!range.is_empty()).then_some(range)
    }

    fn runs(&mut self, numbers: &[u32]) -> io::Result<Vec<FrameRun>> {
        let mut runs: Vec<FrameRun> = Vec::new();
        for neighbours in numbers.chunk_by(|number, next| number + 1 == *next) {
            let (first, last) = (neighbours[0], neighbours[neighbours.len() - 1]);
            let run = FrameRun {
                start: self.postings.location(first)?.entry(self.first_index + u64::from(first)),
                end_byte: self.postings.location(last + 1)?.byte,
                frames: neighbours.len() as u64,
            };
            runs.push(run);
        }
        Ok(runs)
    }
}

/// Returns the end of the range for which `numbers`, a list limited to `max` entries, is complete.
fn complete_up_to(numbers: &[u32], max: usize, end: u32) -> u32 {
    match numbers.last() {
        Some(last) if numbers.len() == max => last + 1,
        _ => end,
    }
}
