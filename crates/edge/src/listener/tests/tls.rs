use std::fs;

use fanfare_environment::Environment;
use fanfare_testkit::{CertificateAuthority, PemCertificate, eventually};
use fanfare_tls::CertificateFiles;
use rustls::{
    ClientConfig, RootCertStore,
    crypto::ring,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};
use tempfile::TempDir;
use tokio_rustls::{TlsConnector, client::TlsStream};

use super::*;

/// A TLS listener and a client that trusts its CA.
struct Encrypted {
    listener: Listener,
    ca: CertificateAuthority,
    certificate: Arc<NodeCertificate>,
    connector: TlsConnector,
    dir: TempDir,
}

fn write(dir: &TempDir, pem: &PemCertificate) {
    fs::write(dir.path().join("tls.crt"), &pem.certificate).unwrap();
    fs::write(dir.path().join("tls.key"), &pem.private_key).unwrap();
}

impl Encrypted {
    async fn start(limits: ListenerLimits) -> Self {
        let (ca, dir) = (CertificateAuthority::new(), TempDir::new().unwrap());
        write(&dir, &ca.sign("localhost"));
        let files = CertificateFiles {
            section: "listen.tls",
            certificate: dir.path().join("tls.crt"),
            private_key: dir.path().join("tls.key"),
        };
        let certificate = Arc::new(NodeCertificate::load(files, Environment::system()).unwrap());
        let listener = Listener::start_with(limits, Some(certificate.clone())).await;
        listener.tasks.spawn(certificate.clone().keep_current(listener.stop.clone()));
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(ca.pem().as_bytes()).unwrap()).unwrap();
        let client = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
        let client = client.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let connector = TlsConnector::from(Arc::new(client.with_no_client_auth()));
        Self { listener, ca, certificate, connector, dir }
    }

    async fn dial(&self) -> TlsStream<TcpStream> {
        let stream = self.listener.connect_silently().await;
        let name = ServerName::try_from("localhost").unwrap();
        let connecting = timeout(DEADLINE, self.connector.connect(name, stream));
        connecting.await.expect("the handshake completes in time").unwrap()
    }
}

/// Returns the certificate that the server presented.
fn shown(stream: &TlsStream<TcpStream>) -> Vec<u8> {
    stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
}

#[tokio::test]
async fn reloaded_certificate_applies_to_new_connections_only() {
    let encrypted = Encrypted::start(LIMITS).await;
    let stream = encrypted.dial().await;
    let before = shown(&stream);
    let mut old = encrypted.listener.connect_over(stream).await;
    assert_eq!(old.call(CALL, whole(message(90_000))).await.unwrap(), "90005");

    write(&encrypted.dir, &encrypted.ca.sign("localhost"));
    encrypted.certificate.reload();
    let changed = async || {
        anyhow::ensure!(shown(&encrypted.dial().await) != before, "the old certificate is still presented");
        Ok(())
    };
    eventually("a new certificate", DEADLINE, changed).await.unwrap();
    assert_eq!(old.call(CALL, whole(message(10))).await.unwrap(), "15");
}

#[tokio::test]
async fn stalled_handshakes_are_evicted_and_time_out() {
    let encrypted = Encrypted::start(LIMITS).await;
    let mut silent = Vec::new();
    for _ in 0..LIMITS.connections_max {
        silent.push(encrypted.listener.connect_silently().await);
    }
    let mut client = encrypted.listener.connect_over(encrypted.dial().await).await.of(1);
    assert_eq!(client.call(CALL, whole(message(10))).await.unwrap(), "15");

    let brief = ListenerLimits { idle_timeout: Duration::from_millis(20), ..LIMITS };
    let mut begun = Encrypted::start(brief).await.listener.connect_silently().await;
    // Send a TLS record header without its payload.
    begun.write_all(&[22, 3, 1, 2, 0]).await.unwrap();
    is_closed(&mut begun).await;
}
