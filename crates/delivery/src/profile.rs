//! Applies a sink's delivery profile. Under the Twilio profile, an event that Twilio would discard is dead-lettered.
//!
//! Source: <https://www.twilio.com/docs/events/event-delivery-and-duplication>.

use fanfare_model::{DeliveryProfile, Timestamp};
use fanfare_sinks::{Delivery, Failure, Outcome};

const TWILIO_WINDOW_MS: u64 = 4 * 3_600_000;

/// Returns the outcomes of an attempt that must be skipped because an event is too old, or `None` to send it.
pub(crate) fn overdue(
    profile: DeliveryProfile,
    events: &[Delivery],
    now: impl FnOnce() -> Timestamp,
) -> Option<Vec<Outcome>> {
    let now = (profile == DeliveryProfile::Twilio).then(now)?;
    let is_old = |event: &Delivery| now.millis_since(event.append_time) > TWILIO_WINDOW_MS;
    let outcome = |event| match is_old(event) {
        true => Outcome::Rejected { why: Failure::new(Failure::TOO_OLD, "not delivered within four hours") },
        false => Outcome::Withheld,
    };
    events.iter().any(is_old).then(|| events.iter().map(outcome).collect())
}

/// Reclassifies an outcome according to the profile's rules for HTTP statuses.
pub(crate) fn classified(profile: DeliveryProfile, outcome: Outcome) -> Outcome {
    let is_discarded = |why: &&Failure| {
        matches!(why.class, Failure::HTTP_STATUS | Failure::GONE | Failure::REDIRECT)
            && (300..500).contains(&why.status)
            && why.status != 429
    };
    match outcome.failure().filter(is_discarded) {
        Some(why) if profile == DeliveryProfile::Twilio => Outcome::Rejected { why: why.clone() },
        Some(_) | None => outcome,
    }
}

#[cfg(test)]
mod tests {
    use fanfare_model::{KeyHash, Offset};

    use super::*;

    #[test]
    fn twilio_rejects_on_every_3xx_and_4xx_except_429() {
        for (status, is_final) in
            [(302, true), (401, true), (408, true), (429, false), (500, false), (0, false)]
        {
            let failed = Outcome::Retry {
                after: None,
                why: Failure::new(Failure::HTTP_STATUS, "").with_status(status),
            };
            assert_eq!(classified(DeliveryProfile::Standard, failed.clone()), failed);
            assert_eq!(
                matches!(classified(DeliveryProfile::Twilio, failed), Outcome::Rejected { .. }),
                is_final,
                "{status}"
            );
        }
    }

    #[test]
    fn twilio_sends_no_event_after_four_hours() {
        let events = [0, 1].map(|time| Delivery {
            bytes: Vec::new().into(),
            offset: Offset(time),
            partition: 0,
            key: KeyHash(0),
            append_time: Timestamp(time),
            dataschema: None,
        });
        assert_eq!(overdue(DeliveryProfile::Twilio, &events, || Timestamp(14_400_000)), None);
        assert_eq!(overdue(DeliveryProfile::Standard, &events, || Timestamp(14_400_001)), None);
        let outcomes = overdue(DeliveryProfile::Twilio, &events, || Timestamp(14_400_001)).unwrap();
        assert!(matches!(outcomes[..], [Outcome::Rejected { .. }, Outcome::Withheld]), "{outcomes:?}");
    }
}
