//! Reloads the TLS certificate on SIGHUP.

use std::convert::Infallible;

use fanfare_tls::NodeCertificate;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Installs a SIGHUP handler, so that the signal no longer terminates the process.
///
/// # Panics
/// If the handler cannot be installed.
pub(crate) fn hangups() -> Signal {
    signal(SignalKind::hangup()).expect("signal handlers can be installed")
}

/// Reloads the certificate on every SIGHUP.
pub(crate) async fn reload_at(mut hangups: Signal, certificate: Option<&NodeCertificate>) -> Infallible {
    loop {
        if hangups.recv().await.is_none() {
            return std::future::pending().await;
        }
        match certificate {
            Some(certificate) => certificate.reload(),
            None => {
                tracing::info!(
                    "received SIGHUP, but there is no certificate to reload; other settings require a restart"
                )
            }
        }
    }
}
