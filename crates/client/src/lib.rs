//! The Rust client for Fanfare. A [`Client`] holds one connection to a node and one account's API key.
//!
//! Clients are cheap to clone, and clones share the connection. [`Client::request`] gives a unary call its deadline.
//!
//! Any node in a cluster can serve any call. A client with several addresses fails over when its node goes down, and
//! moves its publish streams to the partition leader.

mod connector;
mod event_builder;
mod leader_search;
mod publish_stream;
mod retries;
mod tls;

use std::time::Duration;

use fanfare_proto::{
    cloudevents::v1::CloudEvent,
    v1::{
        self, account_service_client::AccountServiceClient, activity_service_client::ActivityServiceClient,
        api_key_service_client::ApiKeyServiceClient, cluster_service_client::ClusterServiceClient,
        dead_letter_service_client::DeadLetterServiceClient,
        event_type_service_client::EventTypeServiceClient, publisher_service_client::PublisherServiceClient,
        reader_service_client::ReaderServiceClient, schema_service_client::SchemaServiceClient,
        sink_service_client::SinkServiceClient, subscription_service_client::SubscriptionServiceClient,
    },
};
use tonic::{
    Request, Status, Streaming,
    metadata::{Ascii, MetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint},
};

use self::connector::NodeConnector;
pub use event_builder::{DEFAULT_SOURCE, EventBuilder};
pub use publish_stream::{Acknowledgement, PublishStream, Stored};
pub use retries::Wait;
pub use tls::TlsError;

/// The maximum response size, which allows for 4 MiB of events plus overhead.
const MESSAGE_BYTES_MAX: usize = 8 << 20;
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
const FRAME_BYTES: u32 = 1 << 20;
/// While calls are open, a dead host is detected within the keepalive interval plus the keepalive timeout.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// An authenticated channel for use with the generated gRPC clients.
pub type Service = InterceptedService<Channel, Authorization>;

/// Connection options.
#[derive(Clone, Debug)]
pub struct Options {
    /// `https://HOST:PORT`, or `http://HOST:PORT` for plaintext. Separate several nodes with commas. The client
    /// connects to any of them, and fails over to the next responsive node if the connection breaks.
    pub addr: String,
    /// PEM-encoded CA certificates to trust instead of the system's.
    pub ca_pem: Option<String>,
    /// The API key, sent as `authorization: Bearer`. If `None`, the header is omitted.
    pub key: Option<String>,
    /// The timeout for a unary call.
    pub timeout: Duration,
}

/// An error from connecting to a node.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("{addr:?} is not a valid node address")]
    Address { addr: String },
    #[error("the addresses {addr:?} mix http and https")]
    MixedSchemes { addr: String },
    #[error("the API key contains invalid characters")]
    Key,
    #[error("the CA file is not a valid list of PEM certificates")]
    InvalidCaFile,
    #[error("cannot connect to {addr}")]
    Unreachable { addr: String, source: tonic::transport::Error },
    #[error("cannot connect to {addr}: the server requires TLS")]
    Encrypted { addr: String },
    #[error("cannot connect to {addr}: the server did not respond like a Fanfare node")]
    UnexpectedResponse { addr: String },
    #[error("cannot connect to {addr}")]
    Tls { addr: String, source: TlsError },
}

/// A connection to a node.
#[derive(Clone, Debug)]
pub struct Client {
    connector: NodeConnector,
    channel: Channel,
    authorization: Authorization,
    timeout: Duration,
}

impl Client {
    /// Connects immediately, so that a wrong address is reported here and not by the first call.
    ///
    /// The API key is only sent with calls. For an `https` address, it is never sent before the server's certificate
    /// has been verified.
    pub async fn connect(options: Options) -> Result<Self, ConnectError> {
        let authorization = Authorization::new(options.key.as_deref())?;
        let connector = NodeConnector::new(&options)?;
        let channel = connector.connect().await?;
        Ok(Self { connector, channel, authorization, timeout: options.timeout })
    }

    /// Returns a client that shares this connection but uses another API key.
    pub fn with_key(&self, key: &str) -> Result<Self, ConnectError> {
        Ok(Self { authorization: Authorization::new(Some(key))?, ..self.clone() })
    }

    /// Returns a client with its own connection, which opens on first use. It tries the next node first, if there are
    /// several.
    #[must_use]
    pub fn elsewhere(&self) -> Self {
        Self { channel: self.connector.connect_elsewhere(), ..self.clone() }
    }

    /// Returns one client per configured node, or none if there is only one node.
    fn per_node(&self) -> impl Iterator<Item = Self> {
        self.connector.per_node().map(|connector| Self {
            channel: connector.connect_lazily(),
            connector,
            ..self.clone()
        })
    }

