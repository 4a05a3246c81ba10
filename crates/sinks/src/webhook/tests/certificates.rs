//! TLS server verification and client certificates.

use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::{
    RootCertStore, ServerConfig, SupportedProtocolVersion,
    pki_types::PrivatePkcs8KeyDer,
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::{Factory, KindSettings};

/// CA certificates with keys that rcgen cannot generate.
const P521: &str = include_str!("certificates/p521.crt");
const RSA_1024: &str = include_str!("certificates/rsa-1024.crt");
const RSA_2048: &str = include_str!("certificates/rsa-2048.crt");

struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    certificate: Certificate,
}

/// A certificate with its key.
struct Issued {
    certificate: Certificate,
    key: KeyPair,
}

impl CertificateAuthority {
    fn new(name: &str) -> Self {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let certificate = parameters.self_signed(&key).unwrap();
        Self { issuer: Issuer::new(parameters, key), certificate }
    }

    fn issue(&self, name: &str, expires: i32) -> Issued {
        let mut parameters = CertificateParams::new(vec![name.to_owned()]).unwrap();
        parameters.not_after = rcgen::date_time_ymd(expires, 1, 1);
        let key = KeyPair::generate().unwrap();
        Issued { certificate: parameters.signed_by(&key, &self.issuer).unwrap(), key }
    }

    /// Returns a verifier that requires a client certificate signed by this CA.
    fn verifier(&self) -> Arc<dyn ClientCertVerifier> {
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.der().clone()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build().unwrap()
    }
}

/// Starts a TLS receiver on `localhost` that responds to every request with 200.
async fn receiver(
    certificate: &Issued,
    version: &'static SupportedProtocolVersion,
    clients: Arc<dyn ClientCertVerifier>,
) -> Receiver {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let key = PrivatePkcs8KeyDer::from(certificate.key.serialize_der());
    let server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .with_client_cert_verifier(clients)
        .with_single_cert(vec![certificate.certificate.der().clone()], key.into())
        .unwrap();
    Receiver::start_with_tls(Some(TlsAcceptor::from(Arc::new(server))), |_| response_with(200, "")).await
}

fn trusting(ca: &CertificateAuthority, receiver: &Receiver) -> WebhookSink {
    let destination = format!("https://localhost:{}/hook", receiver.address().port());
    WebhookSink { ca_certificates: ca.certificate.pem(), ..config(&destination) }
}

/// Makes one attempt with a sink that the factory builds, as in production.
async fn attempt(config: WebhookSink) -> Outcome {
    let factory = Factory::new(EgressPolicy { allow_http: false, ..dev() }, Environment::system());
    let sink =
        factory.open(fixture::ACCOUNT, KindSettings::Webhook(config), None, Duration::from_secs(5)).unwrap();
    sink.attempt(vec![fixture::delivery(1)], &fixture::always).await.remove(0)
}

#[tokio::test]
async fn receiver_is_always_verified_against_the_custom_cas() {
    let (own, other) = (CertificateAuthority::new("own"), CertificateAuthority::new("other"));
    for (certificate, trusted, problem) in [
        (own.issue("localhost", 2099), &own, None),
        (own.issue("localhost", 2099), &other, Some("is not signed by a CA that the sink trusts")),
        (own.issue("internal.example", 2099), &own, Some("is not valid for the destination's host")),
        (own.issue("localhost", 2020), &own, Some("has expired")),
    ] {
        let receiver = receiver(&certificate, &TLS13, WebPkiClientVerifier::no_client_auth()).await;
        let outcome = attempt(trusting(trusted, &receiver)).await;
        let Some(problem) = problem else {
            assert_eq!(outcome, Outcome::OK);
            let public = WebhookSink { ca_certificates: String::new(), ..trusting(trusted, &receiver) };
            assert_eq!(why(&attempt(public).await).class, Failure::TLS, "the public CAs did not sign it");
            continue;
        };
        assert!(matches!(outcome, Outcome::SinkDown { .. }));
        assert_eq!(why(&outcome).class, Failure::TLS);
        assert_eq!(why(&outcome).message, format!("TLS handshake: the receiver's certificate {problem}"));
        assert!(receiver.requests().is_empty());
    }
}

