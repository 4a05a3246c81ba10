//! Keeps the ids of low-volume accounts when other accounts force them out of the window early.
//!
//! Each account gets a limited share. The structure is empty, and adds no lookup cost, unless the window is short of
//! memory.

use std::collections::{HashMap, VecDeque};

use fanfare_model::{AccountId, Offset};
use hashbrown::{HashTable, hash_table::Entry};

use super::{
    CommittedEvent,
    hash_seed::{HashSeed, account_halves},
};

/// Memory per id: its entry in a table that is at least half full, plus its element in the section's list.
const IDENTITY_BYTES: u64 = 128;

pub(super) struct RetainedIds {
    seed: HashSeed,
    ids: HashTable<RetainedId>,
    /// Oldest first.
    sections: VecDeque<RetainedSection>,
    /// Bytes used per account.
    accounts: HashMap<AccountId, u64>,
    bytes: u64,
}

struct RetainedId {
    account: AccountId,
    id: [u64; 2],
    event: CommittedEvent,
}

/// The ids of a section that was evicted early, in offset order starting at `base`.
pub(super) struct RetainedSection {
    pub(super) account: AccountId,
    pub(super) base: Offset,
    pub(super) age_ms: u64,
    pub(super) ids: Box<[[u64; 2]]>,
}

impl RetainedIds {
    pub(super) fn new(seed: HashSeed) -> Self {
        Self { seed, ids: HashTable::new(), sections: VecDeque::new(), accounts: HashMap::new(), bytes: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sections.is_empty()
    }

    pub(super) fn holds(&self, account: AccountId) -> bool {
        self.accounts.contains_key(&account)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns true if `count` more ids fit both in `bytes_max` and in the account's share, which is `1 / divisor` of it.
    pub(super) fn has_capacity(&self, account: AccountId, count: u32, divisor: u64, bytes_max: u64) -> bool {
        let more = u64::from(count) * IDENTITY_BYTES;
        let own = self.accounts.get(&account).copied().unwrap_or_default() + more;
        own <= bytes_max / divisor.max(1) && self.bytes + more <= bytes_max
    }

    /// Adds a section and its events' body checksums. Sections must be added oldest first.
    pub(super) fn add(&mut self, section: RetainedSection, checksums: impl Iterator<Item = u32>) {
        let Self { seed, ids, .. } = self;
        let (seed, account) = (*seed, section.account);
        for ((&id, checksum), delta) in section.ids.iter().zip(checksums).zip(0..) {
            let event = CommittedEvent { offset: section.base.plus(delta), checksum };
            let retained = RetainedId { account, id, event };
            let is_same = |other: &RetainedId| other.id == id && other.account == account;
            match ids.entry(hash(seed, account, id), is_same, |other| hash(seed, other.account, other.id)) {
                Entry::Occupied(mut other) => *other.get_mut() = retained,
                Entry::Vacant(free) => drop(free.insert(retained)),
            }
        }
        let bytes = section.bytes();
        *self.accounts.entry(account).or_default() += bytes;
        self.bytes += bytes;
        self.sections.push_back(section);
    }

    pub(super) fn get(&self, account: AccountId, id: [u64; 2]) -> Option<CommittedEvent> {
        let is_same = |other: &RetainedId| other.id == id && other.account == account;
        self.ids.find(hash(self.seed, account, id), is_same).map(|found| found.event)
    }

    /// Drops the sections that are older than the window.
    pub(super) fn forget(&mut self, age_ms: u64, window_ms: u64) {
        while let Some(section) = self.sections.pop_front_if(|oldest| age_ms - oldest.age_ms > window_ms) {
            let account = section.account;
            for (&id, delta) in section.ids.iter().zip(0..) {
                let offset = section.base.plus(delta);
                // If the id was retained again at a later offset, keep that entry.
                let is_same = |other: &RetainedId| {
                    other.id == id && other.account == account && other.event.offset == offset
                };
                if let Ok(entry) = self.ids.find_entry(hash(self.seed, account, id), is_same) {
                    entry.remove();
                }
            }
            self.bytes -= section.bytes();
            if let Some(own) = self.accounts.get_mut(&account) {
                *own -= section.bytes();
                if *own == 0 {
                    self.accounts.remove(&account);
                }
            }
        }
        if self.sections.is_empty() {
            self.ids = HashTable::new();
        }
    }
}

impl RetainedSection {
    fn bytes(&self) -> u64 {
        self.ids.len() as u64 * IDENTITY_BYTES
    }
}

fn hash(seed: HashSeed, account: AccountId, id: [u64; 2]) -> u64 {
    seed.hash(id, account_halves(account)).0
}
