//! A refusal is certain: a call that was refused has stored nothing.

use std::{collections::BTreeMap, time::Duration};

use anyhow::ensure;
use fanfare_ingest::Refusal;
use fanfare_partition::AppendError;

use crate::event::EventName;

/// A node that has forwarded an event and got no answer sends it again within the same call, and no sooner than this.
const RESENT_AFTER: Duration = Duration::from_millis(20);

/// The calls of each event that may have stored it: those under way, acknowledged, given up, or of unknown outcome.
#[derive(Default)]
pub(crate) struct Refusals {
    unrefused: BTreeMap<EventName, u32>,
}

impl Refusals {
    pub(crate) fn send(&mut self, name: EventName) {
        *self.unrefused.entry(name).or_default() += 1;
    }

    pub(crate) fn refuse(&mut self, name: EventName, refusal: &Refusal) {
        if is_certain(refusal) {
            *self.unrefused.get_mut(&name).expect("an answer follows its call") -= 1;
        }
    }

    pub(crate) fn check_stored(&self, name: EventName) -> anyhow::Result<()> {
        ensure!(self.calls(name) > 0, "{name} is stored, and each of its calls was refused");
        Ok(())
    }

    /// A call was answered as a duplicate after `waited`, so another call has stored the event, or the node sent it twice.
    pub(crate) fn check_duplicate(&self, name: EventName, waited: Duration) -> anyhow::Result<()> {
        ensure!(
            self.calls(name) > 1 || waited >= RESENT_AFTER,
            "{name} is a duplicate, and each of its earlier calls was refused"
        );
        Ok(())
    }

    fn calls(&self, name: EventName) -> u32 {
        self.unrefused.get(&name).copied().unwrap_or_default()
    }
}

pub(crate) fn is_certain(refusal: &Refusal) -> bool {
    !matches!(refusal, Refusal::Append(AppendError::Unknown { .. }))
}

#[cfg(test)]
mod tests {
    use fanfare_model::PartitionId;

    use super::*;

    #[test]
    fn an_event_may_be_found_after_an_unknown_outcome_and_not_after_a_refusal() {
        let (mut refusals, name) = (Refusals::default(), EventName { account: 0, key: 0, number: 0 });
        refusals.send(name);
        refusals.refuse(name, &Refusal::Overloaded);
        assert!(refusals.check_stored(name).is_err());
        refusals.send(name);
        assert!(refusals.check_duplicate(name, Duration::ZERO).is_err());
        refusals.refuse(name, &Refusal::Append(AppendError::Unknown { partition: PartitionId::events(0) }));
        refusals.check_stored(name).unwrap();
        refusals.send(name);
        refusals.check_duplicate(name, Duration::ZERO).unwrap();
    }
}
