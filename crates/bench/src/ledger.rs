//! Tracks each event of a delivery run: when it was sent, whether it was rejected, and how often it arrived.
//!
//! The ledger is allocated up front. Producers and the receiver update its per-event state without locks.

use std::{
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use tokio::sync::Notify;

use crate::latency::Latencies;

const NOT_SENT: u64 = u64::MAX;

/// The delivery state of each event, indexed by event number.
#[derive(Debug)]
pub(crate) struct DeliveryLedger {
    epoch: Instant,
    /// The time at which each event was sent, in nanoseconds since `epoch`.
    sent: Vec<AtomicU64>,
    seen: Vec<AtomicBool>,
    rejected: Vec<AtomicBool>,
    arrived: AtomicU64,
    duplicates: AtomicU64,
    first_arrival: AtomicU64,
    last_arrival: AtomicU64,
    latencies: Mutex<Latencies>,
    progress: Notify,
}

/// A ledger's totals at the end of a run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Balance {
    /// The number of distinct events that arrived.
    pub(crate) arrived: u64,
    /// The number of arrivals of events that had already arrived.
    pub(crate) duplicates: u64,
    /// The number of events that were acknowledged but did not arrive.
    pub(crate) missing: u64,
    /// The time from the first arrival to the last.
    pub(crate) span: Duration,
}

impl DeliveryLedger {
    pub(crate) fn new(events: u64, epoch: Instant) -> Self {
        let flags = || (0..events).map(|_| AtomicBool::new(false)).collect();
        Self {
            epoch,
            sent: (0..events).map(|_| AtomicU64::new(NOT_SENT)).collect(),
            seen: flags(),
            rejected: flags(),
            arrived: AtomicU64::new(0),
            duplicates: AtomicU64::new(0),
            first_arrival: AtomicU64::new(u64::MAX),
            last_arrival: AtomicU64::new(0),
            latencies: Mutex::new(Latencies::new()),
            progress: Notify::new(),
        }
    }

    pub(crate) fn sent(&self, event: u64, at: Instant) {
        if let Some(sent) = at_number(&self.sent, event) {
            sent.store(self.nanos(at), Ordering::Release);
        }
    }

    /// Marks an event as not required to arrive, for example because its publish was rejected or has an unknown
    /// outcome.
    pub(crate) fn record_rejection(&self, event: u64) {
        if let Some(rejected) = at_number(&self.rejected, event) {
            rejected.store(true, Ordering::Release);
        }
    }

    /// Returns the number of events that are not required to arrive.
    pub(crate) fn rejections(&self) -> u64 {
        self.rejected.iter().filter(|rejected| rejected.load(Ordering::Acquire)).count() as u64
    }

    /// Records an arrival. Its latency is recorded only if the event was sent at or after `measure_from`.
    pub(crate) fn arrived(&self, event: u64, at: Instant, measure_from: Instant) {
        let (Some(seen), Some(sent)) = (at_number(&self.seen, event), at_number(&self.sent, event)) else {
            return;
        };
        if seen.swap(true, Ordering::AcqRel) {
            self.duplicates.fetch_add(1, Ordering::AcqRel);
            return;
        }
        let (now, sent) = (self.nanos(at), sent.load(Ordering::Acquire));
        self.first_arrival.fetch_min(now, Ordering::AcqRel);
        self.last_arrival.fetch_max(now, Ordering::AcqRel);
        if sent >= self.nanos(measure_from) && sent != NOT_SENT {
            self.recorder().record(Duration::from_nanos(now.saturating_sub(sent)), 1);
        }
        self.arrived.fetch_add(1, Ordering::AcqRel);
        self.progress.notify_one();
    }

    /// Waits until `events` distinct events have arrived, or until no new event has arrived for `idle_timeout`.
    pub(crate) async fn wait_for(&self, events: u64, idle_timeout: Duration) {
        while self.arrived.load(Ordering::Acquire) < events {
            if tokio::time::timeout(idle_timeout, self.progress.notified()).await.is_err() {
                return;
            }
        }
    }

    pub(crate) fn latencies(&self) -> Latencies {
        self.recorder().clone()
    }

    /// Returns the latencies recorded so far and resets the histogram.
    pub(crate) fn take_latencies(&self) -> Latencies {
        std::mem::replace(&mut self.recorder(), Latencies::new())
    }

    /// Returns the number of distinct events that have arrived.
    pub(crate) fn arrivals(&self) -> u64 {
        self.arrived.load(Ordering::Acquire)
    }

    pub(crate) fn balance(&self) -> Balance {
        let events = self.sent.iter().zip(&self.seen).zip(&self.rejected);
        let missing = events.filter(|((sent, seen), rejected)| {
            let acknowledged = sent.load(Ordering::Acquire) != NOT_SENT && !rejected.load(Ordering::Acquire);
            acknowledged && !seen.load(Ordering::Acquire)
        });
        let (first, last) =
            (self.first_arrival.load(Ordering::Acquire), self.last_arrival.load(Ordering::Acquire));
        Balance {
            arrived: self.arrived.load(Ordering::Acquire),
            duplicates: self.duplicates.load(Ordering::Acquire),
            missing: missing.count() as u64,
            span: Duration::from_nanos(last.saturating_sub(first)),
        }
    }

    fn recorder(&self) -> MutexGuard<'_, Latencies> {
        self.latencies.lock().expect("recording a latency does not panic")
    }

    fn nanos(&self, at: Instant) -> u64 {
        let nanos = at.saturating_duration_since(self.epoch).as_nanos();
        u64::try_from(nanos).unwrap_or(NOT_SENT - 1)
    }
}

fn at_number<T>(entries: &[T], event: u64) -> Option<&T> {
    usize::try_from(event).ok().and_then(|event| entries.get(event))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_event_is_accounted_for() {
        let epoch = Instant::now();
        let ledger = DeliveryLedger::new(5, epoch);
        let at = |millis| epoch + Duration::from_millis(millis);
        for event in 0..4 {
            ledger.sent(event, at(event));
        }
        ledger.record_rejection(3);
        ledger.arrived(0, at(10), epoch);
        ledger.arrived(1, at(15), epoch);
        ledger.arrived(1, at(16), epoch);
        ledger.arrived(99, at(17), epoch);
        let expected = Balance { arrived: 2, duplicates: 1, missing: 1, span: Duration::from_millis(5) };
        assert_eq!(ledger.balance(), expected);
    }

    #[tokio::test]
    async fn wait_ends_after_the_last_event_or_a_timeout() {
        let epoch = Instant::now();
        let ledger = DeliveryLedger::new(2, epoch);
        ledger.sent(0, epoch);
        ledger.arrived(0, epoch, epoch);
        ledger.wait_for(1, Duration::from_secs(600)).await;
        let started = Instant::now();
        let idle_timeout = Duration::from_millis(20);
        ledger.wait_for(2, idle_timeout).await;
        assert!(started.elapsed() >= idle_timeout);
        assert_eq!(ledger.balance().arrived, 1);
    }
}
