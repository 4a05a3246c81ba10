//! Reads each log entry once and passes each subscription its matching events. It never waits for a subscription.
//!
//! A match must be replicated in the same entry as the frontier that passes the event. The fan-out therefore pauses
//! when it has enough matches to fill an entry, and resumes once they are proposed.

use std::{cell::OnceCell, collections::HashSet, sync::Arc};

use bytes::Bytes;
use fanfare_model::{AccountId, Event, Offset, with_account};
use fanfare_partition::{ReadChunk, ReadError, RecordHeader, StoredBatch, StoredEvent};

use super::{PartitionLeader, advance::MATCHED_BYTES_MAX};
use crate::{
    filter::{AccountIndex, SchemaPin, SlotId},
    memory_budget::AccountMemory,
    subscription::{
        Subscription,
        buffered_event::{BufferedEvent, EventSummary, SchemaCheck, detached},
        event::SubscriptionEvent,
    },
};

/// The number of matches to collect before handing them over, locking each subscription once.
const MATCHES_MAX: usize = 256;

/// A chunk, and the accounts it was read for.
pub(super) struct FollowedRead {
    pub(super) chunk: Result<ReadChunk, ReadError>,
    pub(super) followed: Arc<HashSet<AccountId>>,
}

/// An event that at least one subscription matches.
struct Chosen {
    event: StoredEvent,
    /// One copy shared by all subscriptions, or `None` if there is no memory for it.
    bytes: OnceCell<Option<Bytes>>,
    /// A second copy that names the account, for subscriptions that receive the events of its whole family.
    attributed: OnceCell<Option<Bytes>>,
}

impl Chosen {
    /// Returns the event from `batch` in the form that a subscription receives.
    fn matched(
        &self,
        reach: AccountScope,
        schema: SchemaCheck,
        memory: &AccountMemory,
        batch: &StoredBatch,
    ) -> SubscriptionEvent {
        let StoredEvent { offset, append_time, header: RecordHeader { key, .. }, .. } = self.event;
        let read = &self.event.bytes;
        let held = match reach {
            AccountScope::Account => {
                self.bytes.get_or_init(|| memory.try_hold(read.len(), || detached(read, batch.size_bytes())))
            }
            AccountScope::Family => self
                .attributed
                .get_or_init(|| memory.try_hold(read.len(), || with_account(read, batch.account).into())),
        };
        match held.clone() {
            Some(bytes) => {
                SubscriptionEvent::Matched(BufferedEvent { offset, key, append_time, bytes, schema })
            }
            None => {
                let summary = EventSummary { key, append_time };
                SubscriptionEvent::MatchedWithoutMemory { offset, summary }
            }
        }
    }
}

/// The accounts whose events a subscription receives.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AccountScope {
    Account,
    Family,
}

/// The subscriptions that may match the events of one account.
type Candidates<'a> = [Option<(AccountScope, &'a AccountIndex<Arc<Subscription>>)>; 2];

/// A subscription that matches an event.
struct Match<'a> {
    subscription: &'a Arc<Subscription>,
    reach: AccountScope,
    slot: SlotId,
    /// An index into the list of [`Chosen`] events.
    event: usize,
    pin: &'a Option<Arc<SchemaPin>>,
}

impl PartitionLeader {
    pub(super) fn fan_out(&mut self, read: &FollowedRead, chunk: &ReadChunk) {
        // The read skipped accounts that had no subscriptions when it started.
        if chunk.next <= self.context.fan_out_offset() || !Arc::ptr_eq(&read.followed, self.index.followed())
        {
            return;
        }
        let mut matched_bytes = self.pipeline.matched_bytes;
        let mut end = chunk.next;
        for batch in &chunk.batches {
            let followed =
                [(AccountScope::Account, batch.account), (AccountScope::Family, batch.account.family())];
            let filters = followed.map(|(reach, id)| Some((reach, self.index.account(id)?)));
            if filters.iter().any(Option::is_some) {
                let passed = self.hand_over(batch, filters, &mut matched_bytes);
                if matched_bytes >= MATCHED_BYTES_MAX {
                    end = passed;
                    break;
                }
            }
        }
        self.context.set_fan_out_offset(end);
        self.pipeline.matched_bytes = matched_bytes;
    }

    /// Hands over the batch's events in order, and returns the offset after the last one handed over.
    fn hand_over(&self, batch: &StoredBatch, filters: Candidates<'_>, matched_bytes: &mut usize) -> Offset {
        let mut chosen: Vec<Chosen> = Vec::new();
        let mut matches: Vec<Match<'_>> = Vec::new();
        for event in batch.events() {
            let end = event.offset.plus(1);
            let Ok(event_type) = Event::type_of(&event.bytes) else { continue };
            let before = matches.len();
            for (reach, filters) in filters.into_iter().flatten() {
                filters.match_event(event_type, event.offset, |found| {
                    let (slot, subscription) = (found.slot, filters.subscription(found.slot));
                    matches.push(Match { subscription, reach, slot, event: chosen.len(), pin: &found.pin });
                });
            }
            if matches.len() == before {
                continue;
            }
            chosen.push(Chosen { event, bytes: OnceCell::new(), attributed: OnceCell::new() });
            if matches.len() >= MATCHES_MAX {
                self.context.set_fan_out_offset(end);
                *matched_bytes += self.deliver(batch, &chosen, &mut matches);
                chosen.clear();
                if *matched_bytes >= MATCHED_BYTES_MAX {
                    return end;
                }
            }
        }
        self.context.set_fan_out_offset(batch.end());
        *matched_bytes += self.deliver(batch, &chosen, &mut matches);
        batch.end()
    }

    /// Drains `matches`, passing each subscription its events in order. Returns the bytes added to the next advance.
    fn deliver(&self, batch: &StoredBatch, chosen: &[Chosen], matches: &mut Vec<Match<'_>>) -> usize {
        let mut added = 0;
        // Sort by slot so that the order is independent of the index's lists. The stable sort keeps each subscription's
        // events in order.
        matches.sort_by_key(|found| (found.reach, found.slot));
        for group in matches.chunk_by(|one, other| Arc::ptr_eq(one.subscription, other.subscription)) {
            let Match { subscription, reach, .. } = group[0];
            let memory = self.context.delivery.limits.memory.of(subscription.account);
            added += self.context.update(subscription, |machine, inputs, actions| {
                let mut taken = 0;
                for Match { event, pin, .. } in group {
                    let chosen = &chosen[*event];
                    let offset = chosen.event.offset;
                    if !machine.takes(offset) {
                        machine.on(SubscriptionEvent::MatchedBehind(offset), inputs, actions);
                        continue;
                    }
                    taken += 1;
                    let schema = self.context.check_of(offset, (*pin).clone());
                    machine.on(chosen.matched(reach, schema, &memory, batch), inputs, actions);
                }
                machine.newly_matched_bytes(group.len(), taken)
            });
        }
        matches.clear();
        added
    }
}
