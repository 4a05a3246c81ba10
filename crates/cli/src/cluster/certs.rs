//! `fanfare cluster certs`: creates a certificate authority (CA) and the certificates that nodes use for mutual TLS.

use std::{
    collections::BTreeSet,
    error::Error,
    fs::{self, DirBuilder, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject};

use crate::{
    failure::{Exit, Failure},
    output::Output,
};

const YEAR: Duration = Duration::from_hours(365 * 24);
/// Certificates are backdated by this much, so that nodes with a slow clock accept them.
const CLOCK_SKEW: Duration = Duration::from_hours(1);

#[derive(Args, Debug)]
pub struct CertsArguments {
    /// The host in each node's cluster.address; join hosts with commas to share one certificate between nodes
    #[arg(value_name = "HOST[,HOST...]", required = true, value_parser = parse_hosts)]
    nodes: Vec<Hosts>,
    /// Directory for the CA and the certificates
    #[arg(long, default_value = "certificates")]
    dir: PathBuf,
}

/// The DNS names or IP addresses of one certificate. The first one names its directory.
type Hosts = Vec<String>;

fn parse_hosts(text: &str) -> Result<Hosts, String> {
    let parse = |host: &str| match ServerName::try_from(host) {
        Ok(_) => Ok(host.to_owned()),
        Err(_) => Err(format!("{host:?} must be a DNS name or an IP address, without a port")),
    };
    text.split(',').map(parse).collect()
}

/// Writes `tls.crt`, `tls.key` and `ca.crt` to a new directory for each node, and prints the directories.
pub(super) fn run(arguments: &CertsArguments, output: Output) -> Result<(), Failure> {
    let CertsArguments { nodes, dir } = arguments;
    // Host names are case-insensitive, and so are some file systems.
    let mut seen = BTreeSet::new();
    if let Some(hosts) = nodes.iter().find(|hosts| !seen.insert(hosts[0].to_ascii_lowercase())) {
        let message = format!("{} is the first host of more than one certificate", hosts[0]);
        return Err(Failure::usage(message, "list each node once"));
    }
    if let Some(existing) = nodes.iter().map(|hosts| dir.join(&hosts[0])).find(|path| path.exists()) {
        let hint = "to renew the certificate, move that directory away and run the command again";
        return Err(Failure::new(Exit::Conflict, format!("{} already exists", existing.display()), hint));
    }
    let failed = |error| {
        Failure::new(Exit::Failed, format!("cannot create certificates in {}: {error}", dir.display()), "")
    };
    let ca = CertificateAuthority::open(dir).map_err(failed)?;
    for hosts in nodes {
        let directory = dir.join(&hosts[0]);
        ca.issue(hosts, &directory).map_err(failed)?;
        let directory = directory.display().to_string();
        if output.is_json() {
            output.object(&serde_json::json!({ "directory": directory, "hosts": hosts }))?;
        } else {
            output.line(&directory)?;
        }
    }
    Ok(())
}

struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl CertificateAuthority {
    /// Loads the CA in `dir`, or creates it if neither `ca.crt` nor `ca.key` exists.
    fn open(dir: &Path) -> Result<Self, Box<dyn Error>> {
        // Rebuilding the issuer from fixed parameters avoids linking an X.509 parser. `issue` verifies the result.
        let mut params = params("Fanfare peers", Vec::new(), 10 * YEAR)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let (certificate_file, key_file) = (dir.join("ca.crt"), dir.join("ca.key"));
        if !certificate_file.exists() && !key_file.exists() {
            let key = KeyPair::generate()?;
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
            write_new(&key_file, 0o600, &key.serialize_pem())?;
            write_new(&certificate_file, 0o644, &params.self_signed(&key)?.pem())?;
        }
        let read =
            |path: &Path| fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()));
        let key =
            KeyPair::from_pem(&read(&key_file)?).map_err(|error| format!("ca.key is invalid: {error}"))?;
        Ok(Self { issuer: Issuer::new(params, key), pem: read(&certificate_file)? })
    }

    fn issue(&self, hosts: &[String], directory: &Path) -> Result<(), Box<dyn Error>> {
        let key = KeyPair::generate()?;
        let mut params = params("Fanfare node", hosts.to_vec(), YEAR)?;
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&key, &self.issuer)?;
        verify(certificate.der(), &self.pem).map_err(|error| {
            format!("ca.crt and ca.key are not a matching pair that this command created ({error})")
        })?;
        DirBuilder::new().mode(0o700).create(directory)?;
        write_new(&directory.join("tls.key"), 0o600, &key.serialize_pem())?;
        write_new(&directory.join("tls.crt"), 0o644, &certificate.pem())?;
        Ok(write_new(&directory.join("ca.crt"), 0o644, &self.pem)?)
    }
}

