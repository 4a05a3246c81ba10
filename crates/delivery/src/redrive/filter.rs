//! The filter that selects a redrive's dead letters, and its storage format.
//!
//! ```text
//! version u8 = 1 | count u32, ids u128 | count u32, reasons u8 | from? u64 | before? u64
//! ```

use std::collections::BTreeSet;

use fanfare_codec::{Malformed, Reader, Writer};
use fanfare_model::Timestamp;
use fanfare_partition::{Reason, Redrive};

use crate::dead_letters::DeadLetter;

const VERSION: u8 = 1;

/// Selects the dead letters that match every field. An empty field matches all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeadLetterFilter {
    /// Dead letter ids as numbers, at most 1,000.
    pub ids: BTreeSet<u128>,
    pub reasons: BTreeSet<Reason>,
    /// Matches events dead-lettered at or after this time.
    pub from: Option<Timestamp>,
    /// Matches events dead-lettered before this time.
    pub before: Option<Timestamp>,
}

impl DeadLetterFilter {
    /// The maximum size of [`Self::ids`].
    pub const IDS_MAX: usize = 1_000;

    /// Returns the redrive's filter, or `None` if this binary cannot decode it.
    #[must_use]
    pub fn of(redrive: &Redrive) -> Option<Self> {
        Self::decode(&redrive.start.filter).ok()
    }

    /// Returns true if the filter selects the dead letter.
    #[must_use]
    pub fn matches(&self, dead_letter: &DeadLetter) -> bool {
        let has_id = || u128::from_str_radix(&dead_letter.id, 16).is_ok_and(|id| self.ids.contains(&id));
        (self.ids.is_empty() || has_id())
            && (self.reasons.is_empty() || self.reasons.contains(&dead_letter.settled_as))
            && self.from.is_none_or(|from| dead_letter.time >= from)
            && self.before.is_none_or(|before| dead_letter.time < before)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Writer::new();
        out.u8(VERSION).count(self.ids.len());
        self.ids.iter().for_each(|id| {
            out.u128(*id);
        });
        out.count(self.reasons.len());
        self.reasons.iter().for_each(|reason| {
            out.u8(*reason as u8);
        });
        for time in [self.from, self.before] {
            out.optional(time, |out, time| {
                out.u64(time.0);
            });
        }
        out.finish()
    }

    /// Decodes a filter. Fails if it is malformed or contains an unknown reason.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let malformed = Malformed("filter of dead letters");
        let mut fields = Reader::new(bytes, malformed.0);
        if fields.u8()? != VERSION {
            return Err(malformed);
        }
        let ids: Vec<u128> = fields.list(16, Reader::u128)?;
        let reasons: Vec<Reason> = fields.list(1, |fields| {
            let number = fields.u8()?;
            Reason::from_number(number).ok_or(malformed)
        })?;
        let from = fields.optional(|fields| fields.u64().map(Timestamp))?;
        let before = fields.optional(|fields| fields.u64().map(Timestamp))?;
        fields.finish()?;
        Ok(Self { ids: ids.into_iter().collect(), reasons: reasons.into_iter().collect(), from, before })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_round_trips_and_rejects_truncated_bytes() {
        let filter = DeadLetterFilter {
            ids: BTreeSet::from([1, u128::MAX]),
            reasons: BTreeSet::from([Reason::Rejected, Reason::Retention]),
            from: Some(Timestamp(5)),
            before: None,
        };
        let bytes = filter.encode();
        assert_eq!(DeadLetterFilter::decode(&bytes), Ok(filter));
        for length in 0..bytes.len() {
            assert!(DeadLetterFilter::decode(&bytes[..length]).is_err(), "{length} bytes");
        }
        let all = DeadLetterFilter::default();
        assert_eq!(DeadLetterFilter::decode(&all.encode()), Ok(all));
    }
}
