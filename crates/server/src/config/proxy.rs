//! Settings for the egress proxy. Its credentials are never displayed.

use std::{fmt, fs, path::PathBuf};

use fanfare_model::Secret;
use fanfare_sinks::EgressProxy;
use serde::{Deserialize, Serialize, Serializer};

use super::error::ConfigError;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ProxyConfig {
    /// The HTTP proxy for all sink connections. Empty if there is none.
    pub(crate) url: ProxyUrl,
    /// A file that contains `USER:PASSWORD` for the proxy. Empty if there is none.
    pub(crate) credentials_file: PathBuf,
    /// Lets the proxy resolve destination names, so that it decides which addresses sinks can reach.
    pub(crate) resolves_names: bool,
}

/// A URL whose user info is redacted when it is displayed.
#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(transparent)]
pub(crate) struct ProxyUrl(String);

impl ProxyConfig {
    /// Returns the proxy with its credentials, if one is configured.
    ///
    /// # Errors
    /// If the URL is invalid or the credentials file cannot be read.
    pub(crate) fn read(&self) -> Result<Option<EgressProxy>, ConfigError> {
        if self.url.0.is_empty() {
            return Ok(None);
        }
        let invalid = |key: &str, problem: String| ConfigError::Parse { origin: key.to_owned(), problem };
        let proxy = EgressProxy::new(&self.url.0);
        let mut proxy = proxy.map_err(|error| invalid("sinks.proxy.url", error.to_string()))?;
        if !self.credentials_file.as_os_str().is_empty() {
            let path = self.credentials_file.display().to_string();
            let credentials = fs::read_to_string(&self.credentials_file).map_err(|error| {
                invalid("sinks.proxy.credentials_file", format!("cannot read {path}: {error}"))
            })?;
            proxy = proxy.with_credentials(&Secret::new(credentials.trim_end().to_owned()));
        }
        Ok(Some(if self.resolves_names { proxy.resolving_names() } else { proxy }))
    }
}

impl fmt::Display for ProxyUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((before, host)) = self.0.rsplit_once('@') else { return f.write_str(&self.0) };
        let scheme = before.split_once("://").map_or("", |(scheme, _)| scheme);
        write!(f, "{scheme}://***@{host}")
    }
}

impl fmt::Debug for ProxyUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for ProxyUrl {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
