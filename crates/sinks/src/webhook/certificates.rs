//! A webhook's custom CA certificates and client certificate.

use fanfare_model::Timestamp;
use fanfare_proto::v1::WebhookSink;
use http::Uri;
use jiff::{civil::DateTime, tz::TimeZone};
use rustls::{
    Error, RootCertStore,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};

use crate::{ConfigError, Failure, egress::TlsCredentials};

const CA_CERTIFICATES: &str = "webhook.ca_certificates";
const CERTIFICATE: &str = "webhook.client_certificate";
const KEY: &str = "webhook.client_key";

/// Parses and validates the certificates in `config` for a receiver at `origin`.
pub(super) fn credentials(config: &WebhookSink, origin: &Uri) -> Result<TlsCredentials, ConfigError> {
    let is_plain = origin.scheme_str() == Some("http");
    for (field, is_given) in [
        (CA_CERTIFICATES, !config.ca_certificates.is_empty()),
        (CERTIFICATE, !config.client_certificate.is_empty()),
    ] {
        if is_given && is_plain {
            return Err(ConfigError::new(field, "requires https, but the destination uses plain http"));
        }
    }
    let ca_roots = (!config.ca_certificates.is_empty()).then(|| ca_roots(&config.ca_certificates));
    Ok(TlsCredentials { ca_roots: ca_roots.transpose()?, client: client_identity(config)? })
}

/// Returns the time when the client certificate expires, or `None` if there is no certificate.
pub(super) fn expiry(config: &WebhookSink) -> Result<Option<Timestamp>, ConfigError> {
    let Some(identity) = client_identity(config)? else { return Ok(None) };
    let expires = identity.cert.first().and_then(|certificate| not_after(certificate));
    expires.map(Some).ok_or_else(|| ConfigError::new(CERTIFICATE, "has no expiry date"))
}

fn client_identity(config: &WebhookSink) -> Result<Option<CertifiedKey>, ConfigError> {
    match (config.client_certificate.as_str(), &config.client_key) {
        ("", None) => Ok(None),
        ("", Some(_)) => Err(ConfigError::new(CERTIFICATE, "is required with a client key")),
        (_, None) => Err(ConfigError::new(KEY, "is required with a client certificate")),
        (chain, Some(key)) => certified_key(chain, key).map(Some),
    }
}

/// Returns a failure if the client certificate has expired.
pub(super) fn expired(expires: Option<Timestamp>, now_ms: u64) -> Option<Failure> {
    let expires = expires.filter(|expires| expires.0 <= now_ms)?;
    let date =
        i64::try_from(expires.0).ok().and_then(|millis| jiff::Timestamp::from_millisecond(millis).ok());
    let date = date.map(|date| format!(" on {date}")).unwrap_or_default();
    let message = format!("the client certificate expired{date}: update the sink with a new certificate");
    Some(Failure::new(Failure::TLS, &message))
}

fn ca_roots(pem: &str) -> Result<RootCertStore, ConfigError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(CA_CERTIFICATES, pem)? {
        roots.add(certificate).map_err(|error| {
            let problem =
                format!("has a certificate that cannot be trusted ({error}): use X.509 v3 certificates");
            ConfigError::new(CA_CERTIFICATES, problem)
        })?;
    }
    Ok(roots)
}

fn certified_key(chain: &str, key: &str) -> Result<CertifiedKey, ConfigError> {
    let chain = certificates(CERTIFICATE, chain)?;
    let unusable = "is not a supported private key: use an RSA, ECDSA or Ed25519 key in PEM format, without a passphrase";
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| ConfigError::new(KEY, unusable))?;
    CertifiedKey::from_der(chain, key, &ring::default_provider()).map_err(|error| match error {
        Error::InconsistentKeys(_) => ConfigError::new(
            KEY,
            "does not match webhook.client_certificate: provide a matching certificate and key",
        ),
        Error::InvalidCertificate(_) => {
            ConfigError::new(CERTIFICATE, "has a certificate that is not X.509 v3")
        }
        _ => ConfigError::new(KEY, unusable),
    })
}

fn certificates(field: &'static str, pem: &str) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
    // API responses include certificates, so a private key here would leak.
    if pem.contains("PRIVATE KEY") {
        return Err(ConfigError::new(
            field,
            "contains a private key: put the key only in webhook.client_key",
        ));
    }
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    match certificates {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        _ => Err(ConfigError::new(
            field,
            "is not PEM: include everything from -----BEGIN CERTIFICATE----- to -----END CERTIFICATE-----",
        )),
    }
}

/// Returns a certificate's `notAfter` time (RFC 5280, 4.1), which rustls does not expose.
fn not_after(certificate: &[u8]) -> Option<Timestamp> {
    /// The tag of the optional version field, `[0]`.
    const VERSION: u8 = 0xa0;
    const UTC_TIME: u8 = 0x17;
    let mut fields = element(element(certificate)?.content)?.content;
    if element(fields)?.tag == VERSION {
        fields = element(fields)?.rest;
    }
    for _serial_algorithm_issuer in 0..3 {
        fields = element(fields)?.rest;
    }
    let end = element(element(element(fields)?.content)?.rest)?;
    let digits = str::from_utf8(end.content).ok()?;
    // A two-digit year is in the range 1950 to 2049.
    let century = match end.tag {
        UTC_TIME if digits < "5" => "20",
        UTC_TIME => "19",
        _ => "",
    };
    let end = DateTime::strptime("%Y%m%d%H%M%SZ", format!("{century}{digits}")).ok()?;
    let end = end.to_zoned(TimeZone::UTC).ok()?.timestamp().as_millisecond();
    Some(Timestamp(u64::try_from(end).unwrap_or(0)))
}

/// A DER element and the bytes that follow it.
struct Element<'a> {
    tag: u8,
    content: &'a [u8],
    rest: &'a [u8],
}

fn element(bytes: &[u8]) -> Option<Element<'_>> {
    let (&[tag, length], rest) = bytes.split_first_chunk()?;
    let (length, rest) = match length {
        0..0x80 => (usize::from(length), rest),
        _ => {
            let (digits, rest) = rest.split_at_checked(usize::from(length & 0x7f))?;
            let length = digits.iter().try_fold(0_usize, |length, &digit| {
                length.checked_mul(256).map(|length| length + usize::from(digit))
            })?;
            (length, rest)
        }
    };
    let (content, rest) = rest.split_at_checked(length)?;
    Some(Element { tag, content, rest })
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    #[test]
    fn expiry_is_parsed_in_both_time_formats() {
        let key = KeyPair::generate().unwrap();
        for (year, seconds) in
            [(1950, 0), (2049, 2_493_072_000), (2050, 2_524_608_000), (9999, 253_370_764_800)]
        {
            let mut parameters = CertificateParams::new(vec!["a.test".to_owned()]).unwrap();
            parameters.not_after = rcgen::date_time_ymd(year, 1, 1);
            let certificate = parameters.self_signed(&key).unwrap();
            assert_eq!(not_after(certificate.der()), Some(Timestamp(seconds * 1_000)), "{year}");
            let der = certificate.der();
            assert!(
                (0..der.len()).all(|end| not_after(&der[..end]).is_none()),
                "a fragment is not a certificate"
            );
        }
    }
}
