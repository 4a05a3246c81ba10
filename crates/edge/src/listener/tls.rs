//! TLS 1.2 and 1.3 for the public port, with ALPN for HTTP/2 and HTTP/1.1.

use std::sync::Arc;

use fanfare_tls::NodeCertificate;
use rustls::{ServerConfig, crypto::ring};
use tokio_rustls::TlsAcceptor;

pub(super) fn acceptor(certificate: Arc<NodeCertificate>) -> TlsAcceptor {
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports TLS 1.2 and 1.3")
        .with_no_client_auth()
        .with_cert_resolver(certificate);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    TlsAcceptor::from(Arc::new(config))
}
