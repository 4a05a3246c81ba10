//! The judge of what the receiver gets: nothing skipped, nothing out of its key's order, few repeats after a crash, none
//! after a stop.

use std::collections::BTreeMap;

use fanfare_control::RedriveKind;

use crate::{event::EventName, node::WINDOW_EVENTS, setup::Route};

/// What a life of the node finds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LifeStart {
    /// The life before ended in order, and without a fault of the disk: all that the receiver took is known.
    pub(crate) after_stop: bool,
    /// The partition with a flipped bit. A leader that cannot read begins anew from the replicated progress, and rightly
    /// repeats up to a window, as after a crash.
    pub(crate) damaged: Option<u16>,
    /// The disk has lost what it said was durable, or other nodes may lead: any event may come again.
    pub(crate) deceived: bool,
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
pub(crate) struct Deliveries {
    /// Number of the present life; the first is 1.
    life: u32,
    start: LifeStart,
    /// By path of the subscription, and key.
    keys: BTreeMap<(&'static str, u32), KeyDeliveries>,
    pub(crate) requests: u64,
    /// Events of the present life that an earlier one had delivered, by path. The events of a path are of one partition.
    repeats: BTreeMap<&'static str, u64>,
    pub(crate) repeats_max: u64,
    violation: Option<String>,
}

/// The events of one key, for one subscription.
#[derive(Default)]
struct KeyDeliveries {
    /// By number.
    events: Vec<EventDeliveries>,
    /// No event before this number may come any more in this life. The events of a batch come again from the first one on,
    /// until the node has heard that they are taken.
    newest: Option<(u32, u32)>,
    /// The same for the present redrive.
    newest_redriven: Option<(u32, u32)>,
}

#[derive(Clone, Copy, Default)]
struct EventDeliveries {
    fate: Fate,
    attempts: Attempts,
    /// The life of the newest request.
    requested_in: Option<u32>,
    /// The event's dead letter may have been redriven: all requests from then on are of a redrive.
    is_redriven: bool,
    is_purged: bool,
    /// The life in which the node heard that the event is taken, if no request came since.
    heard_in: Option<u32>,
}

/// One event among those of its request.
struct Request<'a> {
    route: Route,
    events: &'a [EventName],
    name: EventName,
    /// The node has no excuse for a repeat.
    is_judged: bool,
}

impl Request<'_> {
    fn has(&self, name: EventName) -> bool {
        self.events.contains(&name)
    }

    /// Number of the request's first event of the same key.
    fn first_of_key(&self) -> u32 {
        let first = self.events.iter().find(|other| other.key == self.name.key);
        first.map_or(self.name.number, |first| first.number)
    }
}

/// The requests for one event, and the receiver's final refusals among them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Attempts {
    pub(super) requests: u32,
    pub(super) rejections: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Fate {
    #[default]
    Open,
    Taken {
        life: u32,
    },
    /// A later event of the key came before this one was taken: it must be a dead letter by then.
    Passed {
        life: u32,
    },
}

impl Deliveries {
    pub(crate) fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    fn violate(&mut self, text: String) {
        self.violation.get_or_insert(text);
    }

    pub(super) fn begin_life(&mut self, start: LifeStart) {
        self.life += 1;
        self.start = start;
        self.repeats.clear();
    }

    /// One request with `events`. `partition` is theirs, if it is known.
    pub(super) fn request(&mut self, route: Route, events: &[EventName], partition: Option<u16>) {
        self.requests += 1;
        let is_damaged = self.start.damaged.is_some_and(|damaged| partition.is_none_or(|own| own == damaged));
        let is_judged = !self.start.deceived && !is_damaged;
        for name in events {
            self.requested(&Request { route, events, name: *name, is_judged });
        }
    }

    fn requested(&mut self, request: &Request<'_>) {
        let (life, path, name) = (self.life, request.route.path, request.name);
        let key = self.key_with(request.route, name);
        let number = name.number as usize;
        if key.events[number].is_redriven {
            return self.redriven(request);
        }
        for (number, event) in (0..).zip(&mut key.events[..number]) {
            if event.fate == Fate::Open && !request.has(EventName { number, ..name }) {
                event.fate = Fate::Passed { life };
            }
        }
        let first = request.first_of_key();
        let before = key.newest.filter(|(_, of)| *of == life).map(|(newest, _)| newest);
        let event = &mut key.events[number];
        event.attempts.requests += 1;
        let (fate, heard_in) = (event.fate, event.heard_in.take());
        let is_first_of_life = event.requested_in.replace(life) != Some(life);
        if name.number == first {
            key.newest = Some((first, life));
        }
        if !request.is_judged {
            return;
        }
        if before.is_some_and(|newest| newest > name.number)
            || name.number < first
            || fate == (Fate::Passed { life })
        {
            self.violate(format!("{path} got {name} after {before:?} of the same key"));
        }
        if heard_in == Some(life) || self.start.after_stop && heard_in.is_some_and(|of| of + 1 == life) {
            self.violate(format!("{path} got {name} again, which it had taken, without a crash"));
        }
        if matches!(fate, Fate::Taken { life: of } if of < life) && is_first_of_life {
            *self.repeats.entry(path).or_default() += 1;
        }
    }

