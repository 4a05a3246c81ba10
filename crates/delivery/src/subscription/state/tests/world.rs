//! A test harness for one state machine that models the log, the leader, the sink and the replicated state.

use super::*;

#[derive(Clone, Copy, Debug)]
pub(super) enum WorkResult {
    Success,
    Retry,
    Rejected,
    Down,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Memory {
    Free,
    /// Memory is exhausted, except for one event when none is loaded.
    Taken,
}

/// A running action; an attempt for each event.
pub(super) enum Work {
    Attempt(AttemptItem),
    Read(ReadAction),
    DeadLetter(DeadLetterRequest),
}

pub(super) struct World {
    pub(super) options: Arc<DeliveryOptions>,
    pub(super) machine: SubscriptionState,
    pub(super) breaker: CircuitBreaker,
    /// Key of each event; all match.
    pub(super) log: Vec<u64>,
    pub(super) fan_out_offset: u64,
    pub(super) now_ms: u64,
    pub(super) random: u64,
    pub(super) works: Vec<Work>,
    /// The running attempts, by the offset of their first event.
    started: BTreeMap<Offset, StartedAttempt>,
    pub(super) settled: BTreeSet<u64>,
    pub(super) delivered: Vec<u64>,
    /// Settled as delivered since the last crash.
    pub(super) delivered_since_crash: BTreeSet<u64>,
    /// First attempts, in order.
    pub(super) attempted: Vec<u64>,
    /// Ever written as a dead letter: after a crash the event may be delivered all the same, out of order.
    pub(super) dead_lettered: BTreeSet<u64>,
    pub(super) repeats_allowed: usize,
    pub(super) memory: Memory,
    /// Applied by the partition's state machine, and on the way to it.
    pub(super) applied: Replicated,
    pub(super) proposed: Option<Replicated>,
}

#[derive(Clone, Default)]
pub(super) struct Replicated {
    pub(super) frontier: u64,
    pub(super) counters: Counters,
    pub(super) record: Option<CursorRecord>,
}

impl World {
    pub(super) fn new(log: Vec<u64>, fan_out_offset: u64) -> Self {
        let lags_from = (fan_out_offset > 0).then_some(Offset::ZERO);
        let values = InputValues { now_ms: 0, fan_out_offset: Offset(fan_out_offset), random: 1 };
        let attachment = attachment(lags_from);
        Self {
            options: options(),
            machine: SubscriptionState::restore(options(), &attachment, Counters::default(), None, values),
            breaker: CircuitBreaker::new(64),
            log,
            fan_out_offset,
            now_ms: 0,
            random: 1,
            works: Vec::new(),
            started: BTreeMap::new(),
            settled: BTreeSet::new(),
            delivered: Vec::new(),
            delivered_since_crash: BTreeSet::new(),
            attempted: Vec::new(),
            dead_lettered: BTreeSet::new(),
            repeats_allowed: 0,
            memory: Memory::Free,
            applied: Replicated { frontier: fan_out_offset, ..Replicated::default() },
            proposed: None,
        }
    }

