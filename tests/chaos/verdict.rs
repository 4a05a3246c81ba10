//! Checks each subscription against its receiver's ledger and builds a summary table.

use std::{collections::BTreeSet, fmt, fmt::Write, fs, path::Path, time::Duration};

use anyhow::ensure;
use fanfare_proto::{cloudevents::v1::CloudEvent, v1::SubscriptionStats};
use fanfare_tests::{
    ledger::{EventName, Ledger},
    receivers::Behaviour,
};

use crate::{
    plan::WINDOW,
    producer::{Published, event_of},
};

/// The final state of one subscription, according to both its receiver and the node.
pub(crate) struct FinalState {
    pub(crate) behaviour: Behaviour,
    pub(crate) ledger: Ledger,
    pub(crate) stats: SubscriptionStats,
    pub(crate) dead_letters: Vec<CloudEvent>,
}

/// The totals for one kind of receiver, across all accounts.
#[derive(Default)]
struct Row {
    matched: u64,
    accepted: usize,
    dead: usize,
    repeats: usize,
    /// The most confirmed deliveries that were repeated to one subscription after one kill.
    repeats_max: usize,
    requests: u64,
    /// The time from first publish to first acceptance of each event.
    latencies: Vec<Duration>,
}

#[derive(Default)]
pub(crate) struct Verdict {
    rows: Vec<(Behaviour, Row)>,
}

impl FinalState {
    /// Runs all checks and returns the first violation, or the subscription's totals.
    fn check(&self, published: &Published) -> anyhow::Result<Row> {
        let Self { behaviour, ledger, stats, dead_letters } = self;
        let times = published.events();
        let events: BTreeSet<EventName> = times.keys().copied().collect();
        let dead = dead_letters.iter().map(verified_name).collect::<anyhow::Result<BTreeSet<EventName>>>()?;
        ledger.check_complete(&events, &dead)?;
        ledger.check_order()?;
        ledger.check_dead_letters(&dead)?;
        let repeats_max = ledger.check_repeats(WINDOW * published.partitions())?;
        let rejected_count = published.rejected_by(*behaviour);
        ensure!(
            dead.len() == rejected_count,
            "{} dead letters for {rejected_count} rejected events",
            dead.len()
        );
        ensure!(
            dead_letters.len() == dead.len(),
            "{} dead letters for {} distinct events",
            dead_letters.len(),
            dead.len()
        );
        let accepted = ledger.accepted();
        let expected = [events.len(), accepted.len(), dead.len(), 0, 0, 0];
        let counted = [
            stats.matched,
            stats.delivered,
            stats.dead_lettered,
            stats.expired,
            stats.cancelled,
            stats.pending,
        ];
        ensure!(
            expected.map(|count| count as u64) == counted,
            "the ledger has {expected:?}, but the node reports {stats:?}"
        );
        Ok(Row {
            matched: stats.matched,
            accepted: accepted.len(),
            dead: dead.len(),
            repeats: ledger.repeats(),
            repeats_max,
            requests: ledger.requests,
            latencies: accepted.iter().map(|(event, at)| at.saturating_sub(times[event])).collect(),
        })
    }
}

/// Returns the name of a dead-lettered event, after checking that it is unmodified.
fn verified_name(dead_letter: &CloudEvent) -> anyhow::Result<EventName> {
    let name = dead_letter.id.parse()?;
    ensure!(*dead_letter == event_of(name), "the dead letter of {name} holds {dead_letter:?}");
    Ok(name)
}

impl Verdict {
    pub(crate) fn add(&mut self, final_state: &FinalState, published: &Published) -> anyhow::Result<()> {
        let row = final_state.check(published)?;
        match self.rows.iter_mut().find(|(behaviour, _)| *behaviour == final_state.behaviour) {
            Some((_, sum)) => sum.add(row),
            None => self.rows.push((final_state.behaviour, row)),
        }
        Ok(())
    }

    /// Prints the table and saves it as `chaos.txt` in Cargo's temporary directory, in case the output is captured.
    pub(crate) fn report(&self, title: &str) -> anyhow::Result<()> {
        let mut text = format!("{title}\n");
        writeln!(text, "{self}")?;
        println!("{text}");
        Ok(fs::write(Path::new(env!("CARGO_TARGET_TMPDIR")).join("chaos.txt"), text)?)
    }
}

impl Row {
    fn add(&mut self, other: Self) {
        self.matched += other.matched;
        self.accepted += other.accepted;
        self.dead += other.dead;
        self.repeats += other.repeats;
        self.repeats_max = self.repeats_max.max(other.repeats_max);
        self.requests += other.requests;
        self.latencies.extend(other.latencies);
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{:<28}{:>9}{:>9}{:>6}{:>9}{:>9}{:>10}{:>9}{:>9}",
            "receiver", "matched", "accepted", "dead", "repeats", "by kill", "requests", "p50 ms", "p99 ms"
        )?;
        for (behaviour, row) in &self.rows {
            let mut latencies = row.latencies.clone();
            latencies.sort_unstable();
            let percentile =
                |percent| latencies.get(latencies.len() * percent / 100).map(Duration::as_millis);
            let Row { matched, accepted, dead, repeats, repeats_max, requests, .. } = row;
            writeln!(
                f,
                "{:<28}{matched:>9}{accepted:>9}{dead:>6}{repeats:>9}{repeats_max:>9}{requests:>10}{:>9}{:>9}",
                format!("{behaviour:?}"),
                percentile(50).unwrap_or_default(),
                percentile(99).unwrap_or_default(),
            )?;
        }
        Ok(())
    }
}
