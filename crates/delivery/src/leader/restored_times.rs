//! Finds the age of backlogs that a new leader does not read because the subscription is paused or its sink is
//! unavailable.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use super::LeaderContext;
use crate::subscription::{Subscription, event::SubscriptionEvent};

/// The initial delay, during which workers read most backlogs anyway.
const HEAD_START: Duration = Duration::from_secs(1);

/// Spawns a task that does the reads. If the log is unreadable, the age stays unknown.
pub(super) fn spawn(context: &Arc<LeaderContext>) {
    let has_backlog = |subscription: &&Arc<Subscription>| subscription.lock().machine.low_water().is_some();
    let restored: Vec<_> = context.subscriptions().iter().filter(has_backlog).cloned().collect();
    if !restored.is_empty() {
        context
            .tasks
            .spawn(context.cancel.clone().run_until_cancelled_owned(read(context.clone(), restored)));
    }
}

async fn read(context: Arc<LeaderContext>, restored: Vec<Arc<Subscription>>) {
    sleep(HEAD_START).await;
    for subscription in restored {
        let unread = {
            let machine = &subscription.lock().machine;
            machine.low_water().filter(|_| !machine.is_active() || machine.oldest_append_time().is_none())
        };
        if let Some(offset) = unread
            && let Some(append_time) = context.partition.append_time_at(offset).await
        {
            context.update(&subscription, |machine, inputs, actions| {
                machine.on(SubscriptionEvent::OldestRead { offset, append_time }, inputs, actions);
            });
        }
    }
}