/// Returns a self-signed certificate that is marked as a CA, as `openssl req -x509` creates it.
fn self_signed(names: &[&str], starts: i32, expires: i32) -> Issued {
    let mut parameters =
        CertificateParams::new(Vec::from_iter(names.iter().map(ToString::to_string))).unwrap();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.not_before = rcgen::date_time_ymd(starts, 1, 1);
    parameters.not_after = rcgen::date_time_ymd(expires, 1, 1);
    let key = KeyPair::generate().unwrap();
    Issued { certificate: parameters.self_signed(&key).unwrap(), key }
}

#[tokio::test]
async fn receivers_own_certificate_can_be_pinned() {
    let lookalike = self_signed(&["localhost"], 2000, 2099);
    for (presented, pinned, problem) in [
        (self_signed(&["localhost"], 2000, 2099), None, None),
        (self_signed(&[], 2000, 2099), None, None),
        (CertificateAuthority::new("other").issue("localhost", 2099), None, None),
        (self_signed(&["other.test"], 2000, 2099), None, Some("is not valid for the destination's host")),
        (self_signed(&["localhost"], 2000, 2020), None, Some("has expired")),
        (self_signed(&["localhost"], 2098, 2099), None, Some("is not valid yet")),
        (
            self_signed(&["localhost"], 2000, 2099),
            Some(&lookalike),
            Some("add it to the sink's CA certificates"),
        ),
    ] {
        for version in [&TLS12, &TLS13] {
            let receiver = receiver(&presented, version, WebPkiClientVerifier::no_client_auth()).await;
            let destination = format!("https://localhost:{}/", receiver.address().port());
            let ca_certificates = pinned.unwrap_or(&presented).certificate.pem();
            let outcome = attempt(WebhookSink { ca_certificates, ..config(&destination) }).await;
            match problem {
                None => assert_eq!(outcome, Outcome::OK),
                Some(problem) => assert!(why(&outcome).message.ends_with(problem), "{outcome:?}"),
            }
        }
    }
}

#[tokio::test]
async fn pinned_certificate_is_useless_without_its_key() {
    let (pinned, provider) =
        (self_signed(&["localhost"], 2000, 2099), rustls::crypto::ring::default_provider());
    for version in [&TLS12, &TLS13] {
        let other_key = PrivatePkcs8KeyDer::from(KeyPair::generate().unwrap().serialize_der());
        let other_key = provider.key_provider.load_private_key(other_key.into()).unwrap();
        let forged = CertifiedKey::new(vec![pinned.certificate.der().clone()], other_key);
        let server = ServerConfig::builder_with_provider(Arc::new(provider.clone()))
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(forged)));
        let receiver =
            Receiver::start_with_tls(Some(Arc::new(server).into()), |_| response_with(200, "")).await;
        let destination = format!("https://localhost:{}/", receiver.address().port());
        let outcome =
            attempt(WebhookSink { ca_certificates: pinned.certificate.pem(), ..config(&destination) }).await;
        assert!(why(&outcome).message.contains("has an invalid signature"), "{outcome:?}");
    }
}

#[tokio::test]
async fn handshake_failures_explain_what_to_check() {
    for (response, advice) in [
        (&b"\x15\x03\x03\x00\x02\x02\x28"[..], "whether it requires a client certificate"),
        (b"\x15\x03\x03\x00\x02\x02\x46", "TLS 1.2 with ECDHE and AES-GCM"),
        (b"\x15\x03\x03\x00\x02\x02\x50", "TLS alert 80. Check its log for the reason"),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "port serves https"),
    ] {
        let (address, _serving) = raw_server(response, End::Wait).await;
        let outcome = attempt_one(&sink(&config(&format!("https://{address}/")))).await;
        assert!(why(&outcome).message.ends_with(advice), "{outcome:?}");
    }
}

