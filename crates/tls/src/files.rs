//! Reads and validates certificate and private key files.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use jiff::Timestamp;
use rustls::{
    Error,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};

use crate::validity::Validity;

/// Far larger than a typical certificate chain, which is a few KiB.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The paths to a certificate and its private key.
#[derive(Clone, Debug)]
pub struct CertificateFiles {
    /// The configuration section that contains `certificate` and `private_key`. Used in error messages.
    pub section: &'static str,
    /// A PEM file with the node's certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// An unencrypted PEM file.
    pub private_key: PathBuf,
}

/// The contents of both files.
#[derive(PartialEq, Eq)]
pub(crate) struct PemPair {
    certificate: Vec<u8>,
    private_key: Vec<u8>,
}

/// An error from loading a certificate or key. The message names the setting, the file and the problem.
#[derive(Debug, thiserror::Error)]
#[error("{section}.{setting} = {path}: {kind}")]
pub struct CertificateError {
    section: &'static str,
    setting: &'static str,
    path: PathBuf,
    kind: CertificateErrorKind,
}

#[derive(Debug, thiserror::Error)]
enum CertificateErrorKind {
    #[error("the file cannot be read: {0}")]
    Unreadable(io::Error),
    #[error("the file contains no PEM certificate")]
    NoCertificate,
    #[error("the certificate is malformed: {0}")]
    Malformed(webpki::Error),
    #[error("the certificate expired at {0}")]
    Expired(Timestamp),
    #[error("the certificate is not valid before {0}; check this machine's clock")]
    NotYetValid(Timestamp),
    #[error("the file contains no PEM private key (if the key is encrypted, decrypt it with `openssl pkey`)")]
    NoPrivateKey,
    #[error("the private key cannot be used: {0}")]
    UnusableKey(Error),
    #[error("the private key does not match the certificate {0}")]
    Mismatch(PathBuf),
}

impl CertificateFiles {
    /// Reads both files using blocking I/O.
    pub(crate) fn read(&self) -> Result<PemPair, CertificateError> {
        let certificate = read(&self.certificate)
            .map_err(|error| self.bad_certificate(CertificateErrorKind::Unreadable(error)))?;
        let private_key = read(&self.private_key)
            .map_err(|error| self.bad_private_key(CertificateErrorKind::Unreadable(error)))?;
        Ok(PemPair { certificate, private_key })
    }

    /// Parses the pair, and checks that the certificate is valid at `now` and matches the key.
    pub(crate) fn check(
        &self,
        pair: &PemPair,
        now: Timestamp,
    ) -> Result<(Arc<CertifiedKey>, Validity), CertificateError> {
        let chain: Vec<_> = CertificateDer::pem_slice_iter(&pair.certificate)
            .collect::<Result<_, _>>()
            .map_err(|_| self.bad_certificate(CertificateErrorKind::NoCertificate))?;
        let first = chain.first().ok_or_else(|| self.bad_certificate(CertificateErrorKind::NoCertificate))?;
        let validity = Validity::of(first)
            .map_err(|error| self.bad_certificate(CertificateErrorKind::Malformed(error)))?;
        if now > validity.end {
            return Err(self.bad_certificate(CertificateErrorKind::Expired(validity.end)));
        }
        if now < validity.start {
            return Err(self.bad_certificate(CertificateErrorKind::NotYetValid(validity.start)));
        }
        let key = PrivateKeyDer::from_pem_slice(&pair.private_key)
            .map_err(|_| self.bad_private_key(CertificateErrorKind::NoPrivateKey))?;
        let certified = CertifiedKey::from_der(chain, key, &ring::default_provider());
        let certified = certified.map_err(|error| {
            self.bad_private_key(match error {
                Error::InconsistentKeys(_) => CertificateErrorKind::Mismatch(self.certificate.clone()),
                other => CertificateErrorKind::UnusableKey(other),
            })
        })?;
        Ok((Arc::new(certified), validity))
    }

    fn bad_certificate(&self, kind: CertificateErrorKind) -> CertificateError {
        let path = self.certificate.clone();
        CertificateError { section: self.section, setting: "certificate", path, kind }
    }

    fn bad_private_key(&self, kind: CertificateErrorKind) -> CertificateError {
        let path = self.private_key.clone();
        CertificateError { section: self.section, setting: "private_key", path, kind }
    }
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut contents = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut contents)?;
    Ok(contents)
}
