//! TLS configuration for sink connections, and descriptions of handshake failures.

use std::{io, sync::Arc};

use rustls::{
    AlertDescription, CertificateError, ClientConfig, ConfigBuilder, Error, RootCertStore, WantsVerifier,
    client::Resumption,
    crypto::ring,
    sign::{CertifiedKey, SingleCertAndKey},
};

use super::pinning::CustomRoots;

/// The TLS session cache size for a sink with custom certificates. Such a sink has only one destination.
const SESSIONS_MAX: usize = 8;

/// A sink's custom certificates.
#[derive(Default)]
pub(crate) struct TlsCredentials {
    /// The certificates to trust instead of the system roots.
    pub(crate) ca_roots: Option<Arc<CustomRoots>>,
    /// The client certificate to present if the receiver requests one.
    pub(crate) client: Option<CertifiedKey>,
}

/// The certificate authorities that the operating system trusts, or those in `SSL_CERT_FILE`.
pub(crate) struct SystemRoots {
    roots: Arc<RootCertStore>,
    /// The configuration shared by all sinks without custom certificates.
    shared: Arc<ClientConfig>,
}

impl SystemRoots {
    pub(crate) fn load() -> Self {
        let mut roots = RootCertStore::empty();
        let loaded = rustls_native_certs::load_native_certs();
        roots.add_parsable_certificates(loaded.certs);
        if roots.is_empty() {
            let errors = loaded.errors;
            tracing::warn!(
                ?errors,
                "no CA certificates found; https sinks will fail until you set SSL_CERT_FILE and restart the node"
            );
        }
        let roots = Arc::new(roots);
        let shared = Arc::new(builder().with_root_certificates(roots.clone()).with_no_client_auth());
        Self { roots, shared }
    }

    /// Returns the TLS configuration for a sink. It trusts the system roots unless the sink has its own CA
    /// certificates.
    pub(crate) fn client(&self, credentials: TlsCredentials) -> Arc<ClientConfig> {
        let TlsCredentials { ca_roots, client } = credentials;
        if ca_roots.is_none() && client.is_none() {
            return self.shared.clone();
        }
        let builder = match ca_roots {
            Some(roots) => builder().dangerous().with_custom_certificate_verifier(roots),
            None => builder().with_root_certificates(self.roots.clone()),
        };
        let mut config = match client {
            Some(certificate) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certificate)))
            }
            None => builder.with_no_client_auth(),
        };
        // Do not share the session cache: a resumed session keeps the client certificate from its original handshake.
        config.resumption = Resumption::in_memory_sessions(SESSIONS_MAX);
        Arc::new(config)
    }
}

/// Returns a configuration that trusts no CA, for unencrypted connections.
pub(super) fn trusting_nobody() -> Arc<ClientConfig> {
    Arc::new(builder().with_root_certificates(RootCertStore::empty()).with_no_client_auth())
}

pub(super) fn builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports TLS 1.2 and 1.3")
}

/// Describes a TLS failure for the sink's owner, or returns `None` if `error` is not a TLS error. Omits the names in
/// the receiver's certificate, because the receiver may be in the operator's private network.
pub(crate) fn problem(error: &io::Error) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    let problem = match error {
        Error::InvalidCertificate(problem) => {
            return Some(format!("the receiver's certificate {}", certificate_problem(problem)));
        }
        Error::AlertReceived(AlertDescription::CertificateRequired | AlertDescription::NoCertificate) => {
            "the receiver requires a client certificate"
        }
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "the receiver reports that the client certificate has expired"
        }
        Error::AlertReceived(AlertDescription::CertificateRevoked) => {
            "the receiver reports that the client certificate is revoked"
        }
        Error::AlertReceived(AlertDescription::UnknownCA) => {
            "the receiver does not trust the CA that issued the client certificate"
        }
        Error::AlertReceived(
            AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::AccessDenied,
        ) => "the receiver rejected the client certificate",
        Error::AlertReceived(AlertDescription::HandshakeFailure | AlertDescription::InsufficientSecurity) => {
            "the receiver rejected the handshake. Check that it has an RSA, ECDSA P-256, ECDSA P-384 or Ed25519 key, \
             that it supports ECDHE with AES-GCM or ChaCha20, and whether it requires a client certificate"
        }
        Error::AlertReceived(AlertDescription::ProtocolVersion) | Error::PeerIncompatible(_) => {
            "the receiver has no TLS version or cipher suite in common with the sink. Enable TLS 1.3, or TLS 1.2 with \
             ECDHE and AES-GCM"
        }
        Error::AlertReceived(AlertDescription::UnrecognisedName) => {
            "the receiver has no certificate for the destination's host"
        }
        Error::AlertReceived(alert) => {
            let code = u8::from(*alert);
            return Some(format!("the receiver sent TLS alert {code}. Check its log for the reason"));
        }
        Error::InvalidMessage(_) => {
            "the receiver's response is not valid TLS. Check that the destination's port serves https"
        }
        _ => "the receiver violated the TLS protocol",
    };
    Some(problem.to_owned())
}

/// Completes a sentence that starts with "the receiver's certificate".
fn certificate_problem(problem: &CertificateError) -> &'static str {
    const INVALID: &str = "or its chain is not valid. Inspect it with `openssl s_client`";
    match problem {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "has expired",
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => "is not valid yet",
        CertificateError::UnknownIssuer => "is not signed by a CA that the sink trusts",
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            "has no subject alternative name. Reissue it with the destination's host in subjectAltName"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "is not valid for the destination's host"
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "is not valid for servers. Reissue it with the extended key usage serverAuth"
        }
        CertificateError::BadSignature => {
            "has an invalid signature. Check that the sink trusts the current CA, and that RSA keys have at least \
             2048 bits"
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "uses an unsupported algorithm. Reissue its chain with RSA, ECDSA P-256 or ECDSA P-384 keys, and SHA-256 \
             or SHA-384"
        }
        CertificateError::Other(other) => match other.0.downcast_ref() {
            Some(webpki::Error::CaUsedAsEndEntity) => {
                "is self-signed or is a CA certificate. To trust it, add it to the sink's CA certificates"
            }
            Some(webpki::Error::UnsupportedCertVersion) => {
                "is not X.509 v3. Reissue it with the destination's host in subjectAltName"
            }
            _ => INVALID,
        },
        _ => INVALID,
    }
}
