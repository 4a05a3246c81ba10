//! Passes everything that producers, readers and the receiver observe to the [invariants](crate::invariants), and
//! records the first violation.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use fanfare_delivery::DeadLetter;
use fanfare_ingest::{Committed, Rejection};
use fanfare_model::Event;
use serde_json::Value;

use crate::{
    event::{EventName, EventPosition, SeenEvent},
    invariants::{
        completeness::{self, DeadLetters},
        cursors::Cursors,
        delivery_order, durability,
        idempotence::Identities,
        leaders::Leaders,
        log_order,
        offsets::{self, Offsets},
        rejections::Rejections,
        repeats::{self, Repeats},
        replay::Replay,
        sink_limits::SinkLoad,
    },
    ledger::{Arrival, IncarnationStart, Ledger, Outcome, Tenure},
    retention::Retention,
    setup::{Account, Route},
    trace::Takeovers,
};

#[derive(Default)]
pub(crate) struct Oracle {
    /// The partition of each account.
    partitions: BTreeMap<u32, u16>,
    /// Events that their producer abandoned without an acknowledgement. They may or may not be stored.
    abandoned: BTreeSet<EventName>,
    pub(crate) acknowledged: BTreeSet<EventName>,
    pub(crate) ledger: Ledger,
    offsets: Offsets,
    identities: Identities,
    rejections: Rejections,
    cursors: Cursors,
    pub(crate) repeats: Repeats,
    pub(crate) leaders: Leaders,
    /// The subscription that was moved by a seek, if there is one.
    replay: Option<Replay>,
    pub(crate) sink_load: SinkLoad,
    violation: Option<String>,
}

/// A request that the receiver has not responded to yet.
pub(crate) struct OpenRequest {
    pub(crate) route: Route,
    events: Vec<EventName>,
    pub(crate) tenure: Tenure,
    /// The request arrived after a seek of its subscription had started.
    is_after_seek: bool,
}

impl Oracle {
    pub(crate) fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    pub(crate) fn violate(&mut self, text: String) {
        self.violation.get_or_insert(text);
    }

    /// Runs an invariant check and records any violation.
    pub(crate) fn verify(&mut self, check: impl FnOnce(&mut Self) -> anyhow::Result<()>) {
        if let Err(broken) = check(self) {
            self.violate(format!("{broken:#}"));
        }
    }

    pub(crate) fn register_accounts(&mut self, accounts: &[Account]) {
        self.partitions.extend(accounts.iter().map(|account| (account.number, account.partition)));
    }

    /// Records that a producer started a call with this event.
    pub(crate) fn sent(&mut self, name: EventName) {
        self.rejections.send(name);
    }

    /// Records the outcome that a producer received after `waited`.
    pub(crate) fn record_outcome(
        &mut self,
        name: EventName,
        outcome: &Result<Committed, Rejection>,
        waited: Duration,
    ) {
        let committed = match outcome {
            Ok(committed) => committed,
            Err(rejection) => {
                self.rejections.reject(name, rejection);
                if self.is_stored(name) {
                    self.verify(|oracle| oracle.rejections.check_stored(name));
                }
                return;
            }
        };
        self.acknowledged.insert(name);
        let position = (committed.partition, committed.offset.0);
        self.verify(|oracle| match committed.duplicate {
            true => oracle.rejections.check_duplicate(name, waited),
            false => oracle.identities.acknowledge_as_new(name, position),
        });
        self.put(name, position);
    }

    /// Records that a producer stopped retrying an event, which may still be stored.
    pub(crate) fn abandon(&mut self, name: EventName) {
        self.abandoned.insert(name);
    }

    /// Returns the abandoned events that may be stored but have not been read.
    pub(crate) fn uncertain(&self) -> impl Iterator<Item = EventName> {
        self.abandoned.iter().copied().filter(|name| !self.is_stored(*name))
    }

    /// Returns `true` if the event was acknowledged or read.
    pub(crate) fn is_stored(&self, name: EventName) -> bool {
        self.identities.positions().contains_key(&name)
    }

    /// Returns every event that is known to have been stored.
    pub(crate) fn stored(&self) -> impl Iterator<Item = EventName> {
        self.identities.positions().keys().copied()
    }

    /// Checks the rejection that a producer received for reusing an event ID.
    pub(crate) fn conflicted(&mut self, name: EventName, rejection: &Rejection) {
        if let Rejection::Conflict { partition, offset } = rejection {
            self.verify(|oracle| oracle.identities.check_conflict(name, (*partition, offset.0)));
        }
    }

    /// Records that the event is durably stored at `position`.
    fn put(&mut self, name: EventName, position: EventPosition) {
        self.verify(|oracle| {
            oracle.offsets.put(name, position)?;
            oracle.identities.put(name, position)?;
            oracle.rejections.check_stored(name)?;
            log_order::check(name, oracle.identities.positions(), &oracle.abandoned)
        });
    }

    /// Returns the offset after the last acknowledged or read event of a partition.
    pub(crate) fn promised_end(&self, partition: u16) -> u64 {
        self.offsets.end(partition)
    }

    /// Checks the events read from a partition: none may be below `log_start`, and together they must cover `whole`.
    pub(crate) fn read(&mut self, partition: u16, log_start: u64, whole: Range<u64>, events: &[SeenEvent]) {
        for event in events {
            let position = (partition, event.offset);
            self.verify(|_| {
                offsets::check_retained(position, log_start)?;
                durability::check_bytes(event, position)
            });
            self.put(event.name, position);
        }
        self.verify(|_| durability::check_whole(partition, whole, events));
    }

