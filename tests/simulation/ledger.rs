//! Records the requests and responses for each event at the receiver, for the invariants to check.

use std::collections::BTreeMap;

use fanfare_control::RedriveKind;

use crate::{event::EventName, setup::Route};

/// Identifies a period in which one leader delivers from a partition without losing its in-memory state. It increases
/// with each restart of a single node, and with each failover in a cluster.
pub(crate) type Tenure = u32;

/// The conditions at the start of an incarnation.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct IncarnationStart {
    /// The previous incarnation ended with a graceful shutdown and no disk faults, so all deliveries are recorded.
    pub(crate) after_stop: bool,
    /// The partition with a flipped bit. After a read error, its leader restarts from the replicated progress and may
    /// redeliver up to one window, as after a crash.
    pub(crate) damaged: Option<u16>,
    /// The disk lost data that it had reported as synced, so any event may be redelivered.
    pub(crate) lost_synced_data: bool,
    /// Failovers to other nodes can happen during this incarnation.
    pub(crate) has_peers: bool,
}

/// The receiver's response to one event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The event was accepted. `confirmed` is set if the response reaches the node in time.
    Accepted {
        confirmed: bool,
    },
    Rejected,
    Failed,
}

#[derive(Default)]
pub(crate) struct Ledger {
    /// The number of the current incarnation, starting at 1.
    pub(crate) incarnation: u32,
    pub(crate) start: IncarnationStart,
    pub(crate) requests: u64,
    /// Keyed by the subscription's URL path and the event key.
    keys: BTreeMap<(&'static str, u32), KeyDeliveries>,
}

/// The deliveries of one key to one subscription.
#[derive(Default)]
struct KeyDeliveries {
    /// Indexed by sequence number.
    events: Vec<EventDeliveries>,
    /// The lowest sequence number that may still arrive in this tenure. A batch is retried from its first event until
    /// the node receives a success response.
    newest: Option<(Tenure, u32)>,
    /// Like `newest`, for the current redrive.
    newest_redriven: Option<(Tenure, u32)>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct EventDeliveries {
    pub(crate) status: DeliveryStatus,
    /// The number of permanent rejections of requests that contained only this event.
    pub(crate) rejections: u32,
    /// The tenure in which the node received a success response, unless the event has been sent again since.
    pub(crate) confirmed_in: Option<Tenure>,
    /// The event's dead letter may have been redriven, so all further requests belong to a redrive.
    pub(crate) is_redriven: bool,
    pub(crate) is_purged: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DeliveryStatus {
    #[default]
    Open,
    Accepted,
    /// A later event of the key arrived before this one was accepted, so this one must have been dead-lettered.
    Skipped,
}

/// One event of a request, with the ledger's state before it arrived.
#[derive(Clone, Copy)]
pub(crate) struct Arrival {
    pub(crate) path: &'static str,
    pub(crate) name: EventName,
    pub(crate) tenure: Tenure,
    /// The sequence number of the request's first event with the same key.
    pub(crate) first_of_key: u32,
    /// The key's newest sequence number in this tenure. For a redriven event, the newest redriven one.
    pub(crate) newest_of_key: Option<u32>,
    pub(crate) before: EventDeliveries,
}

impl EventDeliveries {
    pub(crate) fn is_accepted(self) -> bool {
        self.status == DeliveryStatus::Accepted
    }
}

impl Ledger {
    pub(crate) fn begin_incarnation(&mut self, start: IncarnationStart) {
        self.incarnation += 1;
        self.start = start;
    }

    /// Records one request with `events`.
    pub(crate) fn request(&mut self, route: Route, events: &[EventName], tenure: Tenure) -> Vec<Arrival> {
        self.requests += 1;
        let arrive = |&name| self.key_with(route, name).arrive(route, name, events, tenure);
        events.iter().map(arrive).collect()
    }

    /// Records the response to a request that was sent in `tenure`.
    pub(crate) fn record_response(
        &mut self,
        route: Route,
        events: &[EventName],
        tenure: Tenure,
        outcome: Outcome,
    ) {
        for name in events {
            let key = self.key_with(route, *name);
            let event = &mut key.events[name.number as usize];
            match outcome {
                Outcome::Accepted { confirmed } => {
                    event.confirmed_in = confirmed.then_some(tenure);
                    event.status = DeliveryStatus::Accepted;
                    if confirmed {
                        key.newest = key.newest.max(Some((tenure, name.number)));
                    }
                }
                // In a batch, another event may have caused the rejection.
                Outcome::Rejected if events.len() == 1 => event.rejections += 1,
                Outcome::Rejected | Outcome::Failed => {}
            }
        }
    }

    /// Records that a redrive or purge that starts now may remove the event's dead letter.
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

    /// Returns `true` if the current leader may have no record of a response that was received in `tenure`.
    pub(crate) fn may_be_forgotten(&self, tenure: Tenure) -> bool {
        tenure != self.incarnation || self.start.lost_synced_data || self.start.has_peers
    }

    /// Returns the entry for the event's key, extended to include the event.
    fn key_with(&mut self, route: Route, name: EventName) -> &mut KeyDeliveries {
        let (key, length) = (self.keys.entry((route.path, name.key)).or_default(), name.number as usize + 1);
        if key.events.len() < length {
            key.events.resize(length, EventDeliveries::default());
        }
        key
    }
}

impl KeyDeliveries {
    /// Records that `name` arrived in a request with `events`.
    fn arrive(&mut self, route: Route, name: EventName, events: &[EventName], tenure: Tenure) -> Arrival {
        let (earlier, rest) = self.events.split_at_mut(name.number as usize);
        let before = rest[0];
        rest[0].confirmed_in = None;
        let first_of_key = events.iter().find(|other| other.key == name.key).unwrap_or(&name).number;
        let newest = if before.is_redriven {
            self.newest_redriven.replace((tenure, name.number))
        } else {
            for (number, event) in (0..).zip(earlier) {
                if event.status == DeliveryStatus::Open && !events.contains(&EventName { number, ..name }) {
                    event.status = DeliveryStatus::Skipped;
                }
            }
            if name.number == first_of_key { self.newest.replace((tenure, name.number)) } else { self.newest }
        };
        let newest_of_key = newest.filter(|(of, _)| *of == tenure).map(|(_, number)| number);
        Arrival { path: route.path, name, tenure, first_of_key, newest_of_key, before }
    }
}
