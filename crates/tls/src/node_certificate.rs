//! The node's current certificate and the task that reloads it.

mod renewal;

use std::{fmt, sync::Arc, time::Duration};

use fanfare_environment::Environment;
use jiff::Timestamp;
use parking_lot::RwLock;
use rustls::{
    SignatureScheme,
    client::ResolvesClientCert,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use tokio::{sync::Notify, time::sleep};
use tokio_util::sync::CancellationToken;

use self::renewal::{Notice, Renewal, Trigger};
use crate::{
    files::{CertificateError, CertificateFiles, PemPair},
    validity::Validity,
};

/// How often to check the files. They are compared by content, because swapping a symlink does not change any file's
/// modification time.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The certificate that a node presents. A reload affects new handshakes but not established connections.
pub struct NodeCertificate {
    files: CertificateFiles,
    environment: Environment,
    in_use: RwLock<Arc<InUse>>,
    reload: Notify,
}

struct InUse {
    pair: PemPair,
    certified: Arc<CertifiedKey>,
    validity: Validity,
}

impl NodeCertificate {
    /// Loads the certificate using blocking I/O.
    ///
    /// # Errors
    /// Fails if a file is unreadable, the certificate is not currently valid, or the key does not match it.
    pub fn load(files: CertificateFiles, environment: Environment) -> Result<Self, CertificateError> {
        let pair = files.read()?;
        let (certified, validity) = files.check(&pair, now(&environment))?;
        let in_use = RwLock::new(Arc::new(InUse { pair, certified, validity }));
        Ok(Self { files, environment, in_use, reload: Notify::new() })
    }

    /// Returns the expiry time of the current certificate.
    #[must_use]
    pub fn expires(&self) -> Timestamp {
        self.in_use.read().validity.end
    }

    /// Makes [`Self::keep_current`] reread the files immediately and log the result.
    pub fn reload(&self) {
        self.reload.notify_one();
    }

    /// Reloads the files whenever they change and warns when the certificate nears expiry, until `stop` is cancelled.
    pub async fn keep_current(self: Arc<Self>, stop: CancellationToken) {
        let mut renewal = Renewal::default();
        loop {
            let validity = self.in_use.read().validity;
            let reminder = renewal.remind(validity, now(&self.environment));
            reminder.inspect(|notice| self.log(notice));
            let trigger = tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = self.reload.notified() => Trigger::Requested,
                () = sleep(CHECK_INTERVAL) => Trigger::Regular,
            };
            let files = self.files.clone();
            let read = self.environment.run_blocking(move || files.read()).await;
            renewal.settle(self.replace(read), trigger).inspect(|notice| self.log(notice));
        }
    }

    /// Installs the certificate if it has changed and is valid. Returns whether it was installed.
    fn replace(&self, read: Result<PemPair, CertificateError>) -> Result<bool, CertificateError> {
        let pair = read?;
        if pair == self.in_use.read().pair {
            return Ok(false);
        }
        let (certified, validity) = self.files.check(&pair, now(&self.environment))?;
        *self.in_use.write() = Arc::new(InUse { pair, certified, validity });
        Ok(true)
    }

    fn log(&self, notice: &Notice) {
        let file = self.files.certificate.display();
        let expires = self.in_use.read().validity.end;
        match notice {
            Notice::Replaced => {
                tracing::info!(%file, %expires, "certificate reloaded, using it for new connections");
            }
            Notice::Unchanged => {
                tracing::info!(%file, %expires, "certificate reload requested, but the files have not changed");
            }
            Notice::Rejected(problem) => {
                tracing::error!(%problem, %expires, "failed to reload the certificate, keeping the previous one");
            }
            Notice::Expiring { days_left } => {
                tracing::warn!(%file, %expires, days_left, "certificate expires soon, renew it");
            }
            Notice::Urgent { days_left } => {
                tracing::error!(
                    %file, %expires, days_left,
                    "renew the certificate now, clients cannot connect once it has expired"
                );
            }
        }
    }
}

impl ResolvesServerCert for NodeCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.in_use.read().certified.clone())
    }
}

impl ResolvesClientCert for NodeCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.in_use.read().certified.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl fmt::Debug for NodeCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeCertificate").field("files", &self.files).finish_non_exhaustive()
    }
}

fn now(environment: &Environment) -> Timestamp {
    let unix_ms = i64::try_from(environment.clock().unix_ms()).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(unix_ms).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests;
