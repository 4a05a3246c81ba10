use fanfare_catalog::Role;
use fanfare_proto::v1::{
    Account, ApiKey, CreateAccountRequest, CreateApiKeyRequest, CreateApiKeyResponse, GetApiKeyRequest,
    ListApiKeysRequest, ListEventTypesRequest, PublishStreamRequest, ReadEventsRequest, RevokeApiKeyRequest,
    RotateApiKeyRequest, account_service_client::AccountServiceClient,
    api_key_service_client::ApiKeyServiceClient,
};
use futures_util::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::*;

type Keys = ApiKeyServiceClient<Authenticated>;

const HOUR: prost_types::Duration = prost_types::Duration { seconds: 3600, nanos: 0 };
const HOUR_MS: u64 = 3_600_000;

fn keys(node: &Node, key: &str) -> Keys {
    ApiKeyServiceClient::with_interceptor(node.channel.clone(), Bearer(key.to_owned()))
}

async fn create(keys: &Keys, role: v1::Role, account_id: &str) -> Result<CreateApiKeyResponse, Status> {
    let api_key = Some(ApiKey { role: role.into(), account_id: account_id.to_owned(), ..ApiKey::default() });
    let request = CreateApiKeyRequest { api_key, request_id: String::new() };
    rpc(keys.clone().create_api_key(request)).await
}

/// Returns the status code of a call that every role except publisher can make.
async fn code(node: &Node, key: &str) -> Code {
    let mut client = EventTypeServiceClient::with_interceptor(node.channel.clone(), Bearer(key.to_owned()));
    let result = rpc(client.list_event_types(ListEventTypesRequest::default())).await;
    result.map_or_else(|status| status.code(), |_| Code::Ok)
}

/// Skips the remaining responses and returns the stream's final status.
async fn end_of<T>(mut stream: Streaming<T>) -> Status {
    let end = async {
        loop {
            if let Err(status) = stream.next().await.expect("the stream ends with a status") {
                return status;
            }
        }
    };
    timeout(DEADLINE, end).await.expect("the stream ends in time")
}

fn id(id: &str) -> String {
    id.to_owned()
}

#[tokio::test]
async fn secret_is_returned_once_and_retry_creates_no_second_key() {
    let node = Node::new().await;
    let owner = node.caller("acme").await;
    let keys = keys(&node, &owner.key);
    let reader = ApiKey { description: "ci".to_owned(), role: v1::Role::Reader.into(), ..ApiKey::default() };
    let request = CreateApiKeyRequest {
        api_key: Some(ApiKey { account_id: owner.tenant.account().to_string(), ..reader }),
        request_id: "deploy-1".to_owned(),
    };
    let created = rpc(keys.clone().create_api_key(request.clone())).await.unwrap();
    assert_eq!(code(&node, &created.secret).await, Code::Ok);
    let repeat = rpc(keys.clone().create_api_key(request)).await.unwrap();
    assert_eq!((repeat.api_key.as_ref(), repeat.secret.as_str()), (created.api_key.as_ref(), ""));

    let stored = created.api_key.unwrap();
    assert_eq!((stored.description.as_str(), stored.role()), ("ci", v1::Role::Reader));
    let listed = rpc(keys.clone().list_api_keys(ListApiKeysRequest::default())).await.unwrap().api_keys;
    assert_eq!(listed.len(), 2, "{listed:?}");
    assert!(listed.contains(&stored));
    let got = rpc(keys.clone().get_api_key(GetApiKeyRequest { id: stored.id.clone() })).await.unwrap();
    assert_eq!(got.api_key, Some(stored));
}

