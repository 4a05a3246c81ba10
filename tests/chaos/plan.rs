//! The run: how many events and kills, from which seed, on which node.

use std::{fmt, time::SystemTime};

use fanfare_tests::{dice::Dice, receivers::Behaviour, variables::number};

pub(crate) const EVENT_TYPE: &str = "test.chaos.happened";
/// Each account has a partition of its own.
pub(crate) const ACCOUNTS: usize = 3;
/// Receivers of every account.
pub(crate) const BEHAVIOURS: [Behaviour; 11] = [
    Behaviour::TakesAll,
    Behaviour::Slow,
    Behaviour::AnswersAtLength,
    Behaviour::Unavailable,
    Behaviour::Hangs,
    Behaviour::Drips,
    Behaviour::Resets,
    Behaviour::Lies,
    Behaviour::TakesBatches,
    Behaviour::Throttles { per_second: 200 },
    Behaviour::Rejects,
];
/// Subscriptions of the first account that are paused, resumed and deleted meanwhile.
pub(crate) const STOPS: usize = 4;
/// Repeats that one kill may cause, for each subscription and partition: the default of `delivery.window_events`.
pub(crate) const WINDOW: usize = 256;

/// Retries are soon, because the receivers are as bad again a second later.
pub(crate) const SETTINGS: [(&str, &str); 7] = [
    ("FANFARE_DELIVERY__ALLOW_HTTP", "true"),
    ("FANFARE_DELIVERY__ALLOW_CIDRS", "[\"127.0.0.0/8\"]"),
    ("FANFARE_DELIVERY__RETRY_INITIAL", "20ms"),
    ("FANFARE_DELIVERY__RETRY_MAX", "500ms"),
    ("FANFARE_DELIVERY__PROBE_INITIAL", "50ms"),
    ("FANFARE_DELIVERY__PROBE_MAX", "500ms"),
    ("FANFARE_PUBLISH__PARTITIONS", "3"),
];

pub(crate) struct Plan {
    pub(crate) seed: u64,
    /// Of each account.
    pub(crate) events: usize,
    /// Events acknowledged to all accounts together when each kill comes, ascending.
    pub(crate) kills: Vec<usize>,
    pub(crate) dice: Dice,
}

impl Plan {
    /// A fresh seed, unless one is given.
    pub(crate) fn from_environment() -> anyhow::Result<Self> {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
        let seed = number("FANFARE_CHAOS_SEED", now.as_secs())?;
        let events = usize::try_from(number("FANFARE_CHAOS_EVENTS", 9_000)?)? / ACCOUNTS;
        let dice = Dice::new(seed);
        let kills = (0..number("FANFARE_CHAOS_KILLS", 4)?).map(|_| dice.below((events * ACCOUNTS) as u64));
        let mut kills = kills.map(usize::try_from).collect::<Result<Vec<_>, _>>()?;
        kills.sort_unstable();
        Ok(Self { seed, events, kills, dice })
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seed, events, kills) = (self.seed, self.events * ACCOUNTS, self.kills.len());
        write!(f, "FANFARE_CHAOS_SEED={seed} FANFARE_CHAOS_EVENTS={events} FANFARE_CHAOS_KILLS={kills}")
    }
}
