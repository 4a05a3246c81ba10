//! The delivery log index. Computes the labels of each attempt and the label to look up for a filter. Performs no I/O.

use std::{ops::Range, sync::LazyLock};

use fanfare_model::{KeyHash, SinkId, Stream, SubscriptionId, Timestamp};
use fanfare_partition::{LabelIndex, RecordLabels, StoredBatch, StoredEvent};
use memchr::memmem::Finder;

use crate::{
    AttemptOutcome, AttemptRecord,
    record::{self, RecordFilter},
};

/// The label for attempts whose timestamp differs from their append time by more than [`USUAL_LAG_MS`].
pub(crate) const LATE: KeyHash = KeyHash(0);
/// Three writer intervals.
pub(crate) const USUAL_LAG_MS: u64 = 1500;
const ID_BYTES: usize = 34;

/// Returns the label index to use when opening a partition of `stream`.
#[must_use]
pub fn labels_of(stream: Stream) -> Option<LabelIndex> {
    (stream == Stream::Attempts).then(LabelIndex::of::<AttemptRecord>)
}

/// A filter on delivery attempts. An absent or empty criterion matches everything.
#[derive(Clone, Debug, Default)]
pub struct AttemptFilter {
    subscription: Option<String>,
    sink: Option<String>,
    event: Option<(String, KeyHash)>,
    outcomes: Vec<AttemptOutcome>,
}

/// The indexed fields of an attempt. Borrowing them from the stored record is much cheaper than decoding it.
struct AttemptHead<'a> {
    time: Timestamp,
    subscription: &'a str,
    sink: &'a str,
    outcome: AttemptOutcome,
}

#[derive(Clone, Copy)]
enum OutcomeClass {
    Any,
    Failed,
    Only(AttemptOutcome),
}

/// Computes a label. `route` is a subscription id, a sink id, or empty to match all.
fn label(route: &str, class: OutcomeClass) -> KeyHash {
    let class = match class {
        OutcomeClass::Any => 1,
        OutcomeClass::Failed => 2,
        OutcomeClass::Only(outcome) => 3 + outcome as u64,
    };
    KeyHash(KeyHash::of(route).0 ^ class)
}

impl<'a> AttemptHead<'a> {
    /// Parses a stored record. Depends on the order in which [`AttemptRecord`] serializes its fields.
    fn parse(stored: &'a [u8]) -> Option<Self> {
        // This cannot match inside a JSON string, where the quotes would be escaped.
        static OUTCOME: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(br#","outcome":""#));
        let json = record::json(stored)?.strip_prefix(br#"{"time":"#)?;
        let (time, rest) = json.split_at(memchr::memchr(b',', json)?);
        let (subscription, rest) = rest.strip_prefix(br#","subscription":""#)?.split_at_checked(ID_BYTES)?;
        let (sink, rest) = rest.strip_prefix(br#"","sink":""#)?.split_at_checked(ID_BYTES)?;
        let outcome = &rest[OUTCOME.find(rest)? + OUTCOME.needle().len() - 1..];
        Some(Self {
            time: serde_json::from_slice(time).ok()?,
            subscription: str::from_utf8(subscription).ok()?,
            sink: str::from_utf8(sink).ok()?,
            outcome: serde_json::from_slice(&outcome[..memchr::memchr(b',', outcome)?]).ok()?,
        })
    }

    fn labels(&self) -> impl Iterator<Item = KeyHash> {
        let failed = (self.outcome != AttemptOutcome::Delivered).then_some(OutcomeClass::Failed);
        let classes = [OutcomeClass::Any, OutcomeClass::Only(self.outcome)].into_iter().chain(failed);
        classes.flat_map(|class| ["", self.subscription, self.sink].map(|route| label(route, class)))
    }
}

impl RecordLabels for AttemptRecord {
    const VERSION: u32 = 2;

    fn of(batch: &StoredBatch) -> Option<Vec<KeyHash>> {
        let (mut labels, mut before) = (Vec::new(), None);
        for stored in batch.events() {
            let head = AttemptHead::parse(&stored.bytes)?;
            labels.push(stored.header.key);
            labels.extend((head.time.0.abs_diff(batch.append_time.0) > USUAL_LAG_MS).then_some(LATE));
            // Attempts from the same request are adjacent, so add their shared labels only once.
            let request = (KeyHash::of(head.subscription), KeyHash::of(head.sink), head.outcome);
            if before.replace(request) != Some(request) {
                labels.extend(head.labels());
            }
        }
        Some(labels)
    }
}

impl AttemptFilter {
    #[must_use]
    pub fn new(
        subscription: Option<SubscriptionId>,
        sink: Option<SinkId>,
        event_id: Option<&str>,
        outcomes: &[AttemptOutcome],
    ) -> Self {
        Self {
            subscription: subscription.map(|id| id.to_string()),
            sink: sink.map(|id| id.to_string()),
            event: event_id.map(|id| (id.to_owned(), KeyHash::of(id))),
            outcomes: outcomes.to_vec(),
        }
    }

    fn accepts(&self, subscription: &str, sink: &str, outcome: AttemptOutcome) -> bool {
        self.subscription.as_ref().is_none_or(|id| id == subscription)
            && self.sink.as_ref().is_none_or(|id| id == sink)
            && (self.outcomes.is_empty() || self.outcomes.contains(&outcome))
    }
}

impl RecordFilter<AttemptRecord> for AttemptFilter {
    fn label(&self) -> Option<KeyHash> {
        if let Some((_, key)) = self.event {
            return Some(key);
        }
        let class = match self.outcomes[..] {
            [only] => OutcomeClass::Only(only),
            [_, ..] if !self.outcomes.contains(&AttemptOutcome::Delivered) => OutcomeClass::Failed,
            _ => OutcomeClass::Any,
        };
        Some(label(self.subscription.as_ref().or(self.sink.as_ref()).map_or("", String::as_str), class))
    }

    fn skips(&self, stored: &StoredEvent, times: &Range<Timestamp>) -> bool {
        self.event.as_ref().is_some_and(|(_, key)| *key != stored.header.key)
            || AttemptHead::parse(&stored.bytes).is_some_and(|head| {
                !times.contains(&head.time) || !self.accepts(head.subscription, head.sink, head.outcome)
            })
    }

    fn matches(&self, attempt: &AttemptRecord) -> bool {
        self.event.as_ref().is_none_or(|(id, _)| *id == attempt.event.id)
            && self.accepts(&attempt.subscription.to_string(), &attempt.sink.to_string(), attempt.outcome)
    }
}
