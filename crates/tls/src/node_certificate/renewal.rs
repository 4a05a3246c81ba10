//! Decides when to log certificate reloads and expiry warnings. The caller supplies the time.

use jiff::{SignedDuration, Timestamp};

use crate::{files::CertificateError, validity::Validity};

const DAY: SignedDuration = SignedDuration::from_hours(24);
/// Expiry warnings start this long before expiry, or in the last quarter of the certificate's lifetime if that is
/// later. Most certificates are renewed before then.
const EXPIRING: SignedDuration = SignedDuration::from_hours(30 * 24);
const URGENT: SignedDuration = SignedDuration::from_hours(7 * 24);

/// An event to log.
#[derive(Debug)]
pub(super) enum Notice {
    Replaced,
    Unchanged,
    Rejected(CertificateError),
    Expiring { days_left: i64 },
    Urgent { days_left: i64 },
}

/// The trigger for reading the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    Regular,
    Requested,
}

#[derive(Default)]
pub(super) struct Renewal {
    failure: Option<LastFailure>,
    reminded: Option<Timestamp>,
}

struct LastFailure {
    text: String,
    logged: bool,
}

impl Renewal {
    /// Returns what to log after a reload attempt. `changed` is whether a new certificate was installed.
    ///
    /// The certificate and key are often replaced one after the other. An invalid pair is therefore logged only if it
    /// is still invalid at the next check, and then only once. An explicitly requested reload is always logged.
    pub(super) fn settle(
        &mut self,
        changed: Result<bool, CertificateError>,
        trigger: Trigger,
    ) -> Option<Notice> {
        let error = match changed {
            Ok(changed) => {
                self.failure = None;
                return match trigger {
                    _ if changed => Some(Notice::Replaced),
                    Trigger::Requested => Some(Notice::Unchanged),
                    Trigger::Regular => None,
                };
            }
            Err(error) => error,
        };
        let text = error.to_string();
        let before = self.failure.take().filter(|failure| failure.text == text);
        let should_log =
            trigger == Trigger::Requested || before.as_ref().is_some_and(|failure| !failure.logged);
        self.failure = Some(LastFailure { text, logged: should_log || before.is_some() });
        should_log.then_some(Notice::Rejected(error))
    }

    /// Returns an expiry warning if the certificate expires soon, at most once per day.
    pub(super) fn remind(&mut self, validity: Validity, now: Timestamp) -> Option<Notice> {
        let left = validity.end.duration_since(now);
        let last_quarter = validity.end.duration_since(validity.start) / 4;
        if left > EXPIRING.min(last_quarter)
            || self.reminded.is_some_and(|reminded| now.duration_since(reminded) < DAY)
        {
            return None;
        }
        self.reminded = Some(now);
        let days_left = left.as_hours().div_euclid(24);
        Some(if left > URGENT { Notice::Expiring { days_left } } else { Notice::Urgent { days_left } })
    }
}