    /// Publishes one event and waits for it to commit. Retrying with the same id and source is safe.
    pub async fn publish(&self, event: CloudEvent) -> Result<v1::PublishResponse, Status> {
        let request = self.request(v1::PublishRequest { event: Some(event) });
        Ok(self.publisher().publish(request).await?.into_inner())
    }

    /// Publishes a batch of events and returns one result per event, in order.
    pub async fn publish_batch(
        &self,
        events: Vec<CloudEvent>,
    ) -> Result<Vec<Result<Stored, Status>>, Status> {
        let request = self.request(v1::PublishBatchRequest { events });
        let response = self.publisher().publish_batch(request).await?.into_inner();
        Ok(response.results.into_iter().map(publish_stream::outcome).collect())
    }

    /// Opens a [`PublishStream`] for publishing many events in order.
    pub async fn publish_stream(&self) -> Result<PublishStream, Status> {
        PublishStream::open(self.clone()).await
    }

    /// Reads stored events and, if the request sets `follow`, continues with new ones.
    pub async fn read_events(
        &self,
        request: v1::ReadEventsRequest,
    ) -> Result<Streaming<v1::ReadEventsResponse>, Status> {
        Ok(self.reader().read_events(request).await?.into_inner())
    }

    /// Wraps `message` in a request with this client's timeout.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(self.timeout);
        request
    }

    /// Generates a `request_id`. Retries that use the same id are executed only once.
    #[must_use]
    pub fn request_id() -> String {
        uuid::Uuid::now_v7().to_string()
    }

    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns the underlying channel, for calls that need a custom codec.
    #[must_use]
    pub fn service(&self) -> Service {
        InterceptedService::new(self.channel.clone(), self.authorization.clone())
    }

    #[must_use]
    pub fn publisher(&self) -> PublisherServiceClient<Service> {
        PublisherServiceClient::new(self.service()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    #[must_use]
    pub fn reader(&self) -> ReaderServiceClient<Service> {
        ReaderServiceClient::new(self.service()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    #[must_use]
    pub fn event_types(&self) -> EventTypeServiceClient<Service> {
        EventTypeServiceClient::new(self.service()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    #[must_use]
    pub fn schemas(&self) -> SchemaServiceClient<Service> {
        SchemaServiceClient::new(self.service()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    #[must_use]
    pub fn sinks(&self) -> SinkServiceClient<Service> {
        SinkServiceClient::new(self.service()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    #[must_use]
    pub fn subscriptions(&self) -> SubscriptionServiceClient<Service> {
        SubscriptionServiceClient::new(self.service()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    #[must_use]
    pub fn accounts(&self) -> AccountServiceClient<Service> {
        AccountServiceClient::new(self.service()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    #[must_use]
    pub fn cluster(&self) -> ClusterServiceClient<Service> {
        ClusterServiceClient::new(self.service()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    #[must_use]
    pub fn api_keys(&self) -> ApiKeyServiceClient<Service> {
        ApiKeyServiceClient::new(self.service()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    #[must_use]
    pub fn activity(&self) -> ActivityServiceClient<Service> {
        ActivityServiceClient::new(self.service()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    #[must_use]
    pub fn dead_letters(&self) -> DeadLetterServiceClient<Service> {
        DeadLetterServiceClient::new(self.service()).max_decoding_message_size(MESSAGE_BYTES_MAX)
    }
}

/// An interceptor that adds the API key to each call.
#[derive(Clone, Debug)]
pub struct Authorization {
    bearer: Option<MetadataValue<Ascii>>,
}

impl Authorization {
    fn new(key: Option<&str>) -> Result<Self, ConnectError> {
        let bearer = key.map(|key| format!("Bearer {key}").parse::<MetadataValue<Ascii>>()).transpose();
        let mut bearer = bearer.map_err(|_| ConnectError::Key)?;
        if let Some(bearer) = &mut bearer {
            // Keeps the key out of debug output and header compression tables.
            bearer.set_sensitive(true);
        }
        Ok(Self { bearer })
    }
}

impl Interceptor for Authorization {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(bearer) = &self.bearer {
            request.metadata_mut().insert("authorization", bearer.clone());
        }
        Ok(request)
    }
}

fn endpoint(addr: &str) -> Result<Endpoint, ConnectError> {
    let invalid = || ConnectError::Address { addr: addr.to_owned() };
    let with_scheme = if addr.contains("://") { addr.to_owned() } else { format!("http://{addr}") };
    let endpoint = Endpoint::from_shared(with_scheme).map_err(|_| invalid())?;
    if !matches!(endpoint.uri().scheme_str(), Some("http" | "https"))
        || endpoint.uri().host().is_none_or(str::is_empty)
    {
        return Err(invalid());
    }
    Ok(endpoint
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT))
}

#[cfg(test)]
mod tests;
