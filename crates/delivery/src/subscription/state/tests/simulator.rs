//! Runs one subscription with the production defaults against a scripted receiver, in simulated time.
//!
//! Every run checks the order per key, the accounting equation and the bounds on memory and duplicates.

use super::*;

const READ_MS: u64 = 5;
const COMMIT_MS: u64 = 10;
/// The number of events in one log read.
const CHUNK_EVENTS: usize = 256;
static PAYLOAD: [u8; 1 << 12] = [0; 1 << 12];

/// An event in the log. Its offset is its index.
#[derive(Clone, Copy, Debug)]
pub(super) struct Published {
    pub(super) at_ms: u64,
    pub(super) key: u64,
}

pub(super) struct Request<'a> {
    pub(super) now_ms: u64,
    pub(super) offsets: &'a [usize],
    /// The key of the first event.
    pub(super) key: u64,
    /// A different random number for each request.
    pub(super) random: u64,
}

/// Returns the outcome of a request and its latency in milliseconds.
type Receiver<'a> = Box<dyn FnMut(&Request<'_>) -> (SinkOutcome, u64) + 'a>;

/// What happened to one event.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Trace {
    pub(super) first_attempt_ms: Option<u64>,
    pub(super) settled_ms: Option<u64>,
    pub(super) dead_letter: Option<Reason>,
}

enum Completion {
    Attempt(StartedAttempt, Vec<AttemptItem>, SinkOutcome),
    Read(ReadAction),
    DeadLetter(DeadLetterRequest),
    Advance,
}

pub(super) struct Simulator<'a> {
    pub(super) machine: SubscriptionState,
    pub(super) breaker: CircuitBreaker,
    pub(super) capabilities: Capabilities,
    pub(super) event_bytes: usize,
    pub(super) traces: Vec<Trace>,
    pub(super) request_times_ms: Vec<u64>,
    pub(super) now_ms: u64,
    options: Arc<DeliveryOptions>,
    log: Vec<Published>,
    offsets_by_key: BTreeMap<u64, Vec<usize>>,
    /// The previous event with the same key.
    predecessors: Vec<Option<usize>>,
    published: usize,
    receiver: Receiver<'a>,
    /// By completion time and sequence number.
    running: BTreeMap<(u64, u64), Completion>,
    sequence: u64,
    is_advancing: bool,
    advance_at_ms: Option<u64>,
}

/// Returns a well-mixed function of `value` (`SplitMix64`).
pub(super) fn hash(value: u64) -> u64 {
    let mut mixed = value.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ mixed >> 31
}

/// Returns evenly spaced events. `key` maps an event's number to its key.
pub(super) fn traffic(events: u64, duration_ms: u64, key: impl Fn(u64) -> u64) -> Vec<Published> {
    (0..events).map(|number| Published { at_ms: number * duration_ms / events, key: key(number) }).collect()
}

pub(super) fn defaults() -> DeliveryOptions {
    DeliveryOptions {
        window_events: 1024,
        window_bytes: 4 << 20,
        sink_concurrency: 256,
        parked_keys_max: 16_384,
        retry: POLICY,
        ..(*options()).clone()
    }
}