#[tokio::test]
async fn invalid_key_settings_name_their_field() {
    let node = Node::new().await;
    let keys = keys(&node, &node.caller("acme").await.key);
    let past = Some(prost_types::Timestamp { seconds: 1, nanos: 0 });
    let table = [
        (ApiKey::default(), "api_key.role"),
        (ApiKey { role: 9, ..ApiKey::default() }, "api_key.role"),
        (ApiKey { role: 2, expire_time: past, ..ApiKey::default() }, "api_key.expire_time"),
        (ApiKey { role: 2, description: "x".repeat(1025), ..ApiKey::default() }, "api_key.description"),
    ];
    for (key, expected) in table {
        let request = CreateApiKeyRequest { api_key: Some(key), ..Default::default() };
        assert_eq!(field(&rpc(keys.clone().create_api_key(request)).await.unwrap_err()), expected);
    }
}

#[tokio::test]
async fn a_rotated_key_and_its_successor_are_both_valid_until_the_overlap_ends() {
    let node = Node::new().await;
    let owner = node.caller("acme").await;
    let admin = keys(&node, &owner.key);
    let old = create(&admin, v1::Role::Reader, "").await.unwrap();
    let old_id = old.api_key.unwrap().id;
    let request = RotateApiKeyRequest { id: old_id.clone(), expire_after: Some(HOUR), ..Default::default() };
    let new = rpc(admin.clone().rotate_api_key(request.clone())).await.unwrap();
    assert_eq!([code(&node, &old.secret).await, code(&node, &new.secret).await], [Code::Ok; 2]);
    let shown = rpc(admin.clone().get_api_key(GetApiKeyRequest { id: old_id.clone() })).await.unwrap();
    let shown = shown.api_key.unwrap();
    let successor = new.api_key.unwrap();
    assert_eq!((shown.successor_id, successor.role()), (successor.id, v1::Role::Reader));
    assert!(shown.expire_time.is_some() && successor.expire_time.is_none());

    node.pass(HOUR_MS);
    assert_eq!(code(&node, &old.secret).await, Code::Unauthenticated);
    assert_eq!(code(&node, &new.secret).await, Code::Ok);
    assert_eq!(field(&rpc(admin.clone().rotate_api_key(request)).await.unwrap_err()), "id");
}

#[tokio::test]
async fn revocation_rejects_key_immediately_and_ends_its_streams() {
    let node = Node::new().await;
    let owner = node.caller("acme").await;
    owner.event_type("paid").await;
    let revoked = new_key(&node.catalog, owner.tenant.account(), Role::Admin).await;
    let bearer = || Bearer(revoked.clone());
    let (requests, outgoing) = tokio::sync::mpsc::channel(10);
    let mut publisher = PublisherServiceClient::with_interceptor(node.channel.clone(), bearer());
    let mut published =
        rpc(publisher.publish_stream(ReceiverStream::new(outgoing))).await.expect("failed to open");
    let mut reader = ReaderServiceClient::with_interceptor(node.channel.clone(), bearer());
    let follow = ReadEventsRequest { follow: true, ..ReadEventsRequest::default() };
    let mut read = rpc(reader.read_events(follow)).await.expect("failed to open");
    requests
        .send(PublishStreamRequest { sequence: 1, resume: false, events: vec![event("1")] })
        .await
        .unwrap();
    assert!(timeout(DEADLINE, published.next()).await.unwrap().unwrap().is_ok());
    assert!(timeout(DEADLINE, read.next()).await.unwrap().unwrap().is_ok());

    let id = node.catalog.authenticate(&revoked).unwrap().key().to_string();
    let request = RevokeApiKeyRequest { id, ..Default::default() };
    rpc(keys(&node, &owner.key).revoke_api_key(request)).await.unwrap();
    assert_eq!(code(&node, &revoked).await, Code::Unauthenticated);
    for end in [end_of(published).await, end_of(read).await] {
        assert_eq!(summary(&end), (Code::Unauthenticated, "KEY_INVALID".to_owned()));
        assert!(end.message().contains("revoked"), "{end}");
    }
}

