//! The receiver's ledger: the requests for each event and their answers. It records, and the invariants judge.

use std::collections::BTreeMap;

use fanfare_control::RedriveKind;

use crate::{event::EventName, setup::Route};

/// The number of a stretch of time in which one leader delivers from a partition and forgets nothing. It rises with each
/// life of a node alone, and with each fail-over in a cluster.
pub(crate) type Tenure = u32;

/// What a life of the node finds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LifeStart {
    /// The life before ended in order, and without a fault of the disk: all that the receiver took is known.
    pub(crate) after_stop: bool,
    /// The partition with a flipped bit. A leader that cannot read begins anew from the replicated progress, and rightly
    /// repeats up to a window, as after a crash.
    pub(crate) damaged: Option<u16>,
    /// The disk has lost what it said was durable: any event may come again.
    pub(crate) deceived: bool,
    /// Other nodes take over within this life.
    pub(crate) has_peers: bool,
}

/// The answer of the receiver to one event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// `heard` if nothing keeps the answer from the node.
    Took {
        heard: bool,
    },
    Rejected,
    Failed,
}

#[derive(Default)]
pub(crate) struct Ledger {
    /// Number of the present life; the first is 1.
    pub(crate) life: u32,
    pub(crate) start: LifeStart,
    pub(crate) requests: u64,
    /// By path of the subscription, and key.
    keys: BTreeMap<(&'static str, u32), KeyDeliveries>,
}

/// The events of one key, for one subscription.
#[derive(Default)]
struct KeyDeliveries {
    /// By number.
    events: Vec<EventDeliveries>,
    /// No event before this number may come any more in this tenure. The events of a batch come again from the first one
    /// on, until the node has heard that they are taken.
    newest: Option<(Tenure, u32)>,
    /// The same for the present redrive.
    newest_redriven: Option<(Tenure, u32)>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct EventDeliveries {
    pub(crate) fate: Fate,
    /// Final refusals of requests with this event alone.
    pub(crate) rejections: u32,
    /// The tenure in which the node heard that the event is taken, if no request came since.
    pub(crate) heard_in: Option<Tenure>,
    /// The event's dead letter may have been redriven: all requests from then on are of a redrive.
    pub(crate) is_redriven: bool,
    pub(crate) is_purged: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fate {
    #[default]
    Open,
    Taken,
    /// A later event of the key came before this one was taken: it must be a dead letter by then.
    Passed,
}

/// One event of a request, and the ledger as the event found it.
#[derive(Clone, Copy)]
pub(crate) struct Arrival {
    pub(crate) path: &'static str,
    pub(crate) name: EventName,
    pub(crate) tenure: Tenure,
    /// Number of the request's first event of the same key.
    pub(crate) first_of_key: u32,
    /// Number of the key's newest event of this tenure; of a redriven letter, that of the newest letter.
    pub(crate) newest_of_key: Option<u32>,
    pub(crate) before: EventDeliveries,
}

impl EventDeliveries {
    pub(crate) fn is_taken(self) -> bool {
        self.fate == Fate::Taken
    }
}

impl Ledger {
    pub(crate) fn begin_life(&mut self, start: LifeStart) {
        self.life += 1;
        self.start = start;
    }

    /// Records one request with `events`.
    pub(crate) fn request(&mut self, route: Route, events: &[EventName], tenure: Tenure) -> Vec<Arrival> {
        self.requests += 1;
        let arrive = |&name| self.key_with(route, name).arrive(route, name, events, tenure);
        events.iter().map(arrive).collect()
    }

    /// Records the answer to a request of `tenure`.
    pub(crate) fn answered(&mut self, route: Route, events: &[EventName], tenure: Tenure, answer: Answer) {
        for name in events {
            let key = self.key_with(route, *name);
            let event = &mut key.events[name.number as usize];
            match answer {
                Answer::Took { heard } => {
                    event.heard_in = heard.then_some(tenure);
                    event.fate = Fate::Taken;
                    if heard {
                        key.newest = key.newest.max(Some((tenure, name.number)));
                    }
                }
                // Among others, the event need not be the one at fault.
                Answer::Rejected if events.len() == 1 => event.rejections += 1,
                Answer::Rejected | Answer::Failed => {}
            }
        }
    }

    /// The dead letter of the event may leave the list by a redrive or purge that begins now.
    pub(crate) fn withdraw(&mut self, route: Route, name: EventName, kind: RedriveKind) {
        let key = self.key_with(route, name);
        key.newest_redriven = None;
        let event = &mut key.events[name.number as usize];
        match kind {
            RedriveKind::Deliver => event.is_redriven = true,
            RedriveKind::Purge => event.is_purged = true,
        }
    }

    pub(crate) fn event(&self, route: Route, name: EventName) -> EventDeliveries {
        let events = self.keys.get(&(route.path, name.key)).map(|key| &key.events);
        events.and_then(|events| events.get(name.number as usize)).copied().unwrap_or_default()
    }

    /// True if the present leader need not know of an answer that was heard in `tenure`.
    pub(crate) fn may_be_forgotten(&self, tenure: Tenure) -> bool {
        tenure != self.life || self.start.deceived || self.start.has_peers
    }

    /// The event's key, with the event.
    fn key_with(&mut self, route: Route, name: EventName) -> &mut KeyDeliveries {
        let (key, length) = (self.keys.entry((route.path, name.key)).or_default(), name.number as usize + 1);
        if key.events.len() < length {
            key.events.resize(length, EventDeliveries::default());
        }
        key
    }
}

impl KeyDeliveries {
    /// The event `name` comes in a request with `events`.
    fn arrive(&mut self, route: Route, name: EventName, events: &[EventName], tenure: Tenure) -> Arrival {
        let (earlier, rest) = self.events.split_at_mut(name.number as usize);
        let before = rest[0];
        rest[0].heard_in = None;
        let first_of_key = events.iter().find(|other| other.key == name.key).unwrap_or(&name).number;
        let newest = if before.is_redriven {
            self.newest_redriven.replace((tenure, name.number))
        } else {
            for (number, event) in (0..).zip(earlier) {
                if event.fate == Fate::Open && !events.contains(&EventName { number, ..name }) {
                    event.fate = Fate::Passed;
                }
            }
            if name.number == first_of_key { self.newest.replace((tenure, name.number)) } else { self.newest }
        };
        let newest_of_key = newest.filter(|(of, _)| *of == tenure).map(|(_, number)| number);
        Arrival { path: route.path, name, tenure, first_of_key, newest_of_key, before }
    }
}
