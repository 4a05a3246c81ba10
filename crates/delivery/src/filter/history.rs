//! A subscription's filters, each with the offset range in which it applies.

use std::{ops::Range, sync::Arc};

use fanfare_catalog::AccountView;
use fanfare_model::{Offset, SinkId, Subscription};
use fanfare_partition::{AttachedFilter, Attachment};

use super::{Filter, FilterRecord, FilterRecordError};

/// The maximum number of filters kept here. The partition keeps fewer. More accumulate only for a subscription that has
/// nothing pending and has not advanced yet.
const FILTERS_MAX: usize = 64;

/// The filters of an attachment that are still needed.
#[derive(Debug)]
pub struct AttachedFilters {
    /// The encoded filters in offset order, usually shared with the partition. Each applies until the next one starts.
    /// Never empty.
    spans: Arc<[AttachedFilter]>,
}

impl AttachedFilters {
    /// Returns the attachment's filters.
    ///
    /// # Errors
    /// Fails if this binary does not support one of them.
    pub fn of(attachment: &Attachment) -> Result<Self, FilterRecordError> {
        for attached in attachment.filters.iter() {
            FilterRecord::decode(&attached.filter)?;
        }
        Ok(Self { spans: attachment.filters.clone() })
    }

    fn records(&self) -> impl Iterator<Item = (Offset, FilterRecord)> {
        self.spans.iter().map(|span| {
            (span.from, FilterRecord::decode(&span.filter).expect("checked when it was attached"))
        })
    }

    /// Adopts the attachment's filters. Filters that the partition has dropped are kept if they apply at or above
    /// `oldest_needed`.
    ///
    /// # Errors
    /// See [`Self::of`].
    pub(crate) fn change(
        &mut self,
        attachment: &Attachment,
        oldest_needed: Offset,
    ) -> Result<(), FilterRecordError> {
        let next = Self::of(attachment)?;
        let earlier = self.spans.iter().filter(|span| span.from < next.spans[0].from);
        let spans = Vec::from_iter(earlier.chain(next.spans.iter()).cloned());
        let passed = spans[1..].partition_point(|span| span.from <= oldest_needed);
        self.spans = spans[passed.max(spans.len().saturating_sub(FILTERS_MAX))..].into();
        Ok(())
    }

    /// Returns the sink for the event at `offset`, and the offset at which the next sink takes over, if any.
    pub fn sink_at(
        &self,
        offset: Offset,
        subscription: &Subscription,
        account: &AccountView,
    ) -> (SinkId, Option<Offset>) {
        let sink_of = |record: &FilterRecord| {
            let keeping = subscription.earlier_sinks.iter().filter(|earlier| record.repoint < earlier.until);
            keeping
                .map(|earlier| earlier.sink)
                .find(|sink| account.sinks.contains_key(sink))
                .unwrap_or(subscription.sink)
        };
        let mut spans = self.records().skip(self.spans[1..].partition_point(|span| span.from <= offset));
        let sink = sink_of(&spans.next().expect("an attachment has a filter").1);
        (sink, spans.find(|(_, record)| sink_of(record) != sink).map(|(from, _)| from))
    }

    /// Returns the revision of the newest filter.
    pub(crate) fn revision(&self) -> u64 {
        self.spans.last().expect("an attachment has a filter").revision
    }
}

/// The compiled form of [`AttachedFilters`].
#[derive(Debug)]
pub(crate) struct FilterHistory {
    revision: u64,
    /// The filters in offset order, each with the offset at which it starts. Never empty.
    spans: Box<[(Offset, Filter)]>,
    pub(crate) includes_subaccounts: bool,
}

impl FilterHistory {
    pub(crate) fn new(
        attached: &AttachedFilters,
        subscription: &Subscription,
        account: &AccountView,
    ) -> Self {
        let spans =
            attached.records().map(|(from, record)| (from, Filter::new(&record, subscription, account)));
        Self {
            revision: attached.revision(),
            spans: spans.collect(),
            includes_subaccounts: subscription.includes_subaccounts,
        }
    }

    /// Returns true if [`Self::new`] would produce the same filters.
    pub(crate) fn is_current(&self, attached: &AttachedFilters, account: &AccountView) -> bool {
        self.revision == attached.revision()
            && self.spans.len() == attached.spans.len()
            && self.spans.iter().zip(attached.records()).all(|((own_from, filter), (from, record))| {
                *own_from == from && filter.has_pins_of(&record, account)
            })
    }

    /// Returns the filter that applied when the event at `offset` was published.
    pub(crate) fn at(&self, offset: Offset) -> &Filter {
        let after = self.spans.partition_point(|(from, _)| *from <= offset);
        &self.spans[after.saturating_sub(1)].1
    }

    /// Returns the filters that apply at or above `fan_out_offset`, each with its offset range.
    pub(crate) fn from(&self, fan_out_offset: Offset) -> impl Iterator<Item = (Range<Offset>, &Filter)> {
        let ends = self.spans[1..].iter().map(|(from, _)| *from).chain([Offset(u64::MAX)]);
        let spans = self.spans.iter().zip(ends).map(|((from, filter), end)| (*from..end, filter));
        spans.filter(move |(span, _)| fan_out_offset < span.end)
    }
}

#[cfg(test)]
pub(crate) mod tests;
