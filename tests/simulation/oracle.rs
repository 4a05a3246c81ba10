//! The judge: shows the [invariants](crate::invariants) what producers were told, what readers saw and what the receiver
//! got, and keeps the first promise that was broken.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use fanfare_delivery::DeadLetter;
use fanfare_ingest::{Committed, Refusal};
use fanfare_model::Event;
use serde_json::Value;

use crate::{
    event::{EventName, Place, SeenEvent},
    invariants::{
        completeness::{self, Letters},
        cursors::Cursors,
        delivery_order, durability,
        idempotence::Identities,
        leaders::Leaders,
        log_order,
        offsets::{self, Offsets},
        refusals::Refusals,
        repeats::{self, Repeats},
    },
    ledger::{Answer, Arrival, Ledger, LifeStart, Tenure},
    retention::Retention,
    setup::{Account, Route},
    trace::Takeovers,
};

#[derive(Default)]
pub(crate) struct Oracle {
    /// The partition of each account.
    partitions: BTreeMap<u32, u16>,
    /// Never acknowledged, and not published any more: nobody knows if they are stored, until a reader sees them.
    given_up: BTreeSet<EventName>,
    pub(crate) acknowledged: BTreeSet<EventName>,
    pub(crate) ledger: Ledger,
    offsets: Offsets,
    identities: Identities,
    refusals: Refusals,
    cursors: Cursors,
    pub(crate) repeats: Repeats,
    pub(crate) leaders: Leaders,
    violation: Option<String>,
}

/// A request that the receiver has yet to answer.
pub(crate) struct OpenRequest {
    route: Route,
    events: Vec<EventName>,
    tenure: Tenure,
}

impl Oracle {
    pub(crate) fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    pub(crate) fn violate(&mut self, text: String) {
        self.violation.get_or_insert(text);
    }

    /// Runs the check of an invariant.
    pub(crate) fn judge(&mut self, check: impl FnOnce(&mut Self) -> anyhow::Result<()>) {
        if let Err(broken) = check(self) {
            self.violate(format!("{broken:#}"));
        }
    }

    pub(crate) fn know(&mut self, accounts: &[Account]) {
        self.partitions.extend(accounts.iter().map(|account| (account.number, account.partition)));
    }

    /// A producer begins a call with the event.
    pub(crate) fn sent(&mut self, name: EventName) {
        self.refusals.send(name);
    }

    /// A producer has `waited`, and is told what has become of its event.
    pub(crate) fn told(&mut self, name: EventName, outcome: &Result<Committed, Refusal>, waited: Duration) {
        let committed = match outcome {
            Ok(committed) => committed,
            Err(refusal) => return self.refusals.refuse(name, refusal),
        };
        self.acknowledged.insert(name);
        let place = (committed.partition, committed.offset.0);
        self.judge(|oracle| match committed.duplicate {
            true => oracle.refusals.check_duplicate(name, waited),
            false => oracle.identities.acknowledge_as_new(name, place),
        });
        self.put(name, place);
    }

    /// A producer does not publish its event any more, which may be stored.
    pub(crate) fn gave_up(&mut self, name: EventName) {
        self.given_up.insert(name);
    }

    /// Events that may be stored although nobody saw them.
    pub(crate) fn uncertain(&self) -> impl Iterator<Item = EventName> {
        self.given_up.iter().copied().filter(|name| !self.is_stored(*name))
    }

    /// True if the event was acknowledged, or seen by a reader.
    pub(crate) fn is_stored(&self, name: EventName) -> bool {
        self.identities.places().contains_key(&name)
    }

    /// Every event that is or was in the log.
    pub(crate) fn stored(&self) -> impl Iterator<Item = EventName> {
        self.identities.places().keys().copied()
    }

    /// A producer is told that another event has its event's id.
    pub(crate) fn conflicted(&mut self, name: EventName, refusal: &Refusal) {
        if let Refusal::Conflict { partition, offset } = refusal {
            self.judge(|oracle| oracle.identities.check_conflict(name, (*partition, offset.0)));
        }
    }

    /// The event is durable from now on.
    fn put(&mut self, name: EventName, place: Place) {
        self.judge(|oracle| {
            oracle.offsets.put(name, place)?;
            oracle.identities.put(name, place)?;
            oracle.refusals.check_stored(name)?;
            log_order::check(name, oracle.identities.places(), &oracle.given_up)
        });
    }

    /// End of what was acknowledged or seen in a partition.
    pub(crate) fn promised_end(&self, partition: u16) -> u64 {
        self.offsets.end(partition)
    }

