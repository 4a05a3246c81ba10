//! The validity period of a certificate.

use std::time::Duration;

use jiff::Timestamp;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, Error, KeyUsage};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Validity {
    pub(crate) start: Timestamp,
    pub(crate) end: Timestamp,
}

impl Validity {
    /// Extracts the validity period by verifying the certificate at extreme times. The verifier's errors contain the
    /// bounds.
    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Result<Self, Error> {
        let certificate = EndEntityCert::try_from(certificate)?;
        let error_at = |seconds| {
            let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            certificate.verify_for_usage(&[], &[], &[], time, KeyUsage::server_auth(), None, None).err()
        };
        let end = match error_at(u64::MAX) {
            Some(Error::CertExpired { not_after, .. }) => timestamp(not_after),
            error => return Err(error.unwrap_or(Error::InvalidCertValidity)),
        };
        let start = match error_at(0) {
            Some(Error::CertNotValidYet { not_before, .. }) => timestamp(not_before),
            _ => Timestamp::UNIX_EPOCH,
        };
        Ok(Self { start, end })
    }
}

/// Converts a time, saturating at [`Timestamp::MAX`]. Certificates without an expiry use the end of the year 9999,
/// which is one day beyond that maximum.
fn timestamp(time: UnixTime) -> Timestamp {
    i64::try_from(time.as_secs())
        .ok()
        .and_then(|seconds| Timestamp::from_second(seconds).ok())
        .unwrap_or(Timestamp::MAX)
}
