//! Log lines about the state of a sink, for the operator and for the sink's owner.

use fanfare_activity::ErrorCode;
use fanfare_model::PartitionId;
use fanfare_partition::{OutageReason, Reason};

use super::super::LeaderContext;
use crate::{
    attempt::OutageChange,
    subscription::{Subscription, buffered_event::DeadLetterRequest},
};

/// Logs a sink state change once, from the subscription whose attempt caused it.
pub(super) fn transition(
    subscription: &Subscription,
    partition: PartitionId,
    before: Option<OutageReason>,
    after: Option<OutageReason>,
) {
    if before == after {
        return;
    }
    let locked = subscription.lock();
    let (pending, cause) = (locked.machine.counters().pending(), locked.machine.last_failure());
    OutageChange { before, after, subscription: subscription.id, partition, pending: Some(pending), cause }
        .log();
}

/// Records a written dead letter in the error log.
pub(super) fn dead_lettered(
    context: &LeaderContext,
    subscription: &Subscription,
    request: &DeadLetterRequest,
) {
    let Some(route) = subscription.lock().sink.as_ref().map(|sink| subscription.route(sink)) else { return };
    let code =
        if request.reason == Reason::Retention { ErrorCode::EXPIRED } else { ErrorCode::DEAD_LETTERED };
    let message = format!("an event was dead-lettered ({}): {}", request.reason.name(), request.detail);
    context.delivery.sinks.recorder.error(
        route,
        code,
        &message,
        Some(&request.item.event.bytes),
        context.partition.now(),
    );
}