impl<'a> Simulator<'a> {
    pub(super) fn new(
        log: Vec<Published>,
        receiver: impl FnMut(&Request<'_>) -> (SinkOutcome, u64) + 'a,
    ) -> Self {
        Self::with_options(defaults(), log, receiver)
    }

    pub(super) fn with_options(
        options: DeliveryOptions,
        mut log: Vec<Published>,
        receiver: impl FnMut(&Request<'_>) -> (SinkOutcome, u64) + 'a,
    ) -> Self {
        log.sort_by_key(|event| event.at_ms);
        let mut offsets_by_key: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        let mut predecessors = Vec::new();
        for (offset, event) in log.iter().enumerate() {
            let offsets = offsets_by_key.entry(event.key).or_default();
            predecessors.push(offsets.last().copied());
            offsets.push(offset);
        }
        let (options, values) =
            (Arc::new(options), InputValues { now_ms: 0, fan_out_offset: Offset::ZERO, random: 1 });
        Self {
            machine: SubscriptionState::restore(
                options.clone(),
                &attachment(None),
                Counters::default(),
                None,
                values,
            ),
            breaker: CircuitBreaker::new(options.sink_concurrency),
            capabilities: SINGLE,
            event_bytes: 100,
            traces: vec![Trace::default(); log.len()],
            request_times_ms: Vec::new(),
            now_ms: 0,
            options,
            log,
            offsets_by_key,
            predecessors,
            published: 0,
            receiver: Box::new(receiver),
            running: BTreeMap::new(),
            sequence: 0,
            is_advancing: false,
            advance_at_ms: None,
        }
    }

    /// Runs until `end_ms`, or until nothing is left to do.
    pub(super) fn run_until(&mut self, end_ms: u64) {
        while self.now_ms <= end_ms {
            self.publish();
            while let Some(entry) = self.running.first_entry().filter(|entry| entry.key().0 <= self.now_ms) {
                let completion = entry.remove();
                self.complete(completion);
            }
            let wake_at_ms = self.start_actions();
            self.advance();
            self.check();
            let next = [
                wake_at_ms,
                self.running.first_key_value().map(|((at_ms, _), _)| *at_ms),
                self.log.get(self.published).map(|event| event.at_ms),
                self.advance_at_ms.filter(|_| !self.is_advancing),
            ];
            let Some(next_ms) = next.into_iter().flatten().min() else {
                assert_eq!(self.machine.counters().pending(), 0, "stalled at {} ms", self.now_ms);
                return;
            };
            self.now_ms = next_ms.max(self.now_ms + 1);
        }
    }

    /// Returns the 99th percentile of the time from when an event is healthy to its first attempt. `is_accepted` tells
    /// from an offset and a key whether the receiver accepts the event.
    pub(super) fn healthy_delay_p99_ms(&self, is_accepted: impl Fn(usize, u64) -> bool) -> u64 {
        let accepted = (0..self.published).filter(|offset| is_accepted(*offset, self.log[*offset].key));
        let delays = accepted.filter_map(|offset| {
            let unblocked_ms =
                self.predecessors[offset].map_or(Some(0), |earlier| self.traces[earlier].settled_ms)?;
            let attempted_ms = self.traces[offset].first_attempt_ms.unwrap_or(self.now_ms);
            Some(attempted_ms.saturating_sub(unblocked_ms.max(self.log[offset].at_ms)))
        });
        let mut delays: Vec<u64> = delays.collect();
        delays.sort_unstable();
        delays.get(delays.len() * 99 / 100).copied().unwrap_or(0)
    }

    pub(super) fn dead_letters(&self) -> Vec<usize> {
        (0..self.traces.len()).filter(|offset| self.traces[*offset].dead_letter.is_some()).collect()
    }

    pub(super) fn delivered(&self) -> usize {
        self.traces.iter().filter(|trace| trace.settled_ms.is_some() && trace.dead_letter.is_none()).count()
    }

    fn check(&self) {
        let window = &self.machine.window;
        assert_eq!(self.machine.unaccounted(), 0);
        assert!(window.unsettled_count() <= window.limits.events);
        assert!(self.machine.parked_keys() <= self.options.parked_keys_max);
        assert!(self.machine.parked_keys.buffered_bytes() <= 2 * window.limits.bytes);
    }

    fn run<R>(&mut self, change: impl FnOnce(&mut SubscriptionState, &mut Inputs<'_>) -> R) -> R {
        self.sequence += 1;
        let mut inputs = Inputs {
            now_ms: self.now_ms,
            fan_out_offset: Offset(self.published as u64),
            random: hash(self.sequence),
            breaker: &mut self.breaker,
            retry: &self.options.retry,
        };
        change(&mut self.machine, &mut inputs)
    }

    fn on(&mut self, event: SubscriptionEvent) -> Actions {
        let mut actions = Actions::default();
        self.run(|machine, inputs| machine.on(event, inputs, &mut actions));
        if actions.progressed {
            self.advance_at_ms.get_or_insert(self.now_ms + self.options.advance_interval_ms);
        }
        actions
    }

    fn event(&self, offset: usize) -> BufferedEvent {
        BufferedEvent {
            offset: Offset(offset as u64),
            key: KeyHash(self.log[offset].key),
            append_time: Timestamp(self.log[offset].at_ms),
            bytes: Bytes::from_static(&PAYLOAD[..self.event_bytes]),
            schema: SchemaCheck::Passed(None),
        }
    }

    fn publish(&mut self) {
        while self.log.get(self.published).is_some_and(|event| event.at_ms <= self.now_ms) {
            let event = self.event(self.published);
            self.published += 1;
            self.on(match self.machine.takes(event.offset) {
                true => SubscriptionEvent::Matched(event),
                false => SubscriptionEvent::MatchedBehind(event.offset),
            });
        }
    }

    /// Does what the worker does when it wakes up. Returns the time of the next tick.
    fn start_actions(&mut self) -> Option<u64> {
        let mut actions = self.on(SubscriptionEvent::Tick);
        std::mem::take(&mut actions.work).into_iter().for_each(|action| self.start(action));
        while self.run(|machine, inputs| machine.wants_attempt(inputs, &mut actions)) {
            let work = self.on(SubscriptionEvent::PermitGranted(self.capabilities)).work;
            work.into_iter().for_each(|action| self.start(action));
        }
        actions.wake_at_ms
    }

    fn start(&mut self, action: Action) {
        match action {
            Action::StartAttempt { items, attempt } => {
                let offsets: Vec<usize> = items.iter().map(|item| index(item.event.offset)).collect();
                for (position, &offset) in offsets.iter().enumerate() {
                    let is_in_order = self.predecessors[offset].is_none_or(|earlier| {
                        self.traces[earlier].settled_ms.is_some() || offsets[..position].contains(&earlier)
                    });
                    assert!(
                        is_in_order && self.traces[offset].settled_ms.is_none(),
                        "{offset} is out of order"
                    );
                    self.traces[offset].first_attempt_ms.get_or_insert(self.now_ms);
                }
                let window = &self.machine.window;
                assert!(self.machine.busy() + window.settled_unreplicated() <= window.limits.events);
                self.request_times_ms.push(self.now_ms);
                let (key, random) = (items[0].event.key.0, hash(!self.sequence));
                let (outcome, latency_ms) =
                    (self.receiver)(&Request { now_ms: self.now_ms, offsets: &offsets, key, random });
                self.schedule(latency_ms, Completion::Attempt(attempt, items, outcome));
            }
            Action::Read(read) => self.schedule(READ_MS, Completion::Read(read)),
            Action::WriteDeadLetter(request) => self.schedule(COMMIT_MS, Completion::DeadLetter(request)),
            action => panic!("{action:?}"),
        }
    }

    fn schedule(&mut self, delay_ms: u64, completion: Completion) {
        self.sequence += 1;
        self.running.insert((self.now_ms + delay_ms, self.sequence), completion);
    }

    fn advance(&mut self) {
        let is_due =
            self.advance_at_ms.is_some_and(|at_ms| at_ms <= self.now_ms) || self.machine.needs_advance();
        if is_due && !self.is_advancing {
            self.run(|machine, inputs| machine.propose(inputs).check(inputs.fan_out_offset));
            (self.is_advancing, self.advance_at_ms) = (true, None);
            self.schedule(COMMIT_MS, Completion::Advance);
        }
    }

    fn complete(&mut self, completion: Completion) {
        let event = match completion {
            Completion::Attempt(attempt, items, outcome) => {
                for item in items.iter().filter(|_| outcome == SinkOutcome::OK) {
                    self.traces[index(item.event.offset)].settled_ms = Some(self.now_ms);
                }
                let results =
                    items.into_iter().map(|item| AttemptResult { item, outcome: outcome.clone() }).collect();
                self.on(SubscriptionEvent::AttemptFinished { attempt, results, atomic: true });
                return self.breaker.end_attempt(&attempt);
            }
            Completion::Read(read) => self.read(read),
            Completion::DeadLetter(request) => {
                let trace = &mut self.traces[index(request.item.event.offset)];
                assert_eq!(trace.settled_ms.replace(self.now_ms), None, "an event is settled once");
                trace.dead_letter = Some(request.reason);
                SubscriptionEvent::DeadLetterWritten(request)
            }
            Completion::Advance => {
                self.is_advancing = false;
                SubscriptionEvent::Advanced
            }
        };
        self.on(event);
    }

    fn read(&self, read: ReadAction) -> SubscriptionEvent {
        match read {
            ReadAction::Reload(events) => {
                let reload = |UnloadedEvent { offset, .. }| ReloadedEvent {
                    offset,
                    found: Reloaded::Loaded(self.event(index(offset))),
                };
                SubscriptionEvent::EventsReloaded(events.into_iter().map(reload).collect())
            }
            ReadAction::Backlog { from, end } => {
                let end = index(end).min(index(from) + CHUNK_EVENTS);
                let events = (index(from)..end).map(|offset| self.event(offset)).collect();
                SubscriptionEvent::BacklogRead { events, end: Offset(end as u64) }
            }
            ReadAction::ScanKeys { keys, end, mut bytes_max } => {
                let scans = keys.into_iter().map(|scan| self.scan(scan, index(end), &mut bytes_max));
                SubscriptionEvent::KeysScanned(scans.collect())
            }
        }
    }

    /// Returns the key's events from the first chunk that has any.
    fn scan(
        &self,
        KeyScan { key, from, first_only }: KeyScan,
        end: usize,
        bytes_left: &mut usize,
    ) -> ScannedKey {
        let offsets = &self.offsets_by_key[&key.0];
        let offsets = &offsets[offsets.partition_point(|offset| *offset < index(from))..];
        let end = end.min(offsets[0] + if first_only { 1 } else { CHUNK_EVENTS });
        let offsets =
            offsets.iter().take_while(|offset| **offset < end).take(bytes_left.div_ceil(self.event_bytes));
        let events: Vec<_> = offsets.map(|offset| self.event(*offset)).collect();
        *bytes_left = bytes_left.saturating_sub(events.len() * self.event_bytes);
        let scanned_to = events.last().map_or(from, |last| last.offset.plus(1));
        ScannedKey { key, events, scanned_to, failed: false }
    }
}

fn index(offset: Offset) -> usize {
    usize::try_from(offset.0).unwrap()
}
