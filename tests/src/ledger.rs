//! A record of every event that a receiver got for one subscription, in arrival order, and checks that compare it with
//! the acknowledged events and the dead-letter queue.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
    time::Duration,
};

use anyhow::{Context, ensure};

/// Identifies a test event by its key and its sequence number within that key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventName {
    pub key: u32,
    pub number: u32,
}

/// The receiver's response to one event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Accepted, with a success response.
    Accepted,
    /// Accepted, but the response may have arrived after the node's timeout.
    AcceptedLate,
    /// Accepted, but the node received an error or no response.
    AcceptedUnconfirmed,
    /// Rejected permanently.
    Rejected,
    Failed,
}

/// One event of one request.
#[derive(Clone, Copy, Debug)]
pub struct Receipt {
    pub event: EventName,
    /// The arrival time, relative to the start of the receivers.
    pub at: Duration,
    /// The node process that sent the event. The number increases with each restart.
    pub incarnation: u32,
    pub outcome: Outcome,
}

/// Everything that was sent for one subscription.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    pub receipts: Vec<Receipt>,
    pub requests: u64,
}

/// A period during which a subscription is paused or deleted.
#[derive(Clone, Copy, Debug)]
pub struct Silence {
    /// When the node acknowledged the change. Events published after this must not arrive.
    pub acknowledged: Duration,
    /// When all in-flight requests had been read. No events may arrive after this.
    pub complete: Duration,
    pub ends: Duration,
}

impl Ledger {
    /// Returns the time at which each event was first accepted.
    #[must_use]
    pub fn accepted(&self) -> BTreeMap<EventName, Duration> {
        let mut accepted = BTreeMap::new();
        for receipt in self.receipts.iter().filter(|receipt| receipt.is_accepted()) {
            accepted.entry(receipt.event).or_insert(receipt.at);
        }
        accepted
    }

    /// Returns the number of duplicate acceptances.
    #[must_use]
    pub fn repeats(&self) -> usize {
        self.receipts.iter().filter(|receipt| receipt.is_accepted()).count() - self.accepted().len()
    }

    /// Checks that every published event was accepted or dead-lettered, and that no other event arrived.
    pub fn check_complete(
        &self,
        published: &BTreeSet<EventName>,
        dead_letters: &BTreeSet<EventName>,
    ) -> anyhow::Result<()> {
        let accepted = self.accepted();
        let is_settled = |event: &&EventName| accepted.contains_key(event) || dead_letters.contains(event);
        let missing: Vec<_> = published.iter().filter(|event| !is_settled(event)).collect();
        ensure!(missing.is_empty(), "{} events were skipped, first {}", missing.len(), missing[0]);
        let unknown = self.receipts.iter().find(|receipt| !published.contains(&receipt.event));
        ensure!(unknown.is_none(), "received an event that was not published: {unknown:?}");
        Ok(())
    }

    /// Checks that the events of each key were first accepted in order.
    pub fn check_order(&self) -> anyhow::Result<()> {
        let mut newest = BTreeMap::new();
        let mut seen = BTreeSet::new();
        for receipt in self.receipts.iter().filter(|receipt| receipt.is_accepted()) {
            let EventName { key, number } = receipt.event;
            if seen.insert(receipt.event) {
                let before = newest.insert(key, number);
                ensure!(
                    before.is_none_or(|before| before < number),
                    "{} was accepted after number {before:?} of the same key",
                    receipt.event
                );
            }
        }
        Ok(())
    }

    /// Checks that the dead letters are exactly the events that the receiver rejected and never accepted.
    pub fn check_dead_letters(&self, dead_letters: &BTreeSet<EventName>) -> anyhow::Result<()> {
        let accepted = self.accepted();
        let both = dead_letters.iter().find(|event| accepted.contains_key(event));
        ensure!(both.is_none(), "{} was delivered and is a dead letter", both.context("found")?);
        let rejected = self.receipts.iter().filter(|receipt| receipt.outcome == Outcome::Rejected);
        let rejected: BTreeSet<_> = rejected.map(|receipt| receipt.event).collect();
        let never_rejected = dead_letters.difference(&rejected).next();
        ensure!(
            never_rejected.is_none(),
            "{} was dead-lettered but never rejected",
            never_rejected.context("found")?
        );
        let kept =
            rejected.iter().find(|event| !dead_letters.contains(event) && !accepted.contains_key(event));
        ensure!(kept.is_none(), "{} was rejected but not dead-lettered", kept.context("found")?);
        Ok(())
    }

    /// Returns the largest number of confirmed deliveries that were repeated after a single kill.
    ///
    /// # Errors
    /// Fails if that number exceeds `window`, or if an event was redelivered without a kill or a late response.
    pub fn check_repeats(&self, window: usize) -> anyhow::Result<usize> {
        let mut confirmed = BTreeMap::<EventName, &Receipt>::new();
        let mut repeats: BTreeMap<u32, BTreeSet<EventName>> = BTreeMap::new();
        for receipt in &self.receipts {
            let Receipt { event, at, incarnation, outcome } = *receipt;
            match confirmed.remove(&event) {
                Some(earlier) if earlier.incarnation != incarnation => {
                    repeats.entry(incarnation).or_default().insert(event);
                }
                Some(earlier) => ensure!(
                    earlier.outcome == Outcome::AcceptedLate,
                    "{event} was redelivered without a kill, at {at:?} by process {incarnation}"
                ),
                None => {}
            }
            if matches!(outcome, Outcome::Accepted | Outcome::AcceptedLate) {
                confirmed.insert(event, receipt);
            }
        }
        let most = repeats.values().map(BTreeSet::len).max().unwrap_or_default();
        ensure!(most <= window, "{most} events were redelivered after one kill; the limit is {window}");
        Ok(most)
    }

    /// Checks that nothing arrived while the subscription was paused or deleted. `published` holds the time at which
    /// each event was first sent.
    pub fn check_silences(
        &self,
        silences: &[Silence],
        published: &BTreeMap<EventName, Duration>,
    ) -> anyhow::Result<()> {
        for silence in silences {
            let received = self.receipts.iter().find(|receipt| {
                let is_newer = published.get(&receipt.event).is_some_and(|sent| *sent > silence.acknowledged);
                let begins = if is_newer { silence.acknowledged } else { silence.complete };
                (begins..silence.ends).contains(&receipt.at)
            });
            ensure!(received.is_none(), "{received:?} arrived during {silence:?}");
        }
        Ok(())
    }
}

impl Receipt {
    fn is_accepted(&self) -> bool {
        matches!(self.outcome, Outcome::Accepted | Outcome::AcceptedLate | Outcome::AcceptedUnconfirmed)
    }
}

impl fmt::Display for EventName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.key, self.number)
    }
}

impl FromStr for EventName {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (key, number) = text.split_once('-').with_context(|| format!("invalid event ID {text:?}"))?;
        Ok(Self { key: key.parse()?, number: number.parse()? })
    }
}

#[cfg(test)]
mod tests;
