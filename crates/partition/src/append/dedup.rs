//! The dedup window: the ids and offsets of recently committed events.
//!
//! The window is derived entirely from the log's section tables and is rebuilt from them at startup. It is never
//! checkpointed, and no replicated state depends on it, because only the leader consults it, before proposing. Its hash
//! seed and memory budget can therefore differ between replicas.
//!
//! Sections are evicted whole, oldest first, when they expire or the budget is exhausted. If an account uses little of
//! the window, its ids are retained separately on early eviction, so that a flood from one account does not shorten the
//! window for the others.
//!
//! Offsets are dense, so the window covers one contiguous range. It consists of a paged array with one record per
//! offset, and hash tables that map ids to offsets.

mod hash_seed;
mod identity_log;
mod inflight_ids;
mod offset_table;
mod retained_ids;

use std::collections::{HashMap, VecDeque};

use fanfare_fairness::Ledger;
use fanfare_model::{AccountId, EventIdHash, Offset, Timestamp};

pub(crate) use self::{hash_seed::HashSeed, inflight_ids::InflightIds};
use self::{
    hash_seed::IdentityHash,
    identity_log::{IdentityLog, IdentityRecord},
    offset_table::OffsetTable,
    retained_ids::{RetainedIds, RetainedSection},
};
use crate::RecordHeader;

/// Growing a table rehashes all of its slots. Using many small tables keeps that pause short.
const TABLES: usize = 64;
/// Memory per id: a 24-byte record, plus 8-byte slots in a table that is at least half full.
const IDENTITY_BYTES: u64 = 40;
const SECTION_BYTES: u64 = 64;
/// Sentinel for an account with no sections in the window. Real account numbers never get this high.
const NO_NUMBER: u32 = u32::MAX;
/// Tables store the low 32 bits of an offset, which are unique among this many consecutive events.
const IDENTITIES_MAX: u64 = 1 << 31;

/// Offset of a committed event, and the checksum of its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CommittedEvent {
    pub(crate) offset: Offset,
    pub(crate) checksum: u32,
}

/// Age and memory limits of the window.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DedupLimits {
    pub(crate) window_ms: u64,
    pub(crate) bytes_max: u64,
}

impl DedupLimits {
    /// Returns the maximum number of ids that the window can hold.
    pub(crate) fn identities_max(self) -> u64 {
        (self.bytes_max / IDENTITY_BYTES).min(IDENTITIES_MAX)
    }
}

pub(crate) struct DedupWindow {
    limits: DedupLimits,
    seed: HashSeed,
    /// Maps each id to the offset of its newest event.
    tables: Vec<OffsetTable>,
    identities: IdentityLog,
    /// Scratch buffer for the hashes of the current section.
    hashes: Vec<IdentityHash>,
    account_numbers: HashMap<AccountId, u32>,
    /// Indexed by account number.
    accounts: Vec<Option<AccountInWindow>>,
    /// One unit for each account in the window.
    members: Ledger<AccountId>,
    free_numbers: Vec<u32>,
    sections: VecDeque<Section>,
    bytes: u64,
    retained: RetainedIds,
    clock: SectionClock,
}

/// An account, and the number of its sections and identities in the window.
struct AccountInWindow {
    account: AccountId,
    sections: u64,
    identities: u64,
}

/// Measures age from section timestamps.
///
/// A gap longer than the window may be a clock jump across a restart, so it counts as only a fraction of the window.
/// Ids may be kept longer than necessary when events are rare, but a jump never expires them all.
#[derive(Default)]
struct SectionClock {
    /// The window contains every event appended at or after this time.
    complete_from: Timestamp,
    last_time: Timestamp,
    /// Sum of the gaps between sections, with long gaps shortened.
    age_ms: u64,
}

impl SectionClock {
    fn advance(&mut self, time: Timestamp, window_ms: u64) {
        let pause_ms = time.millis_since(self.last_time);
        self.age_ms += if pause_ms > window_ms { long_pause_ms(window_ms) } else { pause_ms };
        self.last_time = time;
    }
}

/// Returns how much age a gap longer than the window adds.
pub(crate) const fn long_pause_ms(window_ms: u64) -> u64 {
    window_ms / LONG_PAUSES_MAX + 1
}

/// Number of long gaps that add up to one window.
pub(crate) const LONG_PAUSES_MAX: u64 = 8;

struct Section {
    base: Offset,
    time: Timestamp,
    age_ms: u64,
    account: u32,
    count: u32,
}

impl DedupWindow {
    pub(crate) fn new(limits: DedupLimits, seed: HashSeed) -> Self {
        Self {
            limits,
            seed,
            tables: (0..TABLES).map(|_| OffsetTable::default()).collect(),
            identities: IdentityLog::default(),
            hashes: Vec::new(),
            account_numbers: HashMap::new(),
            accounts: Vec::new(),
            members: Ledger::default(),
            free_numbers: Vec::new(),
            sections: VecDeque::new(),
            bytes: 0,
            retained: RetainedIds::new(seed),
            clock: SectionClock::default(),
        }
    }

