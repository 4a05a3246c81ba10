//! Tests TLS mismatches and untrusted server certificates.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::{net::SocketAddr, sync::Arc, time::Duration};

use fanfare_client::{Client, ConnectError, Options, TlsError};
use fanfare_testkit::{CertificateAuthority, PemCertificate};
use rustls::{
    ServerConfig,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

/// Generous enough for a heavily loaded machine.
const DEADLINE: Duration = Duration::from_secs(60);

fn acceptor(pem: &PemCertificate) -> TlsAcceptor {
    let chain = vec![CertificateDer::from_pem_slice(pem.certificate.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(pem.private_key.as_bytes()).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    TlsAcceptor::from(Arc::new(config.with_single_cert(chain, key).unwrap()))
}

/// Accepts one connection in a task that returns the bytes received after the handshake.
async fn serve(tls: TlsAcceptor) -> (SocketAddr, AbortOnDropHandle<Vec<u8>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serving = TaskTracker::new().spawn(async move {
        let mut received = Vec::new();
        if let Ok(mut stream) = tls.accept(listener.accept().await.unwrap().0).await {
            drop(stream.read_to_end(&mut received).await);
        }
        received
    });
    (address, AbortOnDropHandle::new(serving))
}

async fn connect_error(addr: String, ca_pem: Option<String>) -> ConnectError {
    let key = Some("fanfare_sk_secret".to_owned());
    Client::connect(Options { addr, ca_pem, key, timeout: DEADLINE }).await.unwrap_err()
}

#[tokio::test]
async fn untrusted_server_receives_no_data() {
    let (trusted, unknown) = (CertificateAuthority::new(), CertificateAuthority::new());
    let cases = [
        (unknown.sign("localhost"), "issuer is not trusted"),
        (trusted.sign("example.com"), "only valid for DnsName(\"example.com\")"),
        (trusted.sign_until("localhost", 2021), "expired at 2021-01-01T00:00:00Z"),
    ];
    for (pem, expected) in cases {
        let (address, received) = serve(acceptor(&pem)).await;
        let error = connect_error(format!("https://localhost:{}", address.port()), Some(trusted.pem())).await;
        let ConnectError::Tls { source, .. } = error else { panic!("{error:?}") };
        assert!(source.to_string().contains(expected), "{source}");
        assert!(received.await.unwrap().is_empty(), "an untrusted server must receive no data");
    }
}

#[tokio::test]
async fn tls_mismatch_is_reported() {
    let ca = CertificateAuthority::new();
    let (address, received) = serve(acceptor(&ca.sign("localhost"))).await;
    let error = connect_error(format!("http://{address}"), None).await;
    assert!(matches!(&error, ConnectError::Encrypted { .. }), "{error:?}");
    assert!(received.await.unwrap().is_empty());

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let _serving = AbortOnDropHandle::new(TaskTracker::new().spawn(async move {
        for response in [&b"\0\0\0\x04\0\0\0\0\0"[..], b"HTTP/1.1 400 Bad Request\r\n\r\n", b""] {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(response).await.unwrap();
            stream.shutdown().await.unwrap();
            // Read to the end first. Closing with unread data resets the connection, which could discard the response.
            drop(stream.read_to_end(&mut Vec::new()).await);
        }
    }));
    let error = connect_error(format!("https://{address}"), Some(ca.pem())).await;
    assert!(matches!(&error, ConnectError::Tls { source: TlsError::Plaintext, .. }), "{error:?}");
    for _ in 0..2 {
        let error = connect_error(format!("http://{address}"), None).await;
        assert!(matches!(&error, ConnectError::UnexpectedResponse { .. }), "{error:?}");
    }
    let error = connect_error(format!("https://{address}"), Some("no PEM".to_owned())).await;
    assert!(matches!(error, ConnectError::InvalidCaFile), "{error:?}");
}
