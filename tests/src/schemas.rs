//! Schemas and data that exhaust the CPU time, memory or stack of a validator, and requests that use them.

use anyhow::Context;
use fanfare_proto::v1::{
    Compatibility, CreateEventTypeRequest, CreateSchemaRequest, CreateSchemaVersionRequest,
    CreateSubscriptionRequest, EventType, Schema, Selector, Sink, Subscription, WebhookSink,
    selector::Version, sink::Kind,
};
use serde_json::{Map, Value, json};
use tonic::Status;

use crate::client::Client;

impl Client {
    pub async fn create_schema(&self, id: &str, document: &Value) -> Result<(), Status> {
        self.create_schema_with(id, document, Compatibility::Backward).await
    }

    async fn create_schema_with(
        &self,
        id: &str,
        document: &Value,
        rule: Compatibility,
    ) -> Result<(), Status> {
        let schema = Schema {
            id: id.into(),
            document: document.to_string(),
            compatibility: rule.into(),
            ..Schema::default()
        };
        let request = CreateSchemaRequest { schema: Some(schema), ..Default::default() };
        self.library().schemas().create_schema(self.library().request(request)).await.map(drop)
    }

    /// Adds a version, even if it breaks a pinned subscription.
    pub async fn add_schema_version(&self, id: &str, document: &Value) -> Result<(), Status> {
        let (schema_id, document) = (id.into(), document.to_string());
        let request = CreateSchemaVersionRequest { schema_id, document, force: true, ..Default::default() };
        self.library().schemas().create_schema_version(self.library().request(request)).await.map(drop)
    }

    /// Creates a schema that accepts any new version, and an event type with the same name that uses it.
    pub async fn create_type_with_schema(&self, name: &str, document: &Value) -> Result<(), Status> {
        self.create_schema_with(name, document, Compatibility::None).await?;
        let event_type = EventType { name: name.into(), schema_id: name.into(), ..EventType::default() };
        let request = CreateEventTypeRequest { event_type: Some(event_type), ..Default::default() };
        self.library().event_types().create_event_type(self.library().request(request)).await.map(drop)
    }

    /// Creates a webhook sink for `url` and subscribes it at a schema version. Returns the subscription ID.
    pub async fn subscribe_pinned(
        &self,
        event_type: &str,
        version: u32,
        url: &str,
    ) -> anyhow::Result<String> {
        let webhook = WebhookSink { destination: url.into(), ..WebhookSink::default() };
        let sink_id =
            self.create_sink(Sink { kind: Some(Kind::Webhook(webhook)), ..Sink::default() }).await?;
        let selectors =
            vec![Selector { r#type: event_type.into(), version: Some(Version::SchemaVersion(version)) }];
        let subscription = Some(Subscription { sink_id, selectors, ..Subscription::default() });
        let request =
            self.library().request(CreateSubscriptionRequest { subscription, ..Default::default() });
        let created = self.library().subscriptions().create_subscription(request).await?.into_inner();
        Ok(created.subscription.context("the created subscription")?.id)
    }
}

/// Builds the definitions `d0`, `d1` and so on. `link` wraps a reference to the next one, and `last` ends the chain.
pub fn chain(links: usize, link: impl Fn(Value) -> Value, last: Value) -> Value {
    let next = |number: usize| link(json!({ "$ref": format!("#/$defs/d{}", number + 1) }));
    let definitions = (0..links).map(next).chain([last]).zip(0..);
    let definitions: Map<_, _> = definitions.map(|(schema, number)| (format!("d{number}"), schema)).collect();
    json!({ "$ref": "#/$defs/d0", "$defs": definitions })
}

/// Nests `keyword` 840 levels deep, which takes more stack to compile than a runtime thread has.
#[must_use]
pub fn deeply_nested(keyword: &str) -> Value {
    chain(7, |next| (0..120).fold(next, |inner, _| json!({ keyword: inner })), json!({}))
}

/// Builds resources that all refer to each other. The library compiles them once per path.
#[must_use]
pub fn id_clique(size: usize) -> Value {
    let references =
        Map::from_iter((0..size).map(|to| (format!("p{to}"), json!({ "$ref": format!("r{to}") }))));
    let resource =
        |number| (format!("d{number}"), json!({ "$id": format!("r{number}"), "properties": references }));
    json!({ "$id": "https://a.example/root", "$ref": "r0", "$defs": Map::from_iter((0..size).map(resource)) })
}

/// Builds a schema that takes `2^levels` steps to reject a number, but accepts a string immediately.
#[must_use]
pub fn exponential(levels: usize) -> Value {
    chain(levels, |next| json!({ "anyOf": [next, next] }), json!({ "type": "string" }))
}

/// Builds a schema whose combinations of alternatives are too many to compare with those of another `prefix`.
#[must_use]
pub fn alternatives(prefix: &str) -> Value {
    let requiring = |name: String| json!({ "type": "object", "properties": { &name: { "type": "string" } }, "required": [name] });
    let either = |number| json!({ "anyOf": [requiring(format!("{prefix}a{number}")), requiring(format!("{prefix}b{number}"))] });
    json!({ "allOf": Vec::from_iter((0..14).map(either)) })
}