fn params(name: &str, hosts: Hosts, lifetime: Duration) -> Result<CertificateParams, rcgen::Error> {
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(UnixTime::now().as_secs());
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (now - CLOCK_SKEW, now + lifetime);
    Ok(params)
}

/// Checks that a node that trusts `ca_pem` accepts `certificate` from both clients and servers.
fn verify(certificate: &CertificateDer<'_>, ca_pem: &str) -> Result<(), Box<dyn Error>> {
    let ca = CertificateDer::from_pem_slice(ca_pem.as_bytes())?;
    let (anchors, algorithms) = ([webpki::anchor_from_trusted_cert(&ca)?], webpki::ALL_VERIFICATION_ALGS);
    let certificate = webpki::EndEntityCert::try_from(certificate)?;
    for usage in [webpki::KeyUsage::client_auth(), webpki::KeyUsage::server_auth()] {
        certificate.verify_for_usage(algorithms, &anchors, &[], UnixTime::now(), usage, None, None)?;
    }
    Ok(())
}

fn write_new(path: &Path, mode: u32, contents: &str) -> io::Result<()> {
    OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?.write_all(contents.as_bytes())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::terminal::Format;

    fn certs(dir: &Path, nodes: &[&str]) -> Result<(), Failure> {
        let nodes = nodes.iter().map(|hosts| parse_hosts(hosts).unwrap()).collect();
        run(&CertsArguments { nodes, dir: dir.to_owned() }, Output::new(Format::Table))
    }

    #[test]
    fn a_later_run_reuses_the_ca_and_overwrites_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let read = |file: &str| fs::read_to_string(dir.path().join(file)).unwrap();
        certs(dir.path(), &["a"]).unwrap();
        let (ca, key) = (read("ca.crt"), read("a/tls.key"));

        assert_eq!(certs(dir.path(), &["b", "a"]).unwrap_err().exit(), Exit::Conflict);
        certs(dir.path(), &["b,10.0.0.1"]).unwrap();

        assert_eq!((read("b/ca.crt"), read("a/tls.key")), (ca.clone(), key));
        let certificate = CertificateDer::from_pem_slice(read("b/tls.crt").as_bytes()).unwrap();
        verify(&certificate, &ca).unwrap();
        let certificate = webpki::EndEntityCert::try_from(&certificate).unwrap();
        let is_for =
            |host: &str| certificate.verify_is_valid_for_subject_name(&host.try_into().unwrap()).is_ok();
        assert_eq!(["a", "b", "10.0.0.1"].map(is_for), [false, true, true]);
        for key in ["ca.key", "b/tls.key"] {
            assert_eq!(fs::metadata(dir.path().join(key)).unwrap().permissions().mode() & 0o777, 0o600);
        }
    }

    #[test]
    fn a_wrong_or_missing_ca_key_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        certs(dir.path(), &["a"]).unwrap();
        fs::write(dir.path().join("ca.key"), KeyPair::generate().unwrap().serialize_pem()).unwrap();
        assert!(certs(dir.path(), &["b"]).unwrap_err().summary().contains("not a matching pair"));
        fs::remove_file(dir.path().join("ca.key")).unwrap();
        assert!(certs(dir.path(), &["b"]).unwrap_err().summary().contains("ca.key: No such file"));
        assert!(!dir.path().join("b").exists());
    }

    #[test]
    fn a_repeated_host_is_rejected_before_anything_is_written() {
        let dir = tempfile::tempdir().unwrap();
        for nodes in [["a", "a"], ["a,b", "A,c"]] {
            assert_eq!(certs(dir.path(), &nodes).unwrap_err().exit(), Exit::Usage);
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        }
    }

    #[test]
    fn hosts_cannot_contain_ports_or_paths() {
        for invalid in ["", "a,", "a:7071", "../a", ".."] {
            assert!(parse_hosts(invalid).is_err(), "{invalid}");
        }
    }
}
