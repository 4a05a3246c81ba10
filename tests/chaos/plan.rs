//! The parameters of a run: the seed, the number of events and kills, and the node's settings.

use std::{fmt, time::SystemTime};

use fanfare_tests::{receivers::Behaviour, rng::SharedRng, variables::number};

pub(crate) const EVENT_TYPE: &str = "test.chaos.happened";
/// The number of accounts. Each has its own partition.
pub(crate) const ACCOUNTS: usize = 3;
/// The receivers that each account delivers to.
pub(crate) const BEHAVIOURS: [Behaviour; 11] = [
    Behaviour::AcceptsAll,
    Behaviour::Slow,
    Behaviour::LargeResponse,
    Behaviour::Unavailable,
    Behaviour::Hangs,
    Behaviour::Drips,
    Behaviour::Resets,
    Behaviour::Lies,
    Behaviour::AcceptsBatches,
    Behaviour::Throttles { per_second: 200 },
    Behaviour::Rejects,
];
/// The number of extra subscriptions of the first account that are paused, resumed and deleted during the run.
pub(crate) const STOPS: usize = 4;
/// The maximum number of redeliveries per kill, subscription and partition: the default `delivery.window_events`.
pub(crate) const WINDOW: usize = 1024;

/// Retry delays are short because the receivers' failure rates do not improve with time.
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
    /// The number of events per account.
    pub(crate) events: usize,
    /// The total number of acknowledged events at which each kill happens, in ascending order.
    pub(crate) kills: Vec<usize>,
    pub(crate) rng: SharedRng,
}

impl Plan {
    /// Builds a plan from the environment variables. The default seed is the current time.
    pub(crate) fn from_environment() -> anyhow::Result<Self> {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
        let seed = number("FANFARE_CHAOS_SEED", now.as_secs())?;
        let events = usize::try_from(number("FANFARE_CHAOS_EVENTS", 9_000)?)? / ACCOUNTS;
        let rng = SharedRng::new(seed);
        let kills = (0..number("FANFARE_CHAOS_KILLS", 4)?).map(|_| rng.below((events * ACCOUNTS) as u64));
        let mut kills = kills.map(usize::try_from).collect::<Result<Vec<_>, _>>()?;
        kills.sort_unstable();
        Ok(Self { seed, events, kills, rng })
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seed, events, kills) = (self.seed, self.events * ACCOUNTS, self.kills.len());
        write!(f, "FANFARE_CHAOS_SEED={seed} FANFARE_CHAOS_EVENTS={events} FANFARE_CHAOS_KILLS={kills}")
    }
}
