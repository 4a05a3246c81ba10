//! Client TLS configuration and errors.

use std::{error::Error, io, sync::Arc};

use jiff::Timestamp;
use rustls::{
    CertificateError, ClientConfig, InvalidMessage, RootCertStore,
    crypto::ring,
    pki_types::{CertificateDer, UnixTime, pem::PemObject},
};

use crate::ConnectError;

/// An error from establishing a TLS connection. No call or API key has been sent.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TlsError {
    #[error("the server does not use TLS")]
    Plaintext,
    #[error("the certificate's issuer is not trusted")]
    UnknownIssuer,
    #[error("{0}")]
    WrongName(CertificateError),
    #[error("the certificate expired at {0}")]
    Expired(Timestamp),
    #[error("the certificate was rejected: {0}")]
    Certificate(CertificateError),
    #[error("the TLS handshake failed")]
    Handshake(#[source] Arc<io::Error>),
    #[error("the TLS handshake timed out")]
    Timeout,
}

impl TlsError {
    pub(crate) fn from_handshake(error: io::Error) -> Self {
        let fault = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
        match fault {
            Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => Self::Plaintext,
            Some(rustls::Error::InvalidCertificate(fault)) => match fault.clone() {
                // A bad signature usually means that the CA was recreated with the same name.
                CertificateError::UnknownIssuer | CertificateError::BadSignature => Self::UnknownIssuer,
                CertificateError::ExpiredContext { not_after, .. } => Self::Expired(timestamp(not_after)),
                fault @ (CertificateError::NotValidForName
                | CertificateError::NotValidForNameContext { .. }) => Self::WrongName(fault),
                fault => Self::Certificate(fault),
            },
            _ => Self::Handshake(Arc::new(error)),
        }
    }

    /// Finds the first `TlsError` in the source chain of `error`.
    pub(crate) fn in_chain<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a Self> {
        std::iter::successors(Some(error), |&error| error.source()).find_map(|error| error.downcast_ref())
    }
}

fn timestamp(time: UnixTime) -> Timestamp {
    let seconds = i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX)
}

/// Builds a configuration that trusts the CAs in `ca_pem`. Without `ca_pem`, it trusts the operating system's CAs, or
/// those in `SSL_CERT_FILE` if that is set.
pub(crate) fn config(ca_pem: Option<&str>) -> Result<ClientConfig, ConnectError> {
    let mut roots = RootCertStore::empty();
    match ca_pem {
        Some(pem) => {
            for ca in CertificateDer::pem_slice_iter(pem.as_bytes()) {
                let ca = ca.map_err(|_| ConnectError::InvalidCaFile)?;
                roots.add(ca).map_err(|_| ConnectError::InvalidCaFile)?;
            }
            if roots.is_empty() {
                return Err(ConnectError::InvalidCaFile);
            }
        }
        // Skip system certificates that rustls cannot parse. A server that depends on one fails with an unknown issuer.
        None => drop(roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs)),
    }
    let mut config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports TLS 1.2 and 1.3")
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}
