//! Each stored event that a subscription matches is taken by its receiver, or is a dead letter with a true reason.

use std::collections::BTreeMap;

use anyhow::ensure;
use fanfare_delivery::DeadLetter;

use crate::{event::EventName, ledger::Ledger, retention::Retention, setup::Route};

/// The listed dead letters of one subscription, with their reasons.
pub(crate) type Letters<'a> = BTreeMap<EventName, &'a str>;

/// Every event of `due` was taken, is among the `letters`, or was purged from them.
pub(crate) fn check_all(
    ledger: &Ledger,
    route: Route,
    due: &[EventName],
    letters: &Letters<'_>,
) -> anyhow::Result<()> {
    for name in due {
        let event = ledger.event(route, *name);
        let is_settled = event.is_taken() || event.is_purged || letters.contains_key(name);
        ensure!(is_settled, "{} never got {name}, which is {:?}", route.path, event.fate);
    }
    Ok(())
}

/// No event with a dead letter was taken, as far as the node can know. The letter of a rejection follows a request, and
/// none came since one that was taken. One of retention may follow a crash, in which the node forgot.
pub(crate) fn check_untaken(ledger: &Ledger, route: Route, letters: &Letters<'_>) -> anyhow::Result<()> {
    for (name, reason) in letters {
        let Some(heard_in) = ledger.event(route, *name).heard_in else { continue };
        let is_excused = *reason == "retention" && ledger.may_be_forgotten(heard_in);
        ensure!(is_excused, "{} took {name}, which has a dead letter: {reason}", route.path);
    }
    Ok(())
}

/// The `letter` of the event `name` tells truly why the event was given up.
pub(crate) fn check_reason(
    ledger: &Ledger,
    route: Route,
    name: EventName,
    letter: &DeadLetter,
    retention: Retention,
) -> anyhow::Result<()> {
    let rejections = ledger.event(route, name).rejections;
    let age_ms = letter.time.0.saturating_sub(letter.append_time.0);
    let is_true = match letter.reason {
        "rejected" => rejections > 0,
        "retention" => retention.overtakes(age_ms),
        _ => false,
    };
    ensure!(
        is_true,
        "{} gave {name} up for no reason: {rejections} rejections, {age_ms} ms, {letter:?}",
        route.path
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ledger::Answer, setup::ROUTES};

    /// No planted bug shows this: the next event of the key gives each of them away first.
    #[test]
    fn the_last_event_of_a_key_is_missed_too() {
        let events = [0, 1].map(|number| EventName { account: 0, key: 0, number });
        let (mut ledger, route) = (Ledger::default(), ROUTES[0]);
        for (event, answer) in events.into_iter().zip([Answer::Took { heard: true }, Answer::Failed]) {
            ledger.request(route, &[event], 1);
            ledger.answered(route, &[event], 1, answer);
        }
        check_all(&ledger, route, &events, &Letters::from([(events[1], "rejected")])).unwrap();
        let missed = check_all(&ledger, route, &events, &Letters::new()).unwrap_err();
        assert!(missed.to_string().contains("never got"));
    }
}
