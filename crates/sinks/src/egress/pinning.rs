//! Verifies receivers against a sink's own certificates, which are CAs or the receiver's certificate itself.

use std::sync::Arc;

use fanfare_model::Timestamp;
use rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, WebPkiSupportedAlgorithms, ring},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};

use super::x509;

/// The certificates that a sink trusts instead of the system roots.
///
/// A receiver that presents one of them, byte for byte, needs no certificate chain. The standard verifier would reject
/// the output of `openssl req -x509`, because it is marked as a CA.
#[derive(Debug)]
pub(crate) struct CustomRoots {
    store: RootCertStore,
    certificates: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl CustomRoots {
    /// Creates a verifier. `store` must contain exactly `certificates`.
    pub(crate) fn new(store: RootCertStore, certificates: Vec<CertificateDer<'static>>) -> Arc<Self> {
        let algorithms = ring::default_provider().signature_verification_algorithms;
        Arc::new(Self { store, certificates, algorithms })
    }
}

impl ServerCertVerifier for CustomRoots {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let is_pinned = self.certificates.iter().any(|pinned| pinned.as_ref() == certificate.as_ref());
        if is_pinned {
            check_validity(certificate, now)?;
        } else {
            let Self { store, algorithms, .. } = self;
            verify_server_cert_signed_by_trust_anchor(&parsed, store, intermediates, now, algorithms.all)?;
        }
        match verify_server_name(&parsed, name) {
            // A pinned certificate identifies the receiver even if it has no subject alternative names.
            Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                presented, ..
            })) if is_pinned && presented.is_empty() => {}
            result => result?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn check_validity(certificate: &[u8], now: UnixTime) -> Result<(), CertificateError> {
    let validity = x509::validity(certificate).ok_or(CertificateError::BadEncoding)?;
    match Timestamp(now.as_secs().saturating_mul(1_000)) {
        now if now < *validity.start() => Err(CertificateError::NotValidYet),
        now if now > *validity.end() => Err(CertificateError::Expired),
        _ => Ok(()),
    }
}
