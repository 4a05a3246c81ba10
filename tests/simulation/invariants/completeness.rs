//! Every stored event that matches a subscription is either delivered or dead-lettered for a valid reason.

use std::collections::BTreeMap;

use anyhow::ensure;
use fanfare_delivery::DeadLetter;

use crate::{event::EventName, ledger::Ledger, retention::Retention, setup::Route};

/// The listed dead letters of one subscription, with their reasons.
pub(crate) type DeadLetters<'a> = BTreeMap<EventName, &'a str>;

/// Checks that every event in `due` was accepted, is listed in `dead_letters`, or was purged.
pub(crate) fn check_all(
    ledger: &Ledger,
    route: Route,
    due: &[EventName],
    dead_letters: &DeadLetters<'_>,
) -> anyhow::Result<()> {
    for name in due {
        let event = ledger.event(route, *name);
        let is_settled = event.is_accepted() || event.is_purged || dead_letters.contains_key(name);
        ensure!(is_settled, "{} never received {name}, which is {:?}", route.path, event.status);
    }
    Ok(())
}

/// Checks that the node did not dead-letter an event that it had successfully delivered. The exception is a `retention`
/// dead letter after a crash, because the crash may have lost the record of the delivery.
pub(crate) fn check_undelivered(
    ledger: &Ledger,
    route: Route,
    dead_letters: &DeadLetters<'_>,
) -> anyhow::Result<()> {
    for (name, reason) in dead_letters {
        let Some(confirmed_in) = ledger.event(route, *name).confirmed_in else { continue };
        let is_allowed = *reason == "retention" && ledger.may_be_forgotten(confirmed_in);
        ensure!(is_allowed, "{} accepted {name}, which was also dead-lettered: {reason}", route.path);
    }
    Ok(())
}

/// Checks that the reason in `dead_letter` really applies to the event `name`.
pub(crate) fn check_reason(
    ledger: &Ledger,
    route: Route,
    name: EventName,
    dead_letter: &DeadLetter,
    retention: Retention,
) -> anyhow::Result<()> {
    let rejections = ledger.event(route, name).rejections;
    let age_ms = dead_letter.time.0.saturating_sub(dead_letter.append_time.0);
    let is_true = match dead_letter.reason {
        "rejected" => rejections > 0,
        // The table of parked keys is small enough to fill up, which dead-letters the oldest failing events.
        "attempts_exhausted" => dead_letter.attempts > 0,
        "retention" => retention.overtakes(age_ms),
        _ => false,
    };
    ensure!(
        is_true,
        "{} dead-lettered {name} without a valid reason: {rejections} rejections, {age_ms} ms, {dead_letter:?}",
        route.path
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ledger::Outcome, setup::ROUTES};

    /// No planted bug exercises this check, because the ordering check fails first on the key's next event.
    #[test]
    fn detects_missing_last_event_of_key() {
        let events = [0, 1].map(|number| EventName { account: 0, key: 0, number });
        let (mut ledger, route) = (Ledger::default(), ROUTES[0]);
        for (event, outcome) in
            events.into_iter().zip([Outcome::Accepted { confirmed: true }, Outcome::Failed])
        {
            ledger.request(route, &[event], 1);
            ledger.record_response(route, &[event], 1, outcome);
        }
        check_all(&ledger, route, &events, &DeadLetters::from([(events[1], "rejected")])).unwrap();
        let missed = check_all(&ledger, route, &events, &DeadLetters::new()).unwrap_err();
        assert!(missed.to_string().contains("never received"));
    }
}
