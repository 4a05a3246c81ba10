//! The delivery status of one event for one subscription. It comes from the replicated cursor, so it is available even
//! if the attempt was not recorded.

use fanfare_delivery::{DeadLetterError, DeadLetterKey, Filter};
use fanfare_model::{Event, EventIdHash, PartitionId, Subscription};
use fanfare_partition::{CursorRecord, Outcome, StoredEvent};

use super::queries::Queries;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventStatus {
    /// The event is not in the log, predates a change to the subscription, or may have expired.
    Unknown,
    NotMatched,
    Pending,
    Delivered,
    /// A redrive may have delivered it since.
    DeadLettered,
}

impl Queries<'_> {
    /// Returns the delivery status of an event published by the subscription's account, or by a subaccount whose events
    /// the subscription receives.
    ///
    /// # Errors
    /// Fails if a partition is not on this node or cannot be read.
    pub async fn event_status(
        &self,
        subscription: &Subscription,
        id: EventIdHash,
    ) -> Result<EventStatus, DeadLetterError> {
        let Subscription { id: subscription, account, includes_subaccounts, .. } = *subscription;
        let view = self.catalog.view();
        let others = view
            .accounts
            .values()
            .filter(|other| includes_subaccounts && other.account.parent == Some(account));
        let publishers = view.account(account).into_iter().chain(others).map(|view| &view.account);
        let candidates = publishers.flat_map(|one| one.shard.partitions.iter().map(|index| (one.id, *index)));
        for (publisher, index) in Vec::from_iter(candidates) {
            let partition = self.directory.recovered(PartitionId::events(index)).await?;
            let Some(event) = partition.find(publisher, id).await? else { continue };
            // Read the frontier before the cursor. An event below the older frontier that is not pending in the newer
            // cursor is settled.
            let frontier = partition.positions().borrow().frontier;
            let Some(attachment) = partition.attachment(subscription) else { break };
            let Some((counters, cursor)) = partition.progress(subscription) else { break };
            let filter =
                attachment.filters.iter().rfind(|filter| filter.from.max(attachment.from) <= event.offset);
            let Some(filter) = filter.and_then(|filter| Filter::decode(&filter.filter)) else {
                break;
            };
            if !filter.matches(Event::type_of(&event.bytes).unwrap_or_default()) {
                return Ok(EventStatus::NotMatched);
            }
            if event.offset >= attachment.matched_to.unwrap_or(frontier)
                || cursor.is_some_and(|cursor| holds(&cursor, &event))
            {
                return Ok(EventStatus::Pending);
            }
            let key = DeadLetterKey {
                subscription,
                epoch: attachment.epoch,
                partition: index,
                offset: event.offset,
            };
            if self.delivery.dead_letters().reason_of(account, &key).await?.is_some() {
                return Ok(EventStatus::DeadLettered);
            }
            if !counters.settled.iter().any(|(outcome, _)| matches!(outcome, Outcome::Expired(_))) {
                return Ok(EventStatus::Delivered);
            }
        }
        Ok(EventStatus::Unknown)
    }
}

fn holds(cursor: &CursorRecord, event: &StoredEvent) -> bool {
    event.offset >= cursor.read_to
        || cursor.window.contains(&event.offset)
        || cursor.parked.iter().any(|parked| parked.key == event.header.key && parked.from <= event.offset)
}
