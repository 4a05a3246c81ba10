//! Writes to an account's error log when pending events approach the end of their retention period or expire.

use std::collections::BTreeMap;

use fanfare_activity::ErrorCode;
use fanfare_model::SubscriptionId;

use super::LeaderContext;

/// The ages of the oldest pending event that raise an alarm, as percentages of the retention period.
const THRESHOLDS: [u64; 3] = [50, 80, 95];

/// The alarms raised by this leader, or `None` before its first check. Subscriptions without alarms are omitted.
#[derive(Default)]
pub(super) struct LossAlarms(Option<BTreeMap<SubscriptionId, RaisedAlarm>>);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct RaisedAlarm {
    threshold: u64,
    expired: u64,
}

impl LossAlarms {
    pub(super) fn check(&mut self, context: &LeaderContext) {
        let Some(retention_ms) = context.partition.retention_ms() else { return };
        let mut raised = BTreeMap::new();
        for subscription in context.subscriptions().iter() {
            let locked = subscription.lock();
            if locked.machine.awake().is_none() && locked.machine.expired() == 0 {
                continue;
            }
            let (counters, expired) = (locked.machine.counters(), locked.machine.expired());
            let route = locked.sink.as_ref().map(|sink| subscription.route(sink));
            let oldest = locked.machine.oldest_append_time();
            drop(locked);
            let report = |code, message: String| {
                if let Some(route) = route {
                    context.delivery.sinks.recorder.error(
                        route,
                        code,
                        &message,
                        None,
                        context.partition.now(),
                    );
                }
            };
            let before =
                self.0.as_ref().and_then(|all| all.get(&subscription.id)).copied().unwrap_or_default();
            let age_ms = oldest.map_or(0, |oldest| context.partition.now().millis_since(oldest));
            let threshold = if counters.pending() == 0 {
                0
            } else {
                threshold(before.threshold, oldest.map(|_| age_ms), retention_ms)
            };
            if threshold > before.threshold {
                let (pending, left) = (counters.pending(), retention_ms.saturating_sub(age_ms) / 1000);
                report(
                    ErrorCode::EXPIRING,
                    format!(
                        "the oldest of {pending} pending events has used {threshold}% of its retention period and expires in {left}s"
                    ),
                );
            }
            // Expirations found by the first check happened under earlier leaders.
            if self.0.is_some() && expired > before.expired {
                report(ErrorCode::EXPIRED, format!("{expired} events expired without being dead-lettered"));
            }
            if threshold > 0 || expired > 0 {
                raised.insert(subscription.id, RaisedAlarm { threshold, expired });
            }
        }
        self.0 = Some(raised);
    }
}

/// Returns the highest threshold reached since the backlog was last recent. This hysteresis keeps an age that
/// fluctuates around a threshold from raising repeated alarms.
fn threshold(before: u64, age_ms: Option<u64>, retention_ms: u64) -> u64 {
    let Some(age_ms) = age_ms else { return before };
    let percent = age_ms.saturating_mul(100) / retention_ms.max(1);
    let reached = THRESHOLDS.into_iter().rfind(|threshold| *threshold <= percent).unwrap_or(0);
    if percent < THRESHOLDS[0] / 2 { 0 } else { reached.max(before) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_threshold_is_reached_once_until_the_backlog_is_young_again() {
        let mut reached = 0;
        for (age_ms, expected) in
            [(499, 0), (500, 50), (490, 50), (800, 80), (950, 95), (600, 95), (200, 0), (2000, 95)]
        {
            reached = threshold(reached, Some(age_ms), 1000);
            assert_eq!(reached, expected, "at {age_ms}");
        }
    }
}
