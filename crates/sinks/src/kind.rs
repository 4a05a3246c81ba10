//! The trait that each kind of sink implements.

use std::{sync::Arc, time::Duration};

use fanfare_environment::{Clock, Environment, Random};
use fanfare_model::{AccountKeys, Timestamp};
use fanfare_proto::v1::sink::Kind;
use http::Uri;

use crate::{
    ConfigError, EgressPolicy, Sink,
    egress::{AccountBudget, Connector, TlsCredentials},
    http_client::HttpClient,
};

/// A kind of sink, implemented by its settings message in `sink.proto`.
///
/// The `settings` module enforces everything that the message's field options declare, so a kind adds only what they
/// cannot express.
pub(crate) trait SinkKind {
    /// Validates the settings without connecting. Runs before they are stored.
    fn check(&self, policy: &EgressPolicy) -> Result<(), ConfigError>;

    /// Creates the sink without connecting. It must repeat the policy checks, because the operator may have changed the
    /// policy since the settings were stored.
    fn build(&self, context: &BuildContext<'_>) -> Result<Arc<dyn Sink>, ConfigError>;

    /// Fills in defaults and output-only fields before [`Self::check`]. In an update, `stored` holds the old settings.
    fn complete(&mut self, _stored: Option<&Kind>, _environment: &Environment) -> Result<(), ConfigError> {
        Ok(())
    }

    /// Returns true if the sink needs [`BuildContext::account_keys`].
    fn uses_account_keys(&self) -> bool {
        false
    }

    /// Generates a new signing secret, and keeps the old one until `overlap_ends`, if given. Returns false if the kind
    /// has no signing secret.
    fn rotate_secret(&mut self, _overlap_ends: Option<Timestamp>, _random: &dyn Random) -> bool {
        false
    }

    /// Removes settings that a test event cannot satisfy.
    fn adapt_to_test_event(&mut self) {}
}

/// Everything that a sink needs besides its settings.
pub(crate) struct BuildContext<'a> {
    pub(crate) policy: &'a EgressPolicy,
    pub(crate) clock: Arc<dyn Clock>,
    /// The timeout for a whole request.
    pub(crate) timeout: Duration,
    pub(crate) budget: AccountBudget,
    pub(crate) account_keys: Option<&'a AccountKeys>,
    pub(crate) connect: &'a dyn Fn(&Uri, TlsCredentials) -> Connector,
}

impl BuildContext<'_> {
    /// Returns a client for `origin` that enforces the egress policy, the connection budget and the timeout.
    pub(crate) fn http_client(&self, origin: &Uri, credentials: TlsCredentials) -> HttpClient {
        HttpClient::new((self.connect)(origin, credentials), origin.clone(), self.timeout, self.clock.clone())
    }
}