#[tokio::test]
async fn key_cannot_manage_a_more_privileged_key() {
    let node = Node::new().await;
    let owner = node.caller("acme").await;
    let operator = new_key(&node.catalog, owner.tenant.account(), Role::Operator).await;
    let operator_id = node.catalog.authenticate(&operator).unwrap().key().to_string();
    let admin = keys(&node, &owner.key);
    let before = node.catalog.view();
    let rotate = RotateApiKeyRequest { id: operator_id.clone(), ..Default::default() };
    let revoke = RevokeApiKeyRequest { id: operator_id.clone(), ..Default::default() };
    let rejections = [
        create(&admin, v1::Role::Operator, "").await.map(drop).unwrap_err(),
        rpc(admin.clone().rotate_api_key(rotate)).await.map(drop).unwrap_err(),
        rpc(admin.clone().revoke_api_key(revoke.clone())).await.map(drop).unwrap_err(),
    ];
    for rejection in rejections {
        assert_eq!(summary(&rejection), (Code::PermissionDenied, "PERMISSION_DENIED".to_owned()));
    }
    let last = rpc(keys(&node, &operator).revoke_api_key(revoke)).await.unwrap_err();
    assert_eq!(summary(&last), (Code::FailedPrecondition, "LAST_OPERATOR_KEY".to_owned()));
    assert!(last.message().contains("create another one first"), "{last}");
    assert_eq!(node.catalog.view(), before);
}

#[tokio::test]
async fn other_accounts_are_not_found_except_by_operators() {
    let node = Node::new().await;
    let (acme, other) = (node.caller("acme").await, node.caller("other").await);
    let (account, key) = (acme.tenant.account().to_string(), acme.tenant.key().to_string());
    let stranger = keys(&node, &other.key);
    let before = node.catalog.view();
    let unknown_account = fanfare_model::AccountId::from_bytes([9; 16]).to_string();
    let (rotate, revoke) = (RotateApiKeyRequest::default(), RevokeApiKeyRequest::default());
    let listed = |account_id: &str| ListApiKeysRequest { account_id: id(account_id), ..Default::default() };
    let rejections = [
        rpc(stranger.clone().get_api_key(GetApiKeyRequest { id: key.clone() })).await.map(drop),
        rpc(stranger.clone().rotate_api_key(RotateApiKeyRequest { id: key.clone(), ..rotate }))
            .await
            .map(drop),
        rpc(stranger.clone().revoke_api_key(RevokeApiKeyRequest { id: key.clone(), ..revoke }))
            .await
            .map(drop),
        rpc(stranger.clone().list_api_keys(listed(&account))).await.map(drop),
        create(&stranger, v1::Role::Reader, &account).await.map(drop),
    ];
    for rejection in rejections {
        assert_eq!(rejection.unwrap_err().code(), Code::NotFound);
    }
    let missing = rpc(stranger.clone().list_api_keys(listed(&unknown_account))).await.unwrap_err();
    let foreign = rpc(stranger.clone().list_api_keys(listed(&account))).await.unwrap_err();
    assert_eq!(missing.message().replace(&unknown_account, ""), foreign.message().replace(&account, ""));
    assert_eq!(node.catalog.view(), before);

    let operator = new_key(&node.catalog, other.tenant.account(), Role::Operator).await;
    let mut accounts = AccountServiceClient::with_interceptor(node.channel.clone(), Bearer(operator.clone()));
    let new = Some(Account { name: "third".to_owned(), ..Account::default() });
    let created = rpc(accounts.create_account(CreateAccountRequest { account: new, ..Default::default() }));
    let third = created.await.unwrap().account.unwrap();
    let operator = keys(&node, &operator);
    let first = create(&operator, v1::Role::Admin, &third.id).await.unwrap();
    assert_eq!(node.catalog.authenticate(&first.secret).unwrap().account().to_string(), third.id);
    let theirs = rpc(operator.clone().list_api_keys(listed(&account))).await.unwrap().api_keys;
    assert_eq!(theirs.into_iter().map(|key| key.id).collect::<Vec<_>>(), [key]);
}
