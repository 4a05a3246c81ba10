//! A rejection is definite: a rejected call has not stored its event.

use std::{collections::BTreeMap, time::Duration};

use anyhow::ensure;
use fanfare_ingest::Rejection;
use fanfare_partition::AppendError;

use crate::event::EventName;

/// The minimum time after which a node resends a forwarded event within the same call if it gets no response.
const RESENT_AFTER: Duration = Duration::from_millis(20);

/// For each event, the number of calls that may have stored it: in flight, acknowledged, abandoned or with an unknown
/// outcome.
#[derive(Default)]
pub(crate) struct Rejections {
    unrejected: BTreeMap<EventName, u32>,
}

impl Rejections {
    pub(crate) fn send(&mut self, name: EventName) {
        *self.unrejected.entry(name).or_default() += 1;
    }

    pub(crate) fn reject(&mut self, name: EventName, rejection: &Rejection) {
        if is_definite(rejection) {
            *self
                .unrejected
                .get_mut(&name)
                .expect("the call should have been recorded before its response") -= 1;
        }
    }

    pub(crate) fn check_stored(&self, name: EventName) -> anyhow::Result<()> {
        ensure!(self.calls(name) > 0, "{name} is stored although all of its calls were rejected");
        Ok(())
    }

    /// Checks a call that reported a duplicate after `waited`. Either another call stored the event, or this one took
    /// long enough for the node to have resent it.
    pub(crate) fn check_duplicate(&self, name: EventName, waited: Duration) -> anyhow::Result<()> {
        ensure!(
            self.calls(name) > 1 || waited >= RESENT_AFTER,
            "{name} is a duplicate although all of its earlier calls were rejected"
        );
        Ok(())
    }

    fn calls(&self, name: EventName) -> u32 {
        self.unrejected.get(&name).copied().unwrap_or_default()
    }
}

pub(crate) fn is_definite(rejection: &Rejection) -> bool {
    !matches!(rejection, Rejection::Append(AppendError::Unknown { .. }))
}

#[cfg(test)]
mod tests {
    use fanfare_model::PartitionId;

    use super::*;

    #[test]
    fn event_may_be_stored_after_unknown_outcome_but_not_after_rejection() {
        let (mut rejections, name) = (Rejections::default(), EventName { account: 0, key: 0, number: 0 });
        rejections.send(name);
        rejections.reject(name, &Rejection::Overloaded);
        assert!(rejections.check_stored(name).is_err());
        rejections.send(name);
        assert!(rejections.check_duplicate(name, Duration::ZERO).is_err());
        rejections
            .reject(name, &Rejection::Append(AppendError::Unknown { partition: PartitionId::events(0) }));
        rejections.check_stored(name).unwrap();
        rejections.send(name);
        rejections.check_duplicate(name, Duration::ZERO).unwrap();
    }
}
