//! Limits how often one account's program may crash a worker. The caller supplies the time.

use std::{collections::HashMap, time::Duration};

use fanfare_model::AccountId;
use tokio::time::Instant;

use crate::{failure::Busy, program::ProgramId};

/// The number of crashes after which a program is throttled.
const BURST: u32 = 3;
/// A throttled program may crash once per interval.
const INTERVAL: Duration = Duration::from_secs(10);

/// The key includes the account, because accounts can share a program, such as a system schema.
pub(crate) type ThrottleKey = (AccountId, ProgramId);

/// A leaky bucket for each program that crashed recently.
#[derive(Default)]
pub(crate) struct Throttle {
    empty_at: HashMap<ThrottleKey, Instant>,
}

impl Throttle {
    pub(crate) fn check(&self, key: &ThrottleKey, now: Instant) -> Result<(), Busy> {
        let level = self.empty_at.get(key).map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        match level.saturating_sub(INTERVAL * (BURST - 1)) {
            Duration::ZERO => Ok(()),
            retry_after => Err(Busy::Throttled { retry_after }),
        }
    }

    pub(crate) fn record_crash(&mut self, key: ThrottleKey, now: Instant) {
        self.empty_at.retain(|_, empty_at| *empty_at > now);
        *self.empty_at.entry(key).or_insert(now) += INTERVAL;
    }
}