    /// The readers of all accounts have read a partition from `log_start` on, and must have found all of `whole`.
    pub(crate) fn read(&mut self, partition: u16, log_start: u64, whole: Range<u64>, events: &[SeenEvent]) {
        for event in events {
            let place = (partition, event.offset);
            self.judge(|_| {
                offsets::check_retained(place, log_start)?;
                durability::check_bytes(event, place)
            });
            self.put(event.name, place);
        }
        self.judge(|_| durability::check_whole(partition, whole, events));
    }

    /// The receiver gets a request from `node`, after so many `takeovers`. None if nobody published its events.
    pub(crate) fn request(
        &mut self,
        node: u64,
        path: &str,
        bodies: &[Value],
        takeovers: Takeovers,
    ) -> Option<OpenRequest> {
        let Some((route, events)) = named(path, bodies) else {
            self.violate(format!("{path} got {bodies:?}, and not all of them were published"));
            return None;
        };
        for (name, body) in events.iter().zip(bodies) {
            if !route.matches(*name) {
                self.violate(format!("{path} got {name}, which it does not match"));
            }
            if !name.is_json(body) {
                self.violate(format!("{path} got {name} as {body}"));
            }
            self.judge(|oracle| oracle.refusals.check_stored(*name));
        }
        let partition = self.partitions[&route.account];
        let tenure = self.ledger.life + takeovers[usize::from(partition)];
        for arrival in self.ledger.request(route, &events, tenure) {
            self.judge(|oracle| oracle.check_arrival(node, partition, &arrival));
        }
        Some(OpenRequest { route, events, tenure })
    }

    fn check_arrival(&mut self, node: u64, partition: u16, arrival: &Arrival) -> anyhow::Result<()> {
        let LifeStart { after_stop, damaged, deceived, has_peers } = self.ledger.start;
        // Dead letters are sent by the leader of the partition that keeps them, whose tenures are not counted.
        if deceived || damaged == Some(partition) || has_peers && arrival.before.is_redriven {
            return Ok(());
        }
        self.leaders.check_sender(node, partition, arrival)?;
        // An event that its producer gave up may be stored behind later ones.
        if !self.given_up.contains(&arrival.name) {
            delivery_order::check(arrival)?;
        }
        if after_stop {
            repeats::check_after_stop(arrival)?;
        }
        self.repeats.add(arrival)
    }

    pub(crate) fn answered(&mut self, request: &OpenRequest, answer: Answer) {
        self.ledger.answered(request.route, &request.events, request.tenure, answer);
    }

    /// A leader shows everything of `route` below an offset as settled.
    pub(crate) fn settled_below(&mut self, route: Route, offset: u64) {
        let partition = self.partitions[&route.account];
        self.judge(|oracle| {
            oracle.cursors.advance(route, partition, offset, &oracle.offsets, &oracle.ledger)
        });
    }

    /// Nothing of `route` is pending any more; `due` are its events, `letters` its dead letters.
    pub(crate) fn all_settled(&mut self, route: Route, due: &[EventName], letters: &Letters<'_>) {
        self.judge(|oracle| completeness::check_all(&oracle.ledger, route, due, letters));
        self.judge(|oracle| oracle.cursors.check_untaken(&oracle.ledger, route, letters));
    }

    /// A dead letter of `route` must hold the bytes of an event of the route, and tell why that event is one. Gives the
    /// event.
    pub(crate) fn dead_letter(
        &mut self,
        route: Route,
        letter: &DeadLetter,
        retention: Retention,
    ) -> Option<EventName> {
        let event = Event::parse(&letter.event).ok();
        let name = event.and_then(|event| EventName::parse(route.account, event.id));
        let Some(name) = name.filter(|name| route.matches(*name) && letter.event == name.encode()) else {
            self.violate(format!("{} has a dead letter of no event of its own: {letter:?}", route.path));
            return None;
        };
        let place = (letter.partition, letter.offset.0);
        if self.identities.places().get(&name).is_some_and(|known| *known != place) {
            self.violate(format!("the dead letter of {name} names {place:?}"));
        }
        self.judge(|oracle| completeness::check_reason(&oracle.ledger, route, name, letter, retention));
        Some(name)
    }
}

/// The route of a request's path, and the events of its account with the ids of `bodies`.
fn named(path: &str, bodies: &[Value]) -> Option<(Route, Vec<EventName>)> {
    let route = Route::of(path)?;
    let name = |body: &Value| EventName::parse(route.account, body["id"].as_str()?);
    Some((route, bodies.iter().map(name).collect::<Option<_>>()?))
}
