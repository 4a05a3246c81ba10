//! Shared test fixtures: an HTTP receiver, a fake publisher service, a certificate authority and a polling helper.
//!
//! This crate is only used as a dev-dependency.

mod authority;
mod condition;
mod fake_publisher;
mod receiver;

pub use self::{
    authority::{CertificateAuthority, PemCertificate},
    condition::eventually,
    fake_publisher::{FakePublisher, FakePublisherState, rejection},
    receiver::{ReceivedRequest, Receiver, TestResponse, response_with},
};
