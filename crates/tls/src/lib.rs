//! Loads and validates this node's TLS certificates, and reloads them when their PEM files change.
//!
//! [`NodeCertificate`] is a rustls certificate resolver, so every handshake uses the current certificate. Invalid files
//! never replace a valid certificate.

mod files;
mod mutual;
mod node_certificate;
mod validity;

pub use self::{
    files::{CertificateError, CertificateFiles},
    mutual::{CaFileError, MutualTls},
    node_certificate::NodeCertificate,
};
