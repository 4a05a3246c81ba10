//! A certificate authority (CA) for tests.

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};

/// A self-signed CA. Clients trust it only if they are configured with [`Self::pem`].
pub struct CertificateAuthority(CertifiedIssuer<'static, KeyPair>);

/// A PEM-encoded certificate and private key.
#[derive(Clone, Debug)]
pub struct PemCertificate {
    pub certificate: String,
    pub private_key: String,
}

impl CertificateAuthority {
    /// Generates a new CA.
    ///
    /// # Panics
    /// Panics if the system's random number generator fails.
    #[must_use]
    pub fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).expect("an empty name list is valid");
        params.distinguished_name.push(DnType::CommonName, "Fanfare test CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate().expect("failed to generate a key");
        Self(CertifiedIssuer::self_signed(params, key).expect("the certificate parameters are valid"))
    }

    #[must_use]
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// Issues a certificate for `name`, valid from 2020 to the end of 2999.
    #[must_use]
    pub fn sign(&self, name: &str) -> PemCertificate {
        self.sign_until(name, 3000)
    }

    /// Issues a certificate for `name`, valid from 2020 to the start of `year`.
    ///
    /// # Panics
    /// Panics if `name` is not a valid subject alternative name.
    #[must_use]
    pub fn sign_until(&self, name: &str, year: i32) -> PemCertificate {
        let mut params =
            CertificateParams::new(vec![name.to_owned()]).expect("invalid subject alternative name");
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().expect("failed to generate a key");
        let certificate = params.signed_by(&key, &self.0).expect("the certificate parameters are valid");
        PemCertificate { certificate: certificate.pem(), private_key: key.serialize_pem() }
    }
}

impl Default for CertificateAuthority {
    fn default() -> Self {
        Self::new()
    }
}
