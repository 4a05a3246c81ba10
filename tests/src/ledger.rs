//! The receiver's own ledger of one subscription: every event of every request in order of arrival, and the checks that
//! need nothing else but what producers had acknowledged and what the node lists as dead letters.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
    time::Duration,
};

use anyhow::{Context, ensure};

/// An event of a suite: its key, and its number among the events of that key, in the order of publishing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventName {
    pub key: u32,
    pub number: u32,
}

/// The answer of the receiver to one event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Taken, and said so.
    Accepted,
    /// Taken, and said so when the node may have stopped waiting.
    AcceptedLate,
    /// Taken, but the node was told otherwise, or nothing.
    AcceptedUnheard,
    /// Refused for good.
    Rejected,
    Failed,
}

/// One event of one request.
#[derive(Clone, Copy, Debug)]
pub struct Receipt {
    pub event: EventName,
    /// Time of arrival, since the receivers started.
    pub at: Duration,
    /// Number of the node's process that sent it.
    pub life: u32,
    pub answer: Answer,
}

/// All that one subscription was sent.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    pub receipts: Vec<Receipt>,
    pub requests: u64,
}

/// A time in which a subscription is paused or gone.
#[derive(Clone, Copy, Debug)]
pub struct Silence {
    /// The node says so. No event that is published later may come.
    pub acknowledged: Duration,
    /// Requests that were on their way have been read. No event at all may come.
    pub complete: Duration,
    pub ends: Duration,
}

impl Ledger {
    /// The first acceptance of each event.
    #[must_use]
    pub fn accepted(&self) -> BTreeMap<EventName, Duration> {
        let mut accepted = BTreeMap::new();
        for receipt in self.receipts.iter().filter(|receipt| receipt.is_accepted()) {
            accepted.entry(receipt.event).or_insert(receipt.at);
        }
        accepted
    }

    /// Acceptances beyond the first.
    #[must_use]
    pub fn repeats(&self) -> usize {
        self.receipts.iter().filter(|receipt| receipt.is_accepted()).count() - self.accepted().len()
    }

    /// Every published event was taken or is a dead letter, and nothing else came.
    ///
    /// # Errors
    /// If one is missing, or was never published.
    pub fn check_complete(
        &self,
        published: &BTreeSet<EventName>,
        letters: &BTreeSet<EventName>,
    ) -> anyhow::Result<()> {
        let accepted = self.accepted();
        let is_settled = |event: &&EventName| accepted.contains_key(event) || letters.contains(event);
        let missing: Vec<_> = published.iter().filter(|event| !is_settled(event)).collect();
        ensure!(missing.is_empty(), "{} events were skipped, first {}", missing.len(), missing[0]);
        let unknown = self.receipts.iter().find(|receipt| !published.contains(&receipt.event));
        ensure!(unknown.is_none(), "an event came that was not published: {unknown:?}");
        Ok(())
    }

    /// Events of one key are taken for the first time in their order.
    ///
    /// # Errors
    /// If a later one was taken before.
    pub fn check_order(&self) -> anyhow::Result<()> {
        let mut newest = BTreeMap::new();
        let mut seen = BTreeSet::new();
        for receipt in self.receipts.iter().filter(|receipt| receipt.is_accepted()) {
            let EventName { key, number } = receipt.event;
            if seen.insert(receipt.event) {
                let before = newest.insert(key, number);
                ensure!(
                    before.is_none_or(|before| before < number),
                    "{} was taken after number {before:?} of its key",
                    receipt.event
                );
            }
        }
        Ok(())
    }

    /// The dead letters are the events that the receiver refused for good, and it took none of them.
    ///
    /// # Errors
    /// If an event was given up that might have passed, was both taken and given up, or is in neither place.
    pub fn check_letters(&self, letters: &BTreeSet<EventName>) -> anyhow::Result<()> {
        let accepted = self.accepted();
        let both = letters.iter().find(|event| accepted.contains_key(event));
        ensure!(both.is_none(), "{} was delivered and is a dead letter", both.context("found")?);
        let rejected = self.receipts.iter().filter(|receipt| receipt.answer == Answer::Rejected);
        let rejected: BTreeSet<_> = rejected.map(|receipt| receipt.event).collect();
        let hasty = letters.difference(&rejected).next();
        ensure!(hasty.is_none(), "{} was given up, but never refused for good", hasty.context("found")?);
        let kept = rejected.iter().find(|event| !letters.contains(event) && !accepted.contains_key(event));
        ensure!(kept.is_none(), "{} was refused for good and is no dead letter", kept.context("found")?);
        Ok(())
    }

    /// The most events that came again after one kill although the node was told that they were taken.
    ///
    /// # Errors
    /// If they are more than `window`, or one came again without a kill or a late answer.
    pub fn check_repeats(&self, window: usize) -> anyhow::Result<usize> {
        let mut told = BTreeMap::<EventName, &Receipt>::new();
        let mut repeats: BTreeMap<u32, BTreeSet<EventName>> = BTreeMap::new();
        for receipt in &self.receipts {
            let Receipt { event, at, life, answer } = *receipt;
            match told.remove(&event) {
                Some(earlier) if earlier.life != life => drop(repeats.entry(life).or_default().insert(event)),
                Some(earlier) => ensure!(
                    earlier.answer == Answer::AcceptedLate,
                    "{event} came again without a kill, at {at:?} in life {life}"
                ),
                None => {}
            }
            if matches!(answer, Answer::Accepted | Answer::AcceptedLate) {
                told.insert(event, receipt);
            }
        }
        let most = repeats.values().map(BTreeSet::len).max().unwrap_or_default();
        ensure!(most <= window, "{most} events came again after one kill, at most {window} may");
        Ok(most)
    }

    /// Nothing came while the subscription was paused or gone. `published` has the time of each event's first sending.
    ///
    /// # Errors
    /// If something did.
    pub fn check_silences(
        &self,
        silences: &[Silence],
        published: &BTreeMap<EventName, Duration>,
    ) -> anyhow::Result<()> {
        for silence in silences {
            let heard = self.receipts.iter().find(|receipt| {
                let is_newer = published.get(&receipt.event).is_some_and(|sent| *sent > silence.acknowledged);
                let begins = if is_newer { silence.acknowledged } else { silence.complete };
                (begins..silence.ends).contains(&receipt.at)
            });
            ensure!(heard.is_none(), "{heard:?} came in {silence:?}");
        }
        Ok(())
    }
}

impl Receipt {
    fn is_accepted(&self) -> bool {
        matches!(self.answer, Answer::Accepted | Answer::AcceptedLate | Answer::AcceptedUnheard)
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
        let (key, number) = text.split_once('-').with_context(|| format!("{text:?} is no event's id"))?;
        Ok(Self { key: key.parse()?, number: number.parse()? })
    }
}

#[cfg(test)]
mod tests;
