//! The location of a stream and the credentials that write to it.
//!
//! The node uses its own credentials (environment, profile, container or instance) to assume the sink's role. If the
//! sink has no role, it uses them directly, provided that the operator allows it. The egress policy applies only to a
//! tenant's `endpoint_override`, because the credential and service endpoints belong to the operator and to AWS.

use std::{
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use aws_config::{BehaviorVersion, Region, SdkConfig, sts::AssumeRoleProvider, timeout::TimeoutConfig};
use aws_sdk_kinesis::{
    Client,
    config::{StalledStreamProtectionConfig, retry::RetryConfig},
};
use fanfare_proto::v1::KinesisSink;
use url::Host;

use super::{
    arn::{StreamArn, role_partition},
    http::{AwsHttpClient, CONNECT_TIMEOUT},
};
use crate::{
    ConfigError, EgressPolicy,
    egress::{BodyVisibility, DialError, EgressProxy, NetworkStack, check_addresses, parse_url},
};

/// The SDK's operation timeout, which bounds credential requests. It exceeds the maximum sink timeout, so it never
/// affects the sink's own requests.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(31);
const SESSION_NAME: &str = "fanfare";

/// The validated settings for accessing a stream.
#[derive(Clone)]
pub(super) struct StreamAccess {
    arn: String,
    region: String,
    role: Option<Role>,
    endpoint: Option<Endpoint>,
    proxy: Option<EgressProxy>,
    node_credentials: NodeCredentials,
}

/// An SDK client and the HTTP client that carries its requests.
pub(super) struct StreamClient {
    pub(super) sdk: Client,
    pub(super) http: AwsHttpClient,
}

#[derive(Clone)]
struct Role {
    arn: String,
    external_id: Option<String>,
}

/// A tenant's custom endpoint and the egress policy that applies to it.
#[derive(Clone)]
struct Endpoint {
    url: String,
    policy: Arc<EgressPolicy>,
    privacy: EndpointPrivacy,
}

impl Endpoint {
    /// Applies the policy to the addresses that the endpoint's host name resolves to.
    fn admit(&self, addresses: &[SocketAddr]) -> Result<(), DialError> {
        check_addresses(&self.policy, addresses)?;
        addresses.iter().for_each(|address| self.privacy.note(&self.policy, address.ip()));
        Ok(())
    }
}

/// Whether the endpoint's responses are hidden. The client does not report which address responded, so they stay hidden
/// once the endpoint has resolved to any private address.
#[derive(Clone, Debug, Default)]
struct EndpointPrivacy(Arc<AtomicBool>);

impl EndpointPrivacy {
    fn note(&self, policy: &EgressPolicy, address: IpAddr) {
        if policy.body_visibility(address) == BodyVisibility::Hidden {
            self.0.store(true, Ordering::Release);
        }
    }
}

/// The source of the node's own credentials.
#[derive(Clone)]
enum NodeCredentials {
    Environment,
    #[cfg(test)]
    Fixed {
        sts_url: String,
    },
}

impl StreamAccess {
    pub(super) fn new(config: &KinesisSink, policy: &EgressPolicy) -> Result<Self, ConfigError> {
        let stream = StreamArn::parse(&config.arn).ok_or_else(|| {
            ConfigError::new(
                "kinesis.arn",
                "is not the ARN of a data stream; write it as arn:aws:kinesis:REGION:ACCOUNT:stream/NAME",
            )
        })?;
        Ok(Self {
            role: role(config, &stream, policy)?,
            endpoint: endpoint(config, policy)?,
            proxy: policy.proxy.clone(),
            region: stream.region.to_owned(),
            arn: config.arn.clone(),
            node_credentials: NodeCredentials::Environment,
        })
    }

    #[cfg(test)]
    pub(super) fn with_fixed_credentials(self, sts_url: String) -> Self {
        Self { node_credentials: NodeCredentials::Fixed { sts_url }, ..self }
    }

    pub(super) fn arn(&self) -> &str {
        &self.arn
    }

    /// Returns whether the sink's owner may see the responses received so far.
    pub(super) fn body_visibility(&self) -> BodyVisibility {
        match &self.endpoint {
            Some(endpoint) if endpoint.privacy.0.load(Ordering::Acquire) => BodyVisibility::Hidden,
            _ => BodyVisibility::Shown,
        }
    }

    /// Creates a client with credentials. It connects on its first request.
    pub(super) async fn connect(&self, network: &Arc<dyn NetworkStack>) -> StreamClient {
        let mut http = AwsHttpClient::new(network.clone(), self.proxy.clone(), Arc::new(|_| Ok(())));
        let base = self.base_config(http.clone()).await;
        let mut config = aws_sdk_kinesis::config::Builder::from(&base);
        if let Some(role) = &self.role {
            let assumed = AssumeRoleProvider::builder(&role.arn).session_name(SESSION_NAME).configure(&base);
            let assumed = match &role.external_id {
                Some(external_id) => assumed.external_id(external_id),
                None => assumed,
            };
            config = config.credentials_provider(assumed.build().await);
        }
        if let Some(endpoint) = self.endpoint.clone() {
            config = config.endpoint_url(&endpoint.url);
            http = AwsHttpClient::new(
                network.clone(),
                None,
                Arc::new(move |addresses| endpoint.admit(addresses)),
            );
        }
        StreamClient { sdk: Client::from_conf(config.http_client(http.clone()).build()), http }
    }

    async fn base_config(&self, http: AwsHttpClient) -> SdkConfig {
        let timeouts =
            TimeoutConfig::builder().connect_timeout(CONNECT_TIMEOUT).operation_timeout(OPERATION_TIMEOUT);
        let loader = aws_config::defaults(BehaviorVersion::latest())
            .region(Region::new(self.region.clone()))
            .http_client(http)
            .retry_config(RetryConfig::disabled())
            .timeout_config(timeouts.build())
            .stalled_stream_protection(StalledStreamProtectionConfig::disabled());
        match &self.node_credentials {
            NodeCredentials::Environment => loader.load().await,
            #[cfg(test)]
            NodeCredentials::Fixed { sts_url } => {
                let credentials =
                    aws_sdk_kinesis::config::Credentials::new("AKID", "secret", None, None, "fixed");
                loader.credentials_provider(credentials).endpoint_url(sts_url).load().await
            }
        }
    }
}

fn role(
    config: &KinesisSink,
    stream: &StreamArn<'_>,
    policy: &EgressPolicy,
) -> Result<Option<Role>, ConfigError> {
    let arn = &config.role_arn;
    if arn.is_empty() {
        return no_role(config, policy);
    }
    if role_partition(arn) != Some(stream.partition) {
        return Err(ConfigError::new(
            "kinesis.role_arn",
            format!(
                "is not the ARN of an IAM role in the stream's AWS partition; write it as arn:{}:iam::ACCOUNT:role/NAME",
                stream.partition
            ),
        ));
    }
    if config.external_id.as_ref().is_some_and(|id| !is_external_id(id)) {
        return Err(ConfigError::new(
            "kinesis.external_id",
            "must be 2 to 1224 characters long and contain only letters, digits and + = , . @ : / - _",
        ));
    }
    Ok(Some(Role { arn: arn.clone(), external_id: config.external_id.clone() }))
}

/// Rejects a missing role unless the operator allows the node's credentials, because the tenant may not be authorized
/// to write to the stream.
fn no_role(config: &KinesisSink, policy: &EgressPolicy) -> Result<Option<Role>, ConfigError> {
    if config.external_id.is_some() {
        return Err(ConfigError::new(
            "kinesis.external_id",
            "is only used to assume a role; set role_arn too or leave it out",
        ));
    }
    if !policy.allow_node_credentials {
        return Err(ConfigError::new(
            "kinesis.role_arn",
            "is required: specify a role in the stream's account that trusts this node, preferably with an \
                      external_id, or ask the operator to set sinks.kinesis.allow_node_credentials",
        ));
    }
    Ok(None)
}

fn is_external_id(id: &str) -> bool {
    (2..=1224).contains(&id.len())
        && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+=,.@:/-_".contains(&byte))
}

fn endpoint(config: &KinesisSink, policy: &EgressPolicy) -> Result<Option<Endpoint>, ConfigError> {
    if config.endpoint_override.is_empty() {
        return Ok(None);
    }
    let wrong = |problem| ConfigError::new("kinesis.endpoint_override", problem);
    if policy.proxy.is_some() {
        let problem = "is not supported because this deployment's sinks use a proxy; remove it";
        return Err(wrong(problem.to_owned()));
    }
    let url = parse_url(&config.endpoint_override, policy).map_err(|error| wrong(error.to_string()))?;
    if !url.username().is_empty() || url.password().is_some() || url.query().is_some() || url.path() != "/" {
        return Err(wrong("has more than scheme, host and port; write it as https://host:port".to_owned()));
    }
    let privacy = EndpointPrivacy::default();
    match url.host() {
        Some(Host::Ipv4(address)) => privacy.note(policy, address.into()),
        Some(Host::Ipv6(address)) => privacy.note(policy, address.into()),
        Some(Host::Domain(_)) | None => {}
    }
    let url = url.as_str().trim_end_matches('/').to_owned();
    Ok(Some(Endpoint { url, policy: Arc::new(policy.clone()), privacy }))
}
