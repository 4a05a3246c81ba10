//! Tests which methods each role can call, against a table that is independent of the implementation.

use bytes::{Buf, BufMut};
use fanfare_catalog::Role;
use fanfare_proto::v1::*;
use http::uri::PathAndQuery;
use prost::Message;
use tonic::{
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use super::*;

/// The roles that can call each method: operator, admin, publisher and reader. A deletion is listed after the methods
/// that need the resource.
const MATRIX: &str = "
    PublisherService/Publish                    o a p -
    PublisherService/PublishBatch               o a p -
    PublisherService/PublishStream              o a p -
    ReaderService/ReadEvents                    o a - r
    ReaderService/GetEvent                      o a - r
    EventTypeService/CreateEventType            o a - -
    EventTypeService/GetEventType               o a - r
    EventTypeService/ListEventTypes             o a - r
    EventTypeService/UpdateEventType            o a - -
    EventTypeService/DeleteEventType            o a - -
    SchemaService/CreateSchema                  o a - -
    SchemaService/CreateSchemaVersion           o a - -
    SchemaService/GetSchema                     o a - r
    SchemaService/GetSchemaVersion              o a - r
    SchemaService/ListSchemas                   o a - r
    SchemaService/ListSchemaVersions            o a - r
    SchemaService/UpdateSchema                  o a - -
    SchemaService/DeleteSchema                  o a - -
    SubscriptionService/CreateSubscription      o a - -
    SubscriptionService/GetSubscription         o a - r
    SubscriptionService/ListSubscriptions       o a - r
    SubscriptionService/UpdateSubscription      o a - -
    SubscriptionService/PauseSubscription       o a - -
    SubscriptionService/ResumeSubscription      o a - -
    SubscriptionService/SeekSubscription        o a - -
    SubscriptionService/GetSubscriptionStats    o a - r
    SubscriptionService/ListSubscriptionStats   o a - r
    DeadLetterService/ListDeadLetters           o a - r
    DeadLetterService/GetDeadLetter             o a - r
    DeadLetterService/RedriveDeadLetters        o a - -
    DeadLetterService/PurgeDeadLetters          o a - -
    DeadLetterService/GetRedrive                o a - r
    DeadLetterService/ListRedrives              o a - r
    DeadLetterService/CancelRedrive             o a - -
    SubscriptionService/DeleteSubscription      o a - -
    SinkService/CreateSink                      o a - -
    SinkService/GetSink                         o a - r
    SinkService/ListSinks                       o a - r
    SinkService/UpdateSink                      o a - -
    SinkService/RotateSinkSecret                o a - -
    SinkService/TestSink                        o a - -
    SinkService/DeleteSink                      o a - -
    ActivityService/ListAttempts                o a - r
    ActivityService/GetEventStatus              o a - r
    ActivityService/ListErrors                  o a - r
    ActivityService/ListAuditRecords            o a - -
    ApiKeyService/CreateApiKey                  o a - -
    ApiKeyService/GetApiKey                     o a - -
    ApiKeyService/ListApiKeys                   o a - -
    ApiKeyService/RotateApiKey                  o a - -
    ApiKeyService/RevokeApiKey                  o a - -
    AccountService/CreateAccount                o a - -
    AccountService/GetAccount                   o a - -
    AccountService/ListAccounts                 o a - -
    AccountService/GetAccountLimits             o a - -
    AccountService/DeleteAccount                o a - -
    AccountService/UpdateAccountLimits          o - - -
    ClusterService/GetCluster                   o - - -
    ClusterService/ReplaceNode                  o - - -
    ClusterService/DrainNode                    o - - -
    ClusterService/UndrainNode                  o - - -
    ClusterService/TransferLeadership           o - - -
    ClusterService/UpgradeCluster               o - - -
";

/// The resources that one role's requests refer to.
struct Objects {
    sink: String,
    /// The sink that the subscriptions use.
    used_sink: String,
    subscription: String,
    key: String,
    subaccount: String,
    redrive: String,
}

impl Objects {
    async fn create(node: &Node, owner: &Caller) -> Self {
        let sink = owner.sink(webhook("https://example.com/hook")).await.unwrap().id;
        let used_sink = owner.sink(webhook("https://example.com/used")).await.unwrap().id;
        let subscription = Subscription {
            sink_id: used_sink.clone(),
            selectors: vec![Selector { r#type: "paid".to_owned(), version: None }],
            ..Subscription::default()
        };
        let request = CreateSubscriptionRequest { subscription: Some(subscription), ..Default::default() };
        let subscription = rpc(owner.subscriptions.clone().create_subscription(request)).await.unwrap();
        let key = new_key(&node.catalog, owner.tenant.account(), Role::Reader).await;
        let key = node.catalog.authenticate(&key).unwrap().key().to_string();
        let subaccount =
            node.catalog.create_subaccount(owner.tenant.account(), &format!("for {sink}")).await.unwrap();
        let (subscription, subaccount) = (subscription.subscription.unwrap().id, subaccount.id.to_string());
        let purge = PurgeDeadLettersRequest { subscription_id: subscription.clone(), ..Default::default() };
        let redrive =
            rpc(owner.dead_letters.clone().purge_dead_letters(purge)).await.unwrap().redrive.unwrap().id;
        Self { sink, used_sink, subscription, key, subaccount, redrive }
    }

    /// Returns a request that refers to one of the resources, if the method requires an existing resource.
    fn naming(&self, method: &str) -> Option<Vec<u8>> {
        let first_field = match method.split_once('/').unwrap().1 {
            "GetEventType" => "paid",
            "GetSchema" | "ListSchemaVersions" => "New",
            "GetSchemaVersion" => {
                return Some(
                    GetSchemaVersionRequest { schema_id: "New".to_owned(), version: 1 }.encode_to_vec(),
                );
            }
            "GetEvent" => {
                return Some(
                    GetEventRequest { id: "own".to_owned(), source: event("own").source }.encode_to_vec(),
                );
            }
            "GetEventStatus" => {
                return Some(
                    GetEventStatusRequest {
                        subscription_id: self.subscription.clone(),
                        event_id: "own".to_owned(),
                        event_source: event("own").source,
                    }
                    .encode_to_vec(),
                );
            }
            "GetSubscription" | "GetSubscriptionStats" => &self.subscription,
            "GetRedrive" => &self.redrive,
            "GetSink" => &self.sink,
            "GetApiKey" => &self.key,
            "GetAccount" | "GetAccountLimits" => &self.subaccount,
            "ListApiKeys" => &self.subaccount,
            "CreateApiKey" => {
                let api_key = Some(ApiKey {
                    role: v1::Role::Reader.into(),
                    account_id: self.subaccount.clone(),
                    ..ApiKey::default()
                });
                return Some(CreateApiKeyRequest { api_key, ..Default::default() }.encode_to_vec());
            }
            "CreateSchemaVersion" => return self.change(method),
            name if ["Publish", "Create", "Purge"].iter().any(|verb| name.starts_with(verb)) => return None,
            _ => return self.change(method),
        };
        Some(first_field.to_owned().encode_to_vec())
    }

    /// Returns a request that changes something if it is authorized, or `None` for a read-only method.
    fn change(&self, method: &str) -> Option<Vec<u8>> {
        let Self { sink, used_sink, subscription, key, subaccount, redrive } = self;
        let (sink_id, id) = (sink.clone(), subscription.clone());
        let event = || super::event(method);
        let new_type = |description: &str| {
            let (name, description) = ("new".to_owned(), description.to_owned());
            Some(EventType { name, description, ..EventType::default() })
        };
        let schema = |description: &str| {
            let (id, description) = ("New".to_owned(), description.to_owned());
            Some(Schema { id, description, ..Schema::default() })
        };
        let (document, schema_id) = ("{}".to_owned(), "New".to_owned());
        let selectors = vec![Selector { r#type: "paid".to_owned(), version: None }];
        let described = Subscription {
            id: id.clone(),
            description: "x".to_owned(),
            sink_id: used_sink.clone(),
            selectors,
            ..Subscription::default()
        };
        let bytes = match method.split_once('/').unwrap().1 {
            "Publish" => PublishRequest { event: Some(event()) }.encode_to_vec(),
            "PublishBatch" => PublishBatchRequest { events: vec![event()] }.encode_to_vec(),
            "PublishStream" => {
                PublishStreamRequest { sequence: 1, resume: false, events: vec![event()] }.encode_to_vec()
            }
            "CreateEventType" => {
                CreateEventTypeRequest { event_type: new_type(""), ..Default::default() }.encode_to_vec()
            }
            "UpdateEventType" => {
                UpdateEventTypeRequest { event_type: new_type("x"), ..Default::default() }.encode_to_vec()
            }
            "DeleteEventType" => {
                DeleteEventTypeRequest { name: "new".to_owned(), ..Default::default() }.encode_to_vec()
            }
            "CreateSchema" => CreateSchemaRequest {
                schema: schema("").map(|schema| Schema { document, ..schema }),
                ..Default::default()
            }
            .encode_to_vec(),
            "CreateSchemaVersion" => {
                CreateSchemaVersionRequest { schema_id, document, ..Default::default() }.encode_to_vec()
            }
            "UpdateSchema" => {
                UpdateSchemaRequest { schema: schema("x"), ..Default::default() }.encode_to_vec()
            }
            "DeleteSchema" => DeleteSchemaRequest { id: schema_id, ..Default::default() }.encode_to_vec(),
            "CreateSubscription" => {
                let subscription = Some(Subscription { id: String::new(), ..described });
                CreateSubscriptionRequest { subscription, ..Default::default() }.encode_to_vec()
            }
            "UpdateSubscription" => {
                UpdateSubscriptionRequest { id, subscription: Some(described), ..Default::default() }
                    .encode_to_vec()
            }
            "PauseSubscription" => PauseSubscriptionRequest { id, ..Default::default() }.encode_to_vec(),
            "ResumeSubscription" => ResumeSubscriptionRequest { id, ..Default::default() }.encode_to_vec(),
            "SeekSubscription" => {
                let start = Some(StartPosition { start: Some(start_position::Start::Earliest(())) });
                SeekSubscriptionRequest { id, start, ..Default::default() }.encode_to_vec()
            }
            "DeleteSubscription" => DeleteSubscriptionRequest { id, ..Default::default() }.encode_to_vec(),
            "CreateSink" => {
                let sink = Some(webhook("https://example.com/other"));
                CreateSinkRequest { sink, ..Default::default() }.encode_to_vec()
            }
            "UpdateSink" => {
                let sink = Sink { description: "x".to_owned(), ..Sink::default() };
                UpdateSinkRequest { id: sink_id, sink: Some(sink), update_mask: None }.encode_to_vec()
            }
            "RotateSinkSecret" => {
                RotateSinkSecretRequest { id: sink_id, ..Default::default() }.encode_to_vec()
            }
            // A bare string is encoded as field 1, which is the ID in these requests.
            "TestSink" | "DeleteSink" => sink_id.encode_to_vec(),
            "RedriveDeadLetters" | "PurgeDeadLetters" => id.encode_to_vec(),
            "CancelRedrive" => redrive.encode_to_vec(),
            "CreateApiKey" => {
                let api_key = Some(ApiKey { role: v1::Role::Publisher.into(), ..ApiKey::default() });
                CreateApiKeyRequest { api_key, ..Default::default() }.encode_to_vec()
            }
            "RotateApiKey" => RotateApiKeyRequest { id: key.clone(), ..Default::default() }.encode_to_vec(),
            "RevokeApiKey" => RevokeApiKeyRequest { id: key.clone(), ..Default::default() }.encode_to_vec(),
            "CreateAccount" => {
                let account = Some(Account { name: format!("for {key}"), ..Account::default() });
                CreateAccountRequest { account, ..Default::default() }.encode_to_vec()
            }
            "DeleteAccount" => {
                DeleteAccountRequest { id: subaccount.clone(), ..Default::default() }.encode_to_vec()
            }
            "UpdateAccountLimits" => {
                let limits = Some(AccountLimits { sinks_max: Some(99), ..AccountLimits::default() });
                UpdateAccountLimitsRequest {
                    settings: Some(LimitSettings { own: limits, ..LimitSettings::default() }),
                    ..Default::default()
                }
                .encode_to_vec()
            }
            _ => return None,
        };
        Some(bytes)
    }
}

/// A codec that sends raw bytes and discards responses.
#[derive(Clone, Copy, Default)]
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Vec<u8>;
    type Decode = ();
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        buffer.advance(buffer.remaining());
        Ok(Some(()))
    }
}

async fn call(node: &Node, key: &str, method: &str, message: Vec<u8>) -> Result<(), Status> {
    let mut client = Grpc::new(InterceptedService::new(node.channel.clone(), Bearer(key.to_owned())));
    client.ready().await.unwrap();
    let path = PathAndQuery::try_from(format!("/fanfare.v1.{method}")).unwrap();
    rpc(client.unary(Request::new(message), path, RawCodec)).await
}

#[tokio::test]
async fn roles_can_call_only_their_methods_and_denied_calls_change_nothing() {
    let node = Node::new().await;
    let owner = node.caller("acme").await;
    owner.event_type("paid").await;
    let roles = [Role::Operator, Role::Admin, Role::Publisher, Role::Reader];
    for (column, role) in roles.into_iter().enumerate() {
        let key = new_key(&node.catalog, owner.tenant.account(), role).await;
        let objects = Objects::create(&node, &owner).await;
        for row in MATRIX.lines().filter(|row| !row.trim().is_empty()) {
            let cells: Vec<_> = row.split_whitespace().collect();
            let (method, is_allowed) = (cells[0], cells[column + 1] != "-");
            let before = (node.catalog.view().revision, node.events.positions().borrow().high_watermark);
            let change = objects.change(method);
            let result = call(&node, &key, method, change.clone().unwrap_or_default()).await;
            let code = result.as_ref().map_or_else(Status::code, |()| Code::Ok);
            let cell = format!("{method} by {}: {result:?}", role.name());
            assert_eq!(code != Code::PermissionDenied, is_allowed, "{cell}");
            assert!(!matches!(code, Code::Unauthenticated | Code::Unimplemented), "{cell}");
            if is_allowed {
                // The request must be valid, or the denied calls would prove nothing.
                assert!(change.is_none() || result.is_ok(), "{cell}");
            } else {
                let after = (node.catalog.view().revision, node.events.positions().borrow().high_watermark);
                assert_eq!(after, before, "{cell}");
            }
        }
    }
}

#[tokio::test]
async fn other_accounts_and_subaccounts_cannot_access_resources() {
    let node = Node::new().await;
    let owner = node.caller("acme").await;
    owner.event_type("paid").await;
    let publish = PublishRequest { event: Some(event("own")) }.encode_to_vec();
    call(&node, &owner.key, "PublisherService/Publish", publish).await.unwrap();
    let (objects, account) = (Objects::create(&node, &owner).await, owner.tenant.account());
    for method in ["EventTypeService/CreateEventType", "SchemaService/CreateSchema"] {
        call(&node, &owner.key, method, objects.change(method).unwrap()).await.unwrap();
    }
    let child = node.catalog.create_subaccount(account, "child").await.unwrap().id;
    let stranger = node.caller("stranger").await.tenant.account();
    let roles = [Role::Operator, Role::Admin, Role::Publisher, Role::Reader].into_iter().enumerate();
    for (other, (column, role)) in
        roles.clone().map(|role| (stranger, role)).chain(roles.skip(1).map(|role| (child, role)))
    {
        let key = new_key(&node.catalog, other, role).await;
        let revision = node.catalog.view().revision;
        for cells in MATRIX.trim().lines().map(|row| Vec::from_iter(row.split_whitespace())) {
            let method = cells[0];
            let reaches_all =
                role == Role::Operator && (method.starts_with("Account") || method.starts_with("ApiKey"));
            let Some(request) = objects.naming(method).filter(|_| !reaches_all) else { continue };
            if objects.change(method).is_none() {
                call(&node, &owner.key, method, request.clone()).await.expect(method);
            }
            let rejected = call(&node, &key, method, request).await.expect_err(method);
            let expected = if cells[column + 1] == "-" { Code::PermissionDenied } else { Code::NotFound };
            assert_eq!(
                (rejected.code(), node.catalog.view().revision),
                (expected, revision),
                "{method} by {role:?}: {rejected}"
            );
        }
    }
}

#[test]
fn the_matrix_has_every_method_of_the_api() {
    let descriptors = prost_types::FileDescriptorSet::decode(fanfare_proto::DESCRIPTORS).unwrap();
    let services = descriptors.file.iter().filter(|file| file.package() == "fanfare.v1");
    let services = services.flat_map(|file| &file.service);
    let mut methods: Vec<_> = services
        .flat_map(|service| {
            service.method.iter().map(|method| format!("{}/{}", service.name(), method.name()))
        })
        .collect();
    let mut rows: Vec<_> =
        MATRIX.lines().filter_map(|row| Some(row.split_whitespace().next()?.to_owned())).collect();
    methods.sort();
    rows.sort();
    assert_eq!(rows, methods);
}
