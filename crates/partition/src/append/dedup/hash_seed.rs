//! Seeded hashing of event ids for the in-memory tables.

use fanfare_environment::Random;
use fanfare_model::AccountId;

/// A random secret that prevents hash flooding. Producers choose event ids and can compute their stored hashes, so
/// without a seed they could force collisions. No stored or replicated data depends on the seed.
#[derive(Clone, Copy)]
pub(crate) struct HashSeed(pub(super) [u64; 2]);

impl HashSeed {
    pub(crate) fn new(random: &dyn Random) -> Self {
        Self([random.next_u64(), random.next_u64()])
    }

    /// Hashes by folded multiplication, as in ahash and foldhash. `id` is already well distributed.
    #[expect(clippy::cast_possible_truncation, reason = "the two halves of 128 bits are folded")]
    pub(super) fn hash(self, id: [u64; 2], account: [u64; 2]) -> IdentityHash {
        let factor = |half: usize| u128::from(id[half] ^ account[half] ^ self.0[half]);
        let product = factor(0) * factor(1);
        IdentityHash(product as u64 ^ (product >> 64) as u64)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IdentityHash(pub(super) u64);

impl IdentityHash {
    /// Returns the low 32 bits, replacing zero with 1 because zero marks an empty slot.
    #[expect(clippy::cast_possible_truncation, reason = "the low half")]
    pub(super) fn tag(self) -> u32 {
        (self.0 as u32).max(1)
    }

    pub(super) fn high(self) -> u32 {
        (self.0 >> 32) as u32
    }
}

/// Splits a 128-bit number into its low and high halves.
#[expect(clippy::cast_possible_truncation, reason = "the two halves of 128 bits")]
pub(super) fn halves(number: u128) -> [u64; 2] {
    [number as u64, (number >> 64) as u64]
}

pub(super) fn account_halves(account: AccountId) -> [u64; 2] {
    halves(u128::from_le_bytes(*account.as_bytes()))
}
