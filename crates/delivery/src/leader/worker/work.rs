//! The I/O behind a worker's actions: log reads, schema checks, and dead letter lookups and writes.

use std::{sync::Arc, time::Duration};

use fanfare_environment::{Bug, planted};
use fanfare_model::Offset;
use fanfare_partition::{AppendError, ReadError, Reason, Role};
use fanfare_sinks::Delivery;
use tokio::time::sleep;

use super::super::LeaderContext;
use crate::{
    backlog_reader::{BacklogReader, FoundEvents},
    circuit_breaker::AttemptTicket,
    dead_letters::{DeadLetterKey, DeadLetterRecord},
    filter::{FilterHistory, PinnedEvent, check_pins},
    memory_budget::ReadMemory,
    subscription::{
        Subscription,
        buffered_event::{BufferedEvent, DeadLetterRequest, SchemaCheck},
        event::{
            AttemptResult, CheckedEvent, ReadAction, Reloaded, ReloadedEvent, ScannedKey, SubscriptionEvent,
        },
    },
};

/// The retry delay after a failed dead letter lookup.
const LOOKUP_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A finished action.
pub(super) enum Completion {
    Attempt { results: Vec<AttemptResult>, atomic: bool, ticket: AttemptTicket },
    Read { read: ReadAction, result: Result<ReadResult, ReadError>, memory: MemoryState },
    DeadLetter { request: DeadLetterRequest, result: Result<(), AppendError> },
    Checked(Vec<CheckedEvent>),
}

/// Whether a read had enough memory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MemoryState {
    Sufficient,
    /// An event did not fit in the memory budget.
    Short,
}

/// A log read, with the filters to apply and the memory it may use.
pub(super) struct LogRead {
    pub(super) action: ReadAction,
    pub(super) filters: Arc<FilterHistory>,
    pub(super) memory: ReadMemory,
}

pub(super) enum ReadResult {
    Events(FoundEvents),
    Reloaded(Vec<ReloadedEvent>),
    /// The error applies to the keys marked as failed.
    Keys {
        keys: Vec<ScannedKey>,
        error: Option<ReadError>,
    },
}

impl ReadResult {
    fn events_mut(&mut self) -> Vec<&mut BufferedEvent> {
        match self {
            Self::Events(found) => found.events.iter_mut().collect(),
            Self::Reloaded(events) => {
                let found = events.iter_mut().map(|reloaded| &mut reloaded.found);
                found.filter_map(Reloaded::loaded_mut).collect()
            }
            Self::Keys { keys, .. } => keys.iter_mut().flat_map(|key| &mut key.events).collect(),
        }
    }
}

pub(super) fn delivery(event: &BufferedEvent, partition: u16) -> Delivery {
    let conversion = match &event.schema {
        SchemaCheck::Passed(conversion) => conversion.as_deref(),
        SchemaCheck::Unchecked(_) | SchemaCheck::Failed(_) | SchemaCheck::DeadLettered(_) => {
            unreachable!("an event is attempted only after its schema was checked")
        }
    };
    Delivery {
        bytes: conversion.map_or_else(|| event.bytes.clone(), |conversion| conversion.apply(&event.bytes)),
        offset: event.offset,
        partition,
        key: event.key,
        append_time: event.append_time,
        dataschema: conversion.map(|conversion| conversion.dataschema.clone()),
    }
}

/// Performs a log read for a subscription, and checks the events that it finds.
pub(super) async fn read(
    context: Arc<LeaderContext>,
    subscription: Arc<Subscription>,
    read: LogRead,
) -> Completion {
    let LogRead { action, filters, memory } = read;
    let mut reader = BacklogReader {
        partition: &context.partition,
        account: subscription.account,
        filters: &filters,
        chunk_bytes: context.delivery.options.fanout_chunk_bytes,
        memory,
    };
    let mut result = match &action {
        ReadAction::Reload(events) => reader.reload(events).await.map(ReadResult::Reloaded),
        ReadAction::Backlog { from, end } => reader.read_range(*from..*end).await.map(ReadResult::Events),
        ReadAction::ScanKeys { keys, end, bytes_max } => {
            let (keys, error) = reader.scan_keys(keys, *end, *bytes_max).await;
            Ok(ReadResult::Keys { keys, error })
        }
    };
    let memory = if reader.memory.is_short() { MemoryState::Short } else { MemoryState::Sufficient };
    if let Ok(found) = &mut result {
        check_events(&context, &subscription, found.events_mut()).await;
    }
    Completion::Read { read: action, result, memory }
}