    /// Sets the memory budget. Takes effect at the next insert.
    pub(crate) fn set_bytes_max(&mut self, bytes_max: u64) {
        self.limits.bytes_max = bytes_max;
    }

    /// Adds a committed section. Timestamps must not decrease. Fails if `base` is not the end of the previous section.
    pub(crate) fn insert(
        &mut self,
        account: AccountId,
        base: Offset,
        time: Timestamp,
        records: impl ExactSizeIterator<Item = RecordHeader>,
    ) -> Result<(), OffsetGap> {
        let count = u32::try_from(records.len()).expect("an entry is bounded in bytes");
        let bytes = section_bytes(count);
        let bytes_max = self.limits.bytes_max.min(IDENTITIES_MAX * IDENTITY_BYTES);
        if bytes > bytes_max {
            // The section alone exceeds the budget, so clear the window. This can happen with a filler, which may cover
            // more events than fit in memory.
            let complete_from = after(time);
            let clock = SectionClock { complete_from, last_time: time, age_ms: 0 };
            *self = Self { clock, ..Self::new(self.limits, self.seed) };
            return Ok(());
        }
        if !self.sections.is_empty() && self.identities.end() != base {
            return Err(OffsetGap { expected: self.identities.end(), base });
        }
        // Evict before inserting, so that peak memory stays within the budget.
        self.bytes += bytes;
        self.clock.advance(time, self.limits.window_ms);
        self.forget(bytes_max);
        let account = self.retain_account(account, count);
        if self.sections.is_empty() {
            self.identities = IdentityLog::from(base);
        }
        let Self { identities, tables, seed, hashes, .. } = self;
        hashes.clear();
        for record in records {
            let record = IdentityRecord::new(record.id, account, record.checksum);
            hashes.push(record.hash(*seed));
            identities.push(record);
        }
        prefetch(tables, &*hashes);
        for (&hash, (low, record)) in hashes.iter().zip(identities.since(base)) {
            let is_same = |other| identities.get(other).same_identity(record);
            tables[table_of(hash)].insert(hash, low, is_same);
        }
        let age_ms = self.clock.age_ms;
        self.sections.push_back(Section { base, time, age_ms, account, count });
        Ok(())
    }

    pub(crate) fn account(&self, account: AccountId) -> Option<AccountWindow<'_>> {
        let number = self.account_numbers.get(&account).copied();
        let is_known = number.is_some() || self.retained.holds(account);
        is_known.then(|| AccountWindow { window: self, account, number: number.unwrap_or(NO_NUMBER) })
    }

    /// Returns the timestamp of the newest section, or zero if none was ever inserted.
    pub(crate) fn last_time(&self) -> Timestamp {
        self.clock.last_time
    }

    /// Returns the first offset in the window at time `now`, or `None` if it is empty. The log must be retained from
    /// this offset for the window to be rebuilt.
    pub(crate) fn first_offset(&self, now: Timestamp) -> Option<Offset> {
        let first =
            self.sections.partition_point(|section| now.millis_since(section.time) > self.limits.window_ms);
        self.sections.get(first).map(|section| section.base)
    }

    /// Returns the window's length in milliseconds if the memory budget has made it shorter than configured.
    pub(crate) fn shortened_ms(&self) -> Option<u64> {
        let length_ms = self.clock.last_time.millis_since(self.clock.complete_from);
        (self.clock.complete_from > Timestamp(0) && length_ms < self.limits.window_ms).then_some(length_ms)
    }

    /// Evicts the oldest sections while they are expired or the window exceeds `bytes_max`.
    fn forget(&mut self, bytes_max: u64) {
        if !self.retained.is_empty() {
            self.retained.forget(self.clock.age_ms, self.limits.window_ms);
        }
        while let Some(oldest) = self.sections.front() {
            let expired = self.clock.age_ms - oldest.age_ms > self.limits.window_ms;
            if !expired && self.bytes + self.retained.bytes() <= bytes_max {
                return;
            }
            let Section { base, time, age_ms, account, count } = *oldest;
            if !expired && self.is_to_retain(account, count, bytes_max / 2) {
                let ids = self.identities.oldest(count).map(|(_, record)| record.id()).collect();
                let checksums = self.identities.oldest(count).map(|(_, record)| record.checksum);
                let section = RetainedSection { account: self.account_of(account), base, age_ms, ids };
                self.retained.add(section, checksums);
            }
            self.sections.pop_front();
            // Other sections with the same timestamp may remain, but that millisecond is no longer complete.
            self.clock.complete_from = after(time);
            self.bytes -= section_bytes(count);
            let Self { identities, tables, seed, hashes, .. } = self;
            hashes.clear();
            hashes.extend(identities.oldest(count).map(|(_, record)| record.hash(*seed)));
            prefetch(tables, &*hashes);
            for (&hash, (low, _)) in hashes.iter().zip(identities.oldest(count)) {
                // If the id was committed again later, the table holds the later offset and keeps it.
                tables[table_of(hash)].remove(hash, low);
            }
            self.identities.drop_oldest(count);
            self.release_account(account, count);
        }
    }

    /// Returns true if the account holds less than half of an equal share of the ids, and `count` more can be retained.
    /// Shares are equal among families, and then among the accounts of a family.
    fn is_to_retain(&self, account: u32, count: u32, bytes_max: u64) -> bool {
        let siblings = self.members.usage(self.account_of(account)).family;
        let divisor = self.members.families().len() as u64 * siblings;
        let own = self.accounts[account as usize].as_ref().map_or(0, |account| account.identities);
        own.saturating_mul(2 * divisor) < self.identities.len()
            && self.retained.has_capacity(self.account_of(account), count, divisor, bytes_max)
    }

    fn account_of(&self, number: u32) -> AccountId {
        let account = self.accounts[number as usize].as_ref();
        account.expect("invariant violation: a section's account has no number").account
    }

    /// Counts a new section of `count` ids for the account and returns the account's number.
    fn retain_account(&mut self, account: AccountId, count: u32) -> u32 {
        if let Some(&number) = self.account_numbers.get(&account) {
            let slot = self.accounts[number as usize].as_mut();
            let slot = slot.expect("invariant violation: an account number refers to an empty slot");
            slot.sections += 1;
            slot.identities += u64::from(count);
            return number;
        }
        let number = self.free_numbers.pop().unwrap_or_else(|| {
            self.accounts.push(None);
            u32::try_from(self.accounts.len() - 1)
                .expect("the budget bounds the sections, each has one account")
        });
        let identities = u64::from(count);
        self.accounts[number as usize] = Some(AccountInWindow { account, sections: 1, identities });
        self.account_numbers.insert(account, number);
        self.members.add(account, 1);
        number
    }

    /// Stops counting a section for the account. Frees the account's number if it was the last one.
    fn release_account(&mut self, number: u32, count: u32) {
        let slot = &mut self.accounts[number as usize];
        let in_window = slot.as_mut().expect("invariant violation: a section's account has no number");
        in_window.sections -= 1;
        in_window.identities -= u64::from(count);
        if in_window.sections == 0 {
            self.account_numbers.remove(&in_window.account);
            self.members.remove(in_window.account, 1);
            *slot = None;
            self.free_numbers.push(number);
        }
    }
}

