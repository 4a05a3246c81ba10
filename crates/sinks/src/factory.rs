//! Creates sinks and validates their configurations, using the same rules for both.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use fanfare_environment::Environment;
use fanfare_model::{AccountId, AccountKeys, SinkConfig, Timestamp};
use http::Uri;

use crate::{
    ConfigError, KindSettings, Sink,
    egress::{ConnectionLimits, Connector, EgressBudget, EgressPolicy, NetworkStack, SystemRoots},
    implementation,
    kind::BuildContext,
    memory, settings,
};

/// Creates sinks and validates their configurations. Cheap to clone.
#[derive(Clone)]
pub struct Factory {
    policy: Arc<EgressPolicy>,
    budget: EgressBudget,
    destinations: Destinations,
    environment: Environment,
}

#[derive(Clone)]
enum Destinations {
    /// The real network. The system's CA certificates are loaded when the first sink needs them.
    Network(Arc<OnceLock<SystemRoots>>),
    /// A simulated network, without encryption.
    Simulated(Arc<dyn NetworkStack>),
    Memory(memory::Network),
}

impl Factory {
    /// Creates a factory whose sinks use the real network. `environment` provides the time for signatures and the
    /// randomness for secrets.
    #[must_use]
    pub fn new(policy: EgressPolicy, environment: Environment) -> Self {
        Self::with_destinations(policy, environment, Destinations::Network(Arc::default()))
    }

    /// Creates a factory for simulations, whose webhooks connect over `network` with plain `http`.
    #[must_use]
    pub fn over(network: Arc<dyn NetworkStack>, policy: EgressPolicy, environment: Environment) -> Self {
        Self::with_destinations(policy, environment, Destinations::Simulated(network))
    }

    /// Creates a factory whose sinks record events instead of sending them (see [`memory`]). It validates
    /// configurations in the same way as [`Self::new`].
    #[must_use]
    pub fn in_memory(policy: EgressPolicy, environment: Environment, network: memory::Network) -> Self {
        Self::with_destinations(policy, environment, Destinations::Memory(network))
    }

    fn with_destinations(policy: EgressPolicy, environment: Environment, destinations: Destinations) -> Self {
        let budget = EgressBudget::new(ConnectionLimits::default(), environment.clone());
        Self { policy: Arc::new(policy), budget, destinations, environment }
    }

    /// Sets the connection limits for the sinks that the factory creates from now on.
    #[must_use]
    pub fn with_connection_limits(self, limits: ConnectionLimits) -> Self {
        let budget = EgressBudget::new(limits, self.environment.clone());
        Self { budget, ..self }
    }

    /// Validates the settings in a request without connecting, fills in their defaults, and returns their stored form.
    /// In an update, `stored` is the old configuration.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn configure(
        &self,
        given: KindSettings,
        stored: Option<&SinkConfig>,
    ) -> Result<SinkConfig, ConfigError> {
        let stored = stored.map(settings::decode).transpose()?;
        let mut settings = settings::validate(given, stored.clone())?;
        let kind = implementation(&mut settings);
        kind.complete(stored.as_ref(), &self.environment)?;
        kind.check(&self.policy)?;
        Ok(encode(settings))
    }

    /// Returns `config` with a new signing secret, or `None` if its kind has none. The old secret also signs requests
    /// until `overlap_ends`, if given.
    ///
    /// # Errors
    /// Fails if this binary cannot read the settings.
    pub fn rotate_secret(
        &self,
        config: &SinkConfig,
        overlap_ends: Option<Timestamp>,
    ) -> Result<Option<SinkConfig>, ConfigError> {
        let mut settings = settings::decode(config)?;
        let is_rotated =
            implementation(&mut settings).rotate_secret(overlap_ends, self.environment.random().as_ref());
        Ok(is_rotated.then(|| encode(settings)))
    }

    /// Creates the sink that `config` describes. It connects on its first attempt. `timeout` limits each request.
    ///
    /// # Errors
    /// Fails if the settings are invalid, for example because the egress policy has changed since they were stored.
    pub fn build(
        &self,
        account: AccountId,
        config: &SinkConfig,
        timeout: Duration,
    ) -> Result<Arc<dyn Sink>, ConfigError> {
        self.open(account, settings::decode(config)?, config.account_keys.as_ref(), timeout)
    }

    /// Creates a sink for delivering a test event.
    ///
    /// # Errors
    /// See [`Self::build`].
    pub fn build_for_test_event(
        &self,
        account: AccountId,
        config: &SinkConfig,
        timeout: Duration,
    ) -> Result<Arc<dyn Sink>, ConfigError> {
        let mut settings = settings::decode(config)?;
        implementation(&mut settings).adapt_to_test_event();
        self.open(account, settings, config.account_keys.as_ref(), timeout)
    }

    pub(crate) fn open(
        &self,
        account: AccountId,
        mut settings: KindSettings,
        account_keys: Option<&AccountKeys>,
        timeout: Duration,
    ) -> Result<Arc<dyn Sink>, ConfigError> {
        let kind = implementation(&mut settings);
        if let Destinations::Memory(network) = &self.destinations {
            kind.check(&self.policy)?;
            return Ok(network.sink(&settings::destination(settings)));
        }
        let budget = self.budget.of(account);
        let connect = |origin: &Uri, credentials| match (&self.destinations, origin.scheme_str()) {
            (Destinations::Simulated(network), _) => {
                Connector::over(network.clone(), self.policy.clone(), budget.clone())
            }
            (Destinations::Network(system_roots), Some("https")) => {
                let roots = system_roots.get_or_init(SystemRoots::load);
                Connector::new(self.policy.clone(), budget.clone(), roots.client(credentials))
            }
            (Destinations::Network(_) | Destinations::Memory(_), _) => {
                Connector::without_roots(self.policy.clone(), budget.clone())
            }
        };
        kind.build(&BuildContext {
            policy: &self.policy,
            clock: self.environment.clock().clone(),
            timeout,
            budget: budget.clone(),
            account_keys,
            connect: &connect,
        })
    }
}

fn encode(mut settings: KindSettings) -> SinkConfig {
    let account_keys = implementation(&mut settings).uses_account_keys().then(AccountKeys::default);
    SinkConfig { account_keys, ..settings::encode(settings) }
}