/// Checks window events before their first attempt.
pub(super) async fn check(
    context: Arc<LeaderContext>,
    subscription: Arc<Subscription>,
    mut events: Vec<BufferedEvent>,
) -> Completion {
    check_events(&context, &subscription, events.iter_mut().collect()).await;
    let checked = events.into_iter().map(|event| CheckedEvent { offset: event.offset, schema: event.schema });
    Completion::Checked(checked.collect())
}

/// Marks the events that already have a dead letter, and checks the others against their pinned schema versions.
async fn check_events(context: &LeaderContext, subscription: &Subscription, events: Vec<&mut BufferedEvent>) {
    let mut unchecked = Vec::new();
    for event in events {
        match (written_reason(context, subscription, event.offset).await, &event.schema) {
            (Some(reason), _) => event.schema = SchemaCheck::DeadLettered(reason),
            (None, SchemaCheck::Unchecked(Some(pin))) => unchecked.push((pin.clone(), event)),
            (None, SchemaCheck::Unchecked(None)) => event.schema = SchemaCheck::Passed(None),
            (None, SchemaCheck::Passed(_) | SchemaCheck::Failed(_) | SchemaCheck::DeadLettered(_)) => {}
        }
    }
    let pinned: Vec<_> = unchecked
        .iter()
        .map(|(pin, event)| PinnedEvent { pin, bytes: &event.bytes, append_time: event.append_time })
        .collect();
    let results = check_pins(&context.delivery.schemas, subscription.account, &pinned).await;
    for ((_, event), result) in unchecked.into_iter().zip(results) {
        event.schema = result.map_or_else(|detail| SchemaCheck::Failed(detail.into()), SchemaCheck::Passed);
    }
}

/// Returns the dead letter's reason if an earlier leader wrote one for the event but did not replicate the settlement.
/// Delivering such an event would count it as delivered and also list it as a dead letter. Retries until the stream is
/// readable.
async fn written_reason(
    context: &LeaderContext,
    subscription: &Subscription,
    offset: Offset,
) -> Option<Reason> {
    let may_have_dead_letter = subscription.take_uncertain_dead_letter(offset)
        || context.may_have_dead_letter(offset) && subscription.take_dead_letter_lookup();
    if !may_have_dead_letter || planted(Bug::DeadLetterForgotten) {
        return None;
    }
    let key = dead_letter_key(context, subscription, offset);
    loop {
        match context.delivery.dead_letters.reason_of(subscription.account, &key).await {
            Ok(reason) => return reason,
            Err(error) => {
                let id = subscription.id;
                tracing::warn!(subscription = %id, %offset, %error, "failed to look up a dead letter; retrying in a second");
                sleep(LOOKUP_RETRY_DELAY).await;
            }
        }
    }
}

fn dead_letter_key(context: &LeaderContext, subscription: &Subscription, offset: Offset) -> DeadLetterKey {
    DeadLetterKey {
        subscription: subscription.id,
        epoch: subscription.epoch,
        partition: context.partition.id().index,
        offset,
    }
}

pub(super) fn read_event(result: ReadResult) -> SubscriptionEvent {
    match result {
        ReadResult::Reloaded(events) => SubscriptionEvent::EventsReloaded(events),
        ReadResult::Keys { keys, .. } => SubscriptionEvent::KeysScanned(keys),
        ReadResult::Events(FoundEvents { events, end }) => SubscriptionEvent::BacklogRead { events, end },
    }
}

/// Writes the dead letter. If it already exists, sets the reason in `request` to the stored one instead.
pub(super) async fn write_dead_letter(
    context: &LeaderContext,
    subscription: &Subscription,
    request: &mut DeadLetterRequest,
) -> Result<(), AppendError> {
    let event = &request.item.event;
    // Settle with the stored reason, so that the event is not settled differently, for example as over quota.
    if let Some(reason) = written_reason(context, subscription, event.offset).await {
        request.reason = reason;
        return Ok(());
    }
    let record = DeadLetterRecord {
        key: dead_letter_key(context, subscription, event.offset),
        append_time: event.append_time,
        time: context.partition.now(),
        attempts: request.attempts,
        reason: request.reason,
        detail: &request.detail,
        event: &event.bytes,
    };
    // Once the lease expires, another leader may deliver the event. A late write would then list a delivered event as a
    // dead letter.
    let mut role = context.partition.role();
    let paused = role.wait_for(|role| !matches!(role, Role::Leader { .. }));
    tokio::select! {
        biased;
        _ = paused => Err(AppendError::Unknown { partition: context.partition.id() }),
        appended = context.delivery.dead_letters.append(subscription.account, event.key, &record) => appended,
    }
}