    /// Runs the machine with the inputs of now. Returns the actions.
    pub(super) fn run(
        &mut self,
        change: impl FnOnce(&mut SubscriptionState, &mut Inputs<'_>, &mut Actions),
    ) -> Actions {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let mut inputs = Inputs {
            now_ms: self.now_ms,
            fan_out_offset: Offset(self.fan_out_offset),
            random: self.random,
            breaker: &mut self.breaker,
            retry: &self.options.retry,
        };
        let mut actions = Actions::default();
        change(&mut self.machine, &mut inputs, &mut actions);
        actions
    }

    pub(super) fn on(&mut self, event: SubscriptionEvent) -> Actions {
        self.run(|machine, inputs, actions| machine.on(event, inputs, actions))
    }

    /// Starts an attempt with a permit, if there is an event for it.
    pub(super) fn attempt(&mut self, capabilities: Capabilities) -> Vec<AttemptItem> {
        let mut items = Vec::new();
        for action in self.on(SubscriptionEvent::PermitGranted(capabilities)).work {
            match action {
                Action::StartAttempt { items: started, attempt } => {
                    items = started;
                    self.started.insert(items[0].event.offset, attempt);
                }
                Action::WriteDeadLetter(request) => self.works.push(Work::DeadLetter(request)),
                action => panic!("{action:?}"),
            }
        }
        for item in &items {
            let offset = item.event.offset.0;
            if !self.attempted.contains(&offset) {
                self.attempted.push(offset);
            }
        }
        items
    }

    pub(super) fn event(&self, offset: u64) -> BufferedEvent {
        super::super::super::buffered_event::tests::event(offset, self.key(offset).0)
    }

    pub(super) fn key(&self, offset: u64) -> KeyHash {
        KeyHash(self.log[usize::try_from(offset).unwrap()])
    }

    /// Events whose settlement is replicated.
    pub(super) fn settled_durably(&self) -> BTreeSet<u64> {
        let matched = self.applied.counters.matched;
        let named =
            self.applied.record.as_ref().map(|record| self.named(record, matched)).unwrap_or_default();
        (0..matched).filter(|offset| !named.contains(offset)).collect()
    }

    /// Delivered events whose settlement is not replicated: a crash repeats them.
    pub(super) fn repeated_by_a_crash(&self) -> usize {
        let durable = self.settled_durably();
        self.settled.difference(&durable).filter(|offset| self.delivered_since_crash.contains(offset)).count()
    }

    /// Asserts the invariants that must hold after every input.
    pub(super) fn check(&self) {
        let counters = self.machine.counters();
        let settled: u64 = counters.settled.values().sum();
        assert_eq!(counters.matched, settled + counters.pending());
        assert_eq!(settled, self.settled.len() as u64);
        assert_eq!(self.machine.unaccounted(), 0);
        assert!(self.machine.window.unsettled_count() <= WINDOW);
        assert!(self.repeated_by_a_crash() <= WINDOW);
        let (low_water, fan_out_offset) = (self.machine.low_water(), Offset(self.fan_out_offset));
        assert!(low_water.is_none_or(|low_water| low_water <= fan_out_offset), "{low_water:?}");
        assert!(self.machine.position.read_to(fan_out_offset) <= fan_out_offset);
    }

    pub(super) fn fan_out(&mut self, events: u64) {
        let start = self.fan_out_offset;
        self.fan_out_offset = (start + events).min(self.log.len() as u64);
        for offset in start..self.fan_out_offset {
            let event = match (self.machine.takes(Offset(offset)), self.memory) {
                (true, Memory::Free) => SubscriptionEvent::Matched(self.event(offset)),
                (true, Memory::Taken) => {
                    let summary = self.event(offset).summary();
                    SubscriptionEvent::MatchedWithoutMemory { offset: Offset(offset), summary }
                }
                (false, _) => SubscriptionEvent::MatchedBehind(Offset(offset)),
            };
            self.on(event);
        }
    }

    /// The running actions that a tick starts.
    pub(super) fn tick(&mut self) -> Actions {
        let actions = self.on(SubscriptionEvent::Tick);
        assert!(!actions.work.iter().any(|action| matches!(action, Action::StartAttempt { .. })));
        actions
    }

    pub(super) fn begin_actions(&mut self) {
        // The worker ticks again when an action ends.
        while let work = self.tick().work
            && !work.is_empty()
        {
            self.works.extend(work.into_iter().map(|action| match action {
                Action::Read(read) => Work::Read(read),
                Action::WriteDeadLetter(request) => Work::DeadLetter(request),
                action => panic!("{action:?}"),
            }));
        }
        assert!(self.tick().work.is_empty(), "a tick that starts nothing leaves no work behind");
    }

    pub(super) fn begin(&mut self) {
        self.begin_actions();
        loop {
            let items = self.attempt(SINGLE);
            if items.is_empty() {
                return;
            }
            self.works.extend(items.into_iter().map(Work::Attempt));
        }
    }

    pub(super) fn end(&mut self, work: Work, work_result: WorkResult) {
        let why = Failure { class: "test", status: 503, message: String::new(), response_body: None };
        match work {
            Work::Attempt(item) => {
                let offset = item.event.offset.0;
                let outcome = match work_result {
                    WorkResult::Success => SinkOutcome::OK,
                    WorkResult::Retry => SinkOutcome::Retry { after: None, why },
                    WorkResult::Rejected => SinkOutcome::Rejected { why },
                    WorkResult::Down => SinkOutcome::SinkDown { after: None, why },
                };
                if outcome == SinkOutcome::OK {
                    self.delivered.push(offset);
                    self.delivered_since_crash.insert(offset);
                    assert!(self.settled.insert(offset), "{offset} is settled once");
                }
                self.finish(vec![AttemptResult { item, outcome }], false);
            }
            Work::DeadLetter(request) => self
                .end_dead_letter(request, matches!(work_result, WorkResult::Success | WorkResult::Rejected)),
            Work::Read(read) => {
                self.end_read(read, matches!(work_result, WorkResult::Success | WorkResult::Rejected))
            }
        }
    }

    pub(super) fn finish(&mut self, results: Vec<AttemptResult>, atomic: bool) {
        let attempt = self.started.remove(&results[0].item.event.offset).expect("the attempt was started");
        self.on(SubscriptionEvent::AttemptFinished { attempt, results, atomic });
        self.breaker.end_attempt(&attempt);
    }

    /// Opens the circuit breaker, and waits until a probe is due.
    pub(super) fn open_breaker(&mut self) {
        crate::circuit_breaker::tests::attempt(&mut self.breaker, None, &refused(), self.now_ms);
        self.now_ms += POLICY.probe_initial_ms;
    }

    pub(super) fn end_dead_letter(&mut self, request: DeadLetterRequest, well: bool) {
        let event = if well {
            let offset = request.item.event.offset.0;
            assert!(self.settled.insert(offset), "a dead letter settles once");
            self.dead_lettered.insert(offset);
            SubscriptionEvent::DeadLetterWritten(request)
        } else {
            SubscriptionEvent::DeadLetterFailed { request, why: DeadLetterFailure::Unavailable }
        };
        self.on(event);
    }

    pub(super) fn end_read(&mut self, read: ReadAction, well: bool) {
        // As many events as there is memory for.
        let capacity = match self.memory {
            Memory::Free => usize::MAX,
            Memory::Taken => usize::from(read.is_needed_by(&self.machine)),
        };
        if well {
            self.on(match self.memory {
                Memory::Free => SubscriptionEvent::MemoryFreed,
                Memory::Taken => SubscriptionEvent::MemoryDenied,
            });
        }
        let event = match read {
            read if !well => SubscriptionEvent::ReadFailed(read),
            ReadAction::Reload(events) => {
                let reload = |(index, event): (usize, UnloadedEvent)| {
                    let buffered = self.event(event.offset.0);
                    let left = Reloaded::Left(buffered.summary());
                    let found = if index < capacity { Reloaded::Loaded(buffered) } else { left };
                    ReloadedEvent { offset: event.offset, found }
                };
                SubscriptionEvent::EventsReloaded(events.into_iter().enumerate().map(reload).collect())
            }
            ReadAction::Backlog { from, end } => {
                let end = end.0.min(from.0.saturating_add(capacity.min(9) as u64));
                let events = (from.0..end).map(|offset| self.event(offset)).collect();
                SubscriptionEvent::BacklogRead { events, end: Offset(end) }
            }
            ReadAction::ScanKeys { keys, end, .. } => {
                let mut capacity = capacity;
                let scanned = |scan: KeyScan| {
                    let KeyScan { key, from, first_only } = scan;
                    let end = end.0.min(from.0 + if first_only { 1 } else { 5 });
                    let events = (from.0..end).map(|offset| self.event(offset));
                    let mut events: Vec<_> = events.filter(|event| event.key == key).collect();
                    let scanned_to = events.get(capacity).map_or(Offset(end), |denied| denied.offset);
                    events.truncate(capacity);
                    capacity -= events.len();
                    ScannedKey { key, events, scanned_to, failed: false }
                };
                SubscriptionEvent::KeysScanned(keys.into_iter().map(scanned).collect())
            }
        };
        self.on(event);
    }

    /// The record has to name the events that are unsettled in the model.
    pub(super) fn advance(&mut self) {
        if self.proposed.is_some() {
            return;
        }
        let mut progress = None;
        self.run(|machine, inputs, _| progress = Some(machine.propose(inputs)));
        let progress = progress.expect("the machine proposes");
        assert_eq!(progress.lost, 0);
        let mut counters = self.applied.counters.clone();
        counters.matched += progress.matched;
        for (outcome, count) in progress.settled {
            *counters.settled.entry(outcome).or_default() += count;
        }
        let matched_to = progress.matched_to.map_or(self.fan_out_offset, |matched_to| matched_to.0);
        let unsettled: BTreeSet<u64> =
            (0..matched_to).filter(|offset| !self.settled.contains(offset)).collect();
        let record = progress.record.map(|change| self.changed_record(change));
        let named = record.as_ref().map(|record| self.named(record, matched_to)).unwrap_or_default();
        assert_eq!(named, unsettled);
        assert_eq!(counters.pending(), unsettled.len() as u64);
        assert_eq!(counters.matched, matched_to);
        self.proposed = Some(Replicated { frontier: self.fan_out_offset, counters, record });
    }

    /// The applied record with the change, as the partition's state machine makes it.
    fn changed_record(&self, change: RecordChange) -> CursorRecord {
        let before = self.applied.record.iter().flat_map(|record| &record.parked);
        let mut parked: BTreeMap<KeyHash, ParkedKey> = before.map(|parked| (parked.key, *parked)).collect();
        for key in change.released {
            assert!(parked.remove(&key).is_some(), "{key:?} is released and was not parked");
        }
        parked.extend(change.parked.into_iter().map(|parked| (parked.key, parked)));
        let parked = parked.into_values().collect();
        CursorRecord { read_to: change.read_to, window: change.window, parked, outage: change.outage }
    }

    pub(super) fn named(&self, record: &CursorRecord, matched_to: u64) -> BTreeSet<u64> {
        assert!(record.window.len() <= WINDOW);
        let mut named: BTreeSet<u64> = record.window.iter().map(|offset| offset.0).collect();
        for parked in &record.parked {
            let of_key = (parked.from.0..record.read_to.0).filter(|offset| self.key(*offset) == parked.key);
            let of_key: Vec<u64> = of_key.collect();
            assert_eq!(of_key.len() as u64, parked.pending, "{parked:?}");
            named.extend(of_key);
        }
        named.extend(record.read_to.0..matched_to);
        named
    }

    pub(super) fn apply(&mut self) {
        if let Some(proposed) = self.proposed.take() {
            self.applied = proposed;
            self.on(SubscriptionEvent::Advanced);
        }
    }

    /// Simulates a crash. Unreplicated settlements, at most one window, are lost and may be repeated.
    pub(super) fn crash(&mut self) {
        self.proposed = None;
        self.works.clear();
        self.attempted.clear();
        self.breaker = CircuitBreaker::new(64);
        let matched = self.applied.counters.matched;
        let repeated = self.repeated_by_a_crash();
        assert!(repeated <= WINDOW, "{repeated} would be repeated");
        self.repeats_allowed += repeated;
        self.delivered_since_crash.clear();
        self.settled = self.settled_durably();
        self.fan_out_offset = self.applied.frontier;
        let lags_from = (matched < self.fan_out_offset).then_some(Offset(matched));
        let (counters, record) = (self.applied.counters.clone(), self.applied.record.clone());
        let options = self.options.clone();
        let fan_out_offset = Offset(self.fan_out_offset);
        let values = InputValues { now_ms: self.now_ms, fan_out_offset, random: self.random };
        let attachment = attachment(lags_from);
        self.machine = SubscriptionState::restore(options, &attachment, counters, record, values);
    }

    /// Since the last crash, the first attempts of each key are in the order of the log.
    pub(super) fn first_attempts_are_in_order(&self) -> bool {
        let mut newest = BTreeMap::new();
        self.attempted
            .iter()
            .all(|&offset| newest.insert(self.key(offset), offset).is_none_or(|before| before < offset))
    }

    /// Stops all failures and runs until every published event is settled.
    pub(super) fn heal(&mut self) {
        self.memory = Memory::Free;
        self.on(SubscriptionEvent::MemoryFreed);
        self.on(SubscriptionEvent::PauseChanged { paused: false });
        let mut rounds = 0;
        while !(self.fan_out_offset == self.log.len() as u64 && self.machine.is_done()) {
            self.fan_out(3);
            self.begin();
            for work in std::mem::take(&mut self.works) {
                self.end(work, WorkResult::Success);
            }
            self.advance();
            self.apply();
            self.check();
            self.now_ms += 50;
            rounds += 1;
            assert!(rounds < 10_000, "the world never heals: {:?}", self.machine.low_water());
        }
    }
}
