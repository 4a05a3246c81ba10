//! Mutual TLS between nodes. Each end presents a certificate and verifies the other's against the cluster's CA.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    crypto::ring,
    pki_types::{CertificateDer, pem::PemObject},
    server::WebPkiClientVerifier,
};

use crate::NodeCertificate;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// The server and client TLS configurations for peer connections.
#[derive(Clone)]
pub struct MutualTls {
    pub server: Arc<ServerConfig>,
    pub client: Arc<ClientConfig>,
}

/// An error from loading the CA file.
#[derive(Debug, thiserror::Error)]
pub enum CaFileError {
    #[error("{path}: the file cannot be read")]
    Unreadable {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{path}: the file contains no PEM CA certificate")]
    NoCertificate { path: PathBuf },
}

impl MutualTls {
    /// Builds both configurations using blocking I/O. `ca_file` is a PEM file with the CAs that sign node
    /// certificates.
    ///
    /// # Errors
    /// Fails if the file cannot be read or contains no CA certificate.
    pub fn new(certificate: Arc<NodeCertificate>, ca_file: &Path) -> Result<Self, CaFileError> {
        let roots = Arc::new(read_ca_file(ca_file)?);
        let provider = Arc::new(ring::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let no_certificate = |_| CaFileError::NoCertificate { path: ca_file.to_owned() };
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .expect("ring supports TLS 1.2 and 1.3")
            .with_client_cert_verifier(verifier.map_err(no_certificate)?)
            .with_cert_resolver(certificate.clone());
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring supports TLS 1.2 and 1.3")
            .with_root_certificates(roots)
            .with_client_cert_resolver(certificate);
        Ok(Self { server: Arc::new(server), client: Arc::new(client) })
    }
}

fn read_ca_file(path: &Path) -> Result<RootCertStore, CaFileError> {
    let mut pem = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut pem));
    read.map_err(|source| CaFileError::Unreadable { path: path.to_owned(), source })?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).flatten());
    if roots.is_empty() {
        return Err(CaFileError::NoCertificate { path: path.to_owned() });
    }
    Ok(roots)
}
