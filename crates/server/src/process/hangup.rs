//! SIGHUP: read again what may change while the node runs.

use std::convert::Infallible;

use fanfare_tls::NodeCertificate;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Hangups of this process, which do not end it from now on.
///
/// # Panics
/// If the process may not install signal handlers.
pub(crate) fn hangups() -> Signal {
    signal(SignalKind::hangup()).expect("signal handlers can be installed")
}

/// Reloads the certificate at each hangup.
pub(crate) async fn reload_at(mut hangups: Signal, certificate: Option<&NodeCertificate>) -> Infallible {
    loop {
        if hangups.recv().await.is_none() {
            return std::future::pending().await;
        }
        match certificate {
            Some(certificate) => certificate.reload(),
            None => {
                tracing::info!("got SIGHUP: there is no certificate to reload; other settings need a restart")
            }
        }
    }
}