#[tokio::test]
async fn client_certificate_is_presented_and_rejection_is_an_outage() {
    let (ca, other) = (CertificateAuthority::new("own"), CertificateAuthority::new("other"));
    let server = ca.issue("localhost", 2099);
    for version in [&TLS12, &TLS13] {
        let receiver = receiver(&server, version, ca.verifier()).await;
        let with_identity = |certificate: Option<&Issued>| WebhookSink {
            client_certificate: certificate.map(|issued| issued.certificate.pem()).unwrap_or_default(),
            client_key: certificate.map(|issued| issued.key.serialize_pem()),
            ..trusting(&ca, &receiver)
        };
        assert_eq!(attempt(with_identity(Some(&ca.issue("sink", 2099)))).await, Outcome::OK);
        for (certificate, problem) in [
            (Some(other.issue("sink", 2099)), "does not trust the CA that issued the client certificate"),
            (None, if version.version == TLS13.version { "requires a client certificate" } else { "" }),
        ] {
            let outcome = attempt(with_identity(certificate.as_ref())).await;
            assert!(matches!(outcome, Outcome::SinkDown { .. }), "{outcome:?}");
            assert_eq!(why(&outcome).class, Failure::TLS);
            assert!(why(&outcome).message.contains(problem), "{}", why(&outcome).message);
        }
        let connections = receiver.connections();
        let outcome = attempt(with_identity(Some(&ca.issue("sink", 2020)))).await;
        assert!(matches!(outcome, Outcome::SinkDown { .. }), "{outcome:?}");
        let problem =
            "the client certificate expired on 2020-01-01T00:00:00Z: update the sink with a new certificate";
        assert_eq!((why(&outcome).class, why(&outcome).message.as_str()), (Failure::TLS, problem));
        assert_eq!((receiver.requests().len(), receiver.connections()), (1, connections));
    }
}

#[test]
fn certificates_that_cannot_be_used_name_their_field() {
    let ca = CertificateAuthority::new("own");
    let one = ca.issue("one", 2099);
    let (chain, key) = (one.certificate.pem(), one.key.serialize_pem());
    let other_key = ca.issue("other", 2099).key.serialize_pem();
    let trust = |pem: &str, destination: &str| {
        let config = WebhookSink { ca_certificates: pem.to_owned(), ..config(destination) };
        config.check(&EgressPolicy { allow_http: true, ..EgressPolicy::default() })
    };
    let pair = |chain: &str, key: &str| {
        WebhookSink {
            client_certificate: chain.to_owned(),
            client_key: Some(key.to_owned()),
            ..config("https://example.com/")
        }
        .check(&EgressPolicy::default())
    };
    let both = format!("{chain}{key}");
    let no_certificate = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    let encrypted = key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
    let https = "https://example.com/";
    for (result, field, problem) in [
        (trust("no PEM", https), "ca_certificates", "BEGIN CERTIFICATE"),
        (trust(no_certificate, https), "ca_certificates", "cannot be trusted"),
        (trust(&format!("{chain}{P521}"), https), "ca_certificates", "certificate 2 has an unsupported key"),
        (trust(RSA_1024, https), "ca_certificates", "at least 2048 bits"),
        (trust(&both, https), "ca_certificates", "private key"),
        (trust(&chain, "http://example.com/"), "ca_certificates", "plain http"),
        (pair("", &key), "client_certificate", "is required"),
        (pair("no PEM", &key), "client_certificate", "BEGIN CERTIFICATE"),
        (pair(no_certificate, &key), "client_certificate", "X.509"),
        (pair(&both, &key), "client_certificate", "private key"),
        (pair(&chain, &other_key), "client_key", "does not match webhook.client_certificate"),
        (pair(&chain, &chain), "client_key", "PEM"),
        (pair(&chain, &encrypted), "client_key", "without a passphrase"),
    ] {
        let error = result.unwrap_err();
        assert_eq!(error.field, format!("webhook.{field}"), "{error}");
        assert!(error.problem.contains(problem), "{error}");
    }
    let ca_bundle = ca.certificate.pem() + &CertificateAuthority::new("other").certificate.pem();
    assert_eq!(trust(&ca_bundle, https), Ok(()));
    assert_eq!(trust(RSA_2048, https), Ok(()));
    assert_eq!(pair(&(chain + &ca_bundle), &key), Ok(()));
}