/// A section does not start where the previous one ended, which means that entries are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an entry begins at offset {base} instead of {expected}")]
pub(crate) struct OffsetGap {
    pub(crate) expected: Offset,
    pub(crate) base: Offset,
}

/// A view of one account's ids in the window.
pub(crate) struct AccountWindow<'a> {
    window: &'a DedupWindow,
    account: AccountId,
    number: u32,
}

impl AccountWindow<'_> {
    pub(crate) fn get(&self, id: EventIdHash) -> Option<CommittedEvent> {
        let identity = IdentityRecord::new(id, self.number, 0);
        self.find(&identity, identity.hash(self.window.seed))
    }

    /// Looks up `ids` and returns each match with its index.
    pub(crate) fn get_all(&self, ids: impl Iterator<Item = EventIdHash>) -> Vec<(u32, CommittedEvent)> {
        let identities: Vec<_> = ids
            .map(|id| IdentityRecord::new(id, self.number, 0))
            .map(|identity| (identity.hash(self.window.seed), identity))
            .collect();
        prefetch(&self.window.tables, identities.iter().map(|(hash, _)| hash));
        let numbered = (0_u32..).zip(&identities);
        numbered.filter_map(|(index, (hash, identity))| Some((index, self.find(identity, *hash)?))).collect()
    }

    fn find(&self, identity: &IdentityRecord, hash: IdentityHash) -> Option<CommittedEvent> {
        let DedupWindow { identities, tables, retained, .. } = self.window;
        let low = tables[table_of(hash)].get(hash, |other| identities.get(other).same_identity(identity));
        let Some(low) = low else {
            return if retained.is_empty() { None } else { retained.get(self.account, identity.id()) };
        };
        Some(CommittedEvent { offset: identities.offset(low), checksum: identities.get(low).checksum })
    }
}

/// Loads the home slots of `hashes` into the CPU cache. The tables are larger than the cache, so this lets the cache
/// misses overlap instead of stalling each lookup in turn.
fn prefetch<'hash>(tables: &[OffsetTable], hashes: impl IntoIterator<Item = &'hash IdentityHash>) {
    let tags = hashes.into_iter().fold(0, |tags, &hash| tags ^ tables[table_of(hash)].home_tag(hash));
    std::hint::black_box(tags);
}

/// Returns the next millisecond. Saturates, because timestamps come from a leader's clock and may have any value.
fn after(time: Timestamp) -> Timestamp {
    Timestamp(time.0.saturating_add(1))
}

fn section_bytes(count: u32) -> u64 {
    SECTION_BYTES + u64::from(count) * IDENTITY_BYTES
}

fn table_of(hash: IdentityHash) -> usize {
    hash.high() as usize % TABLES
}

#[cfg(test)]
mod tests;
