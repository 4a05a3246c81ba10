//! TLS configuration for sink connections, and descriptions of handshake failures.

use std::{io, sync::Arc};

use rustls::{
    AlertDescription, CertificateError, ClientConfig, ConfigBuilder, Error, RootCertStore, WantsVerifier,
    client::Resumption,
    crypto::ring,
    sign::{CertifiedKey, SingleCertAndKey},
};

/// The TLS session cache size for a sink with custom certificates. Such a sink has only one destination.
const SESSIONS_MAX: usize = 8;

/// A sink's custom certificates.
#[derive(Default)]
pub(crate) struct TlsCredentials {
    /// The CA certificates to trust instead of the system roots.
    pub(crate) ca_roots: Option<RootCertStore>,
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
        let roots = ca_roots.map_or_else(|| self.roots.clone(), Arc::new);
        let builder = builder().with_root_certificates(roots);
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
        Error::InvalidCertificate(problem) => match problem {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "the receiver's certificate has expired"
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                "the receiver's certificate is not valid yet"
            }
            CertificateError::UnknownIssuer => {
                "the receiver's certificate is not signed by a CA that the sink trusts"
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                "the receiver's certificate is not valid for the destination's host"
            }
            other => return Some(format!("the receiver's certificate is not valid: {other}")),
        },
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
        other => return Some(other.to_string()),
    };
    Some(problem.to_owned())
}