    /// A dead letter is sent again: long after newer events of its key, and in order with other letters of the key.
    fn redriven(&mut self, request: &Request<'_>) {
        let (life, path, name) = (self.life, request.route.path, request.name);
        let Some(key) = self.keys.get_mut(&(path, name.key)) else { return };
        let event = &mut key.events[name.number as usize];
        event.attempts.requests += 1;
        let is_repeated = event.heard_in.take() == Some(life);
        let before = key.newest_redriven.replace((name.number, life)).filter(|(_, of)| *of == life);
        if !request.is_judged {
            return;
        }
        if is_repeated {
            self.violate(format!("{path} got the dead letter {name} again, which it had taken"));
        }
        if before.is_some_and(|(newest, _)| newest > name.number) {
            self.violate(format!("{path} got the dead letter {name} after {before:?} of the same key"));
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

    /// The answer to a request with `events`.
    pub(super) fn answered(&mut self, route: Route, events: &[EventName], answer: Answer) {
        let life = self.life;
        for name in events {
            let Some(key) = self.keys.get_mut(&(route.path, name.key)) else { return };
            let Some(event) = key.events.get_mut(name.number as usize) else { return };
            match answer {
                Answer::Took { heard } => {
                    event.heard_in = heard.then_some(life);
                    if !matches!(event.fate, Fate::Taken { .. }) {
                        event.fate = Fate::Taken { life };
                    }
                    if heard {
                        key.newest = key.newest.max(Some((name.number, life)));
                    }
                }
                // Among others, the event need not be the one at fault.
                Answer::Rejected if events.len() == 1 => event.attempts.rejections += 1,
                Answer::Rejected | Answer::Failed => {}
            }
        }
    }

    pub(super) fn is_redriven(&self, route: Route, name: EventName) -> bool {
        self.event(route, name).is_redriven
    }

    pub(super) fn attempts(&self, route: Route, name: EventName) -> Attempts {
        self.event(route, name).attempts
    }

    /// No event with a dead letter was taken, as far as the node can know. The letter of a rejection follows a request, and
    /// none came since one that was taken. One of retention may follow a crash, in which the node forgot.
    pub(crate) fn check_given_up(&mut self, route: Route, given_up: &BTreeMap<EventName, &str>) {
        for (name, reason) in given_up {
            let heard_in = self.event(route, *name).heard_in;
            let forgot = |of| of != self.life || self.start.deceived;
            if heard_in.is_some_and(|of| !forgot(of) || *reason != "retention") {
                self.violate(format!("{} took {name}, which has a dead letter: {reason}", route.path));
            }
        }
    }

    /// The event's key, with the event.
    fn key_with(&mut self, route: Route, name: EventName) -> &mut KeyDeliveries {
        let (key, length) = (self.keys.entry((route.path, name.key)).or_default(), name.number as usize + 1);
        if key.events.len() < length {
            key.events.resize(length, EventDeliveries::default());
        }
        key
    }

    fn event(&self, route: Route, name: EventName) -> EventDeliveries {
        let events = self.keys.get(&(route.path, name.key)).map(|key| &key.events);
        events.and_then(|events| events.get(name.number as usize)).copied().unwrap_or_default()
    }

    /// Compares the repeats of the present life with the window.
    pub(crate) fn check_repeats(&mut self) {
        let most = self.repeats.iter().map(|(path, count)| (*path, *count)).max_by_key(|(_, count)| *count);
        let Some((path, count)) = most else { return };
        self.repeats_max = self.repeats_max.max(count);
        if count > WINDOW_EVENTS as u64 {
            self.violate(format!("{path} got {count} events again after a crash"));
        }
    }

    /// Every event of `due` was taken, is among the dead letters `given_up`, or was purged from them.
    pub(crate) fn check_all(
        &mut self,
        route: Route,
        due: impl Iterator<Item = EventName>,
        given_up: &BTreeMap<EventName, &str>,
    ) {
        for name in due {
            let EventDeliveries { fate, is_purged, .. } = self.event(route, name);
            if !matches!(fate, Fate::Taken { .. }) && !is_purged && !given_up.contains_key(&name) {
                return self.violate(format!("{} never got {name}, which is {fate:?}", route.path));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::ROUTES;

    /// No planted bug shows this: the next event of the key gives each of them away first.
    #[test]
    fn the_last_event_of_a_key_is_missed_too() {
        let events = [0, 1].map(|number| EventName { account: 0, key: 0, number });
        let (mut deliveries, route) = (Deliveries::default(), ROUTES[0]);
        for (event, answer) in events.into_iter().zip([Answer::Took { heard: true }, Answer::Failed]) {
            deliveries.request(route, &[event], None);
            deliveries.answered(route, &[event], answer);
        }
        deliveries.check_all(route, events.into_iter(), &BTreeMap::from([(events[1], "rejected")]));
        assert_eq!(deliveries.violation(), None);
        deliveries.check_all(route, events.into_iter(), &BTreeMap::new());
        assert!(deliveries.violation().is_some_and(|text| text.contains("never got")));
    }
}
