//! A webhook's custom CA certificates and client certificate.

use std::sync::Arc;

use fanfare_model::Timestamp;
use fanfare_proto::v1::WebhookSink;
use http::Uri;
use rustls::{
    Error, RootCertStore,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};

use crate::{
    ConfigError, Failure,
    egress::{CustomRoots, TlsCredentials, x509},
};

const CA_CERTIFICATES: &str = "webhook.ca_certificates";
const CERTIFICATE: &str = "webhook.client_certificate";
const KEY: &str = "webhook.client_key";
const KEY_TYPES: &str = "an RSA key of at least 2048 bits, an ECDSA P-256 or P-384 key, or an Ed25519 key";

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
    let expires = identity.cert.first().and_then(|certificate| Some(*x509::validity(certificate)?.end()));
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

fn ca_roots(pem: &str) -> Result<Arc<CustomRoots>, ConfigError> {
    let certificates = certificates(CA_CERTIFICATES, pem)?;
    let mut store = RootCertStore::empty();
    for (number, certificate) in (1..).zip(&certificates) {
        let problem = if store.add(certificate.clone()).is_err() {
            "cannot be trusted because it is malformed: use X.509 certificates".to_owned()
        } else if !store
            .roots
            .last()
            .is_some_and(|root| x509::is_supported_key(&root.subject_public_key_info))
        {
            format!("has an unsupported key: use a certificate with {KEY_TYPES}")
        } else {
            continue;
        };
        return Err(ConfigError::new(
            CA_CERTIFICATES,
            format!("is not usable: certificate {number} {problem}"),
        ));
    }
    Ok(CustomRoots::new(store, certificates))
}

fn certified_key(chain: &str, key: &str) -> Result<CertifiedKey, ConfigError> {
    let chain = certificates(CERTIFICATE, chain)?;
    let unusable = || {
        let problem = format!(
            "is not a supported private key: use {KEY_TYPES}, in PEM format and without a passphrase"
        );
        ConfigError::new(KEY, problem)
    };
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| unusable())?;
    CertifiedKey::from_der(chain, key, &ring::default_provider()).map_err(|error| match error {
        Error::InconsistentKeys(_) => ConfigError::new(
            KEY,
            "does not match webhook.client_certificate: provide a matching certificate and key",
        ),
        Error::InvalidCertificate(_) => {
            ConfigError::new(CERTIFICATE, "has a certificate that is not X.509 v3")
        }
        _ => unusable(),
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