    /// Records a request from `node`. Returns `None` if it contains an event that was never published.
    pub(crate) fn request(
        &mut self,
        node: u64,
        path: &str,
        bodies: &[Value],
        takeovers: Takeovers,
    ) -> Option<OpenRequest> {
        let Some((route, events)) = named(path, bodies) else {
            self.violate(format!("{path} received events that were never published: {bodies:?}"));
            return None;
        };
        for (name, body) in events.iter().zip(bodies) {
            if !route.matches(*name) {
                self.violate(format!("{path} got {name}, which it does not match"));
            }
            if !name.is_json(body) {
                self.violate(format!("{path} got {name} as {body}"));
            }
            self.verify(|oracle| oracle.rejections.check_stored(*name));
        }
        let partition = self.partitions[&route.account];
        let tenure = self.ledger.incarnation + takeovers[usize::from(partition)];
        let is_after_seek = self.has_seek(route);
        for arrival in self.ledger.request(route, &events, tenure) {
            if !is_after_seek {
                self.verify(|oracle| oracle.check_arrival(node, partition, &arrival));
            }
        }
        Some(OpenRequest { route, events, tenure, is_after_seek })
    }

    fn check_arrival(&mut self, node: u64, partition: u16, arrival: &Arrival) -> anyhow::Result<()> {
        let IncarnationStart { after_stop, damaged, lost_synced_data, has_peers } = self.ledger.start;
        // Redrives are sent by the leader of the dead-letter partition, whose tenures are not tracked.
        if lost_synced_data || damaged == Some(partition) || has_peers && arrival.before.is_redriven {
            return Ok(());
        }
        self.leaders.check_sender(node, partition, arrival)?;
        // An abandoned event may be stored after later events of its key.
        if !self.abandoned.contains(&arrival.name) {
            delivery_order::check(arrival)?;
        }
        if after_stop {
            repeats::check_after_stop(arrival)?;
        }
        self.repeats.add(arrival)
    }

    pub(crate) fn record_response(&mut self, request: &OpenRequest, outcome: Outcome) {
        self.ledger.record_response(request.route, &request.events, request.tenure, outcome);
        if let Some(replay) = &mut self.replay
            && request.is_after_seek
            && matches!(outcome, Outcome::Accepted { .. })
        {
            replay.accept(&request.events);
        }
    }

    /// Records that a seek of `route` to `offset` is starting. A seek repeats and skips events on purpose, so from now
    /// on the [replay](crate::invariants::replay) invariant replaces the other delivery invariants for this route.
    pub(crate) fn begin_seek(&mut self, route: Route, offset: u64) {
        self.replay = Some(Replay::new(route, offset));
    }

    pub(crate) fn has_seek(&self, route: Route) -> bool {
        self.replay.as_ref().is_some_and(|replay| replay.route.path == route.path)
    }

    /// Runs the final check for the route that was moved by a seek, once nothing is pending.
    pub(crate) fn all_replayed(&mut self, dead_letters: &DeadLetters<'_>) {
        self.verify(|oracle| {
            let replay = oracle.replay.as_ref().expect("a seek should have started");
            replay.check(oracle.identities.positions(), &oracle.ledger, dead_letters)
        });
    }

    /// Records that a leader reports all events of `route` below `offset` as settled.
    pub(crate) fn settled_below(&mut self, route: Route, offset: u64) {
        if self.has_seek(route) {
            return;
        }
        let partition = self.partitions[&route.account];
        self.verify(|oracle| {
            oracle.cursors.advance(route, partition, offset, &oracle.offsets, &oracle.ledger)
        });
    }

    /// Runs the final checks for `route` once nothing is pending. `due` holds all of its events.
    pub(crate) fn all_settled(&mut self, route: Route, due: &[EventName], dead_letters: &DeadLetters<'_>) {
        self.verify(|oracle| completeness::check_all(&oracle.ledger, route, due, dead_letters));
        self.verify(|oracle| oracle.cursors.check_undelivered(&oracle.ledger, route, dead_letters));
    }

    /// Checks that a dead letter holds an unmodified event of `route` and has a valid reason. Returns the event.
    pub(crate) fn dead_letter(
        &mut self,
        route: Route,
        dead_letter: &DeadLetter,
        retention: Retention,
    ) -> Option<EventName> {
        let event = Event::parse(&dead_letter.event).ok();
        let name = event.and_then(|event| EventName::parse(route.account, event.id));
        let Some(name) = name.filter(|name| route.matches(*name) && dead_letter.event == name.encode())
        else {
            self.violate(format!(
                "{} has a dead letter that matches none of its events: {dead_letter:?}",
                route.path
            ));
            return None;
        };
        let position = (dead_letter.partition, dead_letter.offset.0);
        if self.identities.positions().get(&name).is_some_and(|known| *known != position) {
            self.violate(format!("the dead letter of {name} has the wrong position {position:?}"));
        }
        self.verify(|oracle| completeness::check_reason(&oracle.ledger, route, name, dead_letter, retention));
        Some(name)
    }
}

/// Returns the route for a request path and the names of the events in `bodies`.
fn named(path: &str, bodies: &[Value]) -> Option<(Route, Vec<EventName>)> {
    let route = Route::of(path)?;
    let name = |body: &Value| EventName::parse(route.account, body["id"].as_str()?);
    Some((route, bodies.iter().map(name).collect::<Option<_>>()?))
}
