//! Tests the ownership, access control and deletion of subaccounts.

use fanfare_catalog::Role;
use fanfare_proto::v1::{
    Account, ApiKey, CreateAccountRequest, CreateApiKeyRequest, DeleteAccountRequest,
    GetAccountLimitsRequest, GetAccountRequest, GetSinkRequest, ListAccountsRequest, ListSinksRequest,
    account_service_client::AccountServiceClient, api_key_service_client::ApiKeyServiceClient,
};

use super::*;

type Accounts = AccountServiceClient<Authenticated>;

fn accounts(node: &Node, key: &str) -> Accounts {
    AccountServiceClient::with_interceptor(node.channel.clone(), Bearer(key.to_owned()))
}

async fn create(accounts: &Accounts, name: &str, parent_id: &str) -> Result<Account, Status> {
    let (name, parent_id) = (name.to_owned(), parent_id.to_owned());
    let account = Some(Account { name, parent_id, ..Account::default() });
    let request = CreateAccountRequest { account, ..Default::default() };
    rpc(accounts.clone().create_account(request)).await.map(|created| created.account.unwrap())
}

async fn listed(accounts: &Accounts) -> Vec<String> {
    let listed = rpc(accounts.clone().list_accounts(ListAccountsRequest::default())).await.unwrap();
    let mut names: Vec<_> = listed.accounts.into_iter().map(|account| account.name).collect();
    names.sort();
    names
}

/// Uses `key` to create a key in `account`.
async fn key_of(node: &Node, key: &str, account: &str) -> Result<String, Status> {
    let mut keys = ApiKeyServiceClient::with_interceptor(node.channel.clone(), Bearer(key.to_owned()));
    let api_key =
        Some(ApiKey { role: v1::Role::Admin.into(), account_id: account.to_owned(), ..ApiKey::default() });
    let request = CreateApiKeyRequest { api_key, ..Default::default() };
    rpc(keys.create_api_key(request)).await.map(|created| created.secret)
}

#[tokio::test]
async fn admin_can_access_own_account_and_subaccounts() {
    let node = Node::new().await;
    let (acme, other) = (node.caller("acme").await, node.caller("other").await);
    let parent = acme.tenant.account().to_string();
    let (own, stranger) = (accounts(&node, &acme.key), accounts(&node, &other.key));
    let eu = create(&own, "acme eu", "").await.unwrap();
    assert_eq!(eu.parent_id, parent, "the parent defaults to the admin's account");
    create(&own, "acme us", &parent).await.unwrap();
    assert_eq!(listed(&own).await, ["acme", "acme eu", "acme us"]);
    assert_eq!(listed(&stranger).await, ["other"]);

    let key = key_of(&node, &acme.key, &eu.id).await.unwrap();
    let child = accounts(&node, &key);
    assert_eq!(listed(&child).await, ["acme eu"]);
    let deeper = create(&child, "acme eu north", "").await.unwrap_err();
    assert_eq!((deeper.code(), deeper.message().contains("subaccount")), (Code::InvalidArgument, true));

    // The errors must not reveal whether another tenant's account exists.
    let before = node.catalog.view();
    for (caller, key, foreign) in [(&stranger, &other.key, &eu.id), (&child, &key, &parent)] {
        let id = || foreign.clone();
        let rejections = [
            rpc(caller.clone().get_account(GetAccountRequest { id: id() })).await.map(drop),
            rpc(caller.clone().get_account_limits(GetAccountLimitsRequest { account_id: id() }))
                .await
                .map(drop),
            rpc(caller.clone().delete_account(DeleteAccountRequest { id: id(), ..Default::default() }))
                .await
                .map(drop),
            create(caller, "new", foreign).await.map(drop),
            key_of(&node, key, foreign).await.map(drop),
        ];
        for rejection in rejections {
            assert_eq!(rejection.unwrap_err().code(), Code::NotFound);
        }
    }
    assert_eq!(node.catalog.view(), before);
}

#[tokio::test]
async fn subaccount_resources_require_subaccount_keys() {
    let node = Node::new().await;
    let acme = node.caller("acme").await;
    let eu = create(&accounts(&node, &acme.key), "acme eu", "").await.unwrap();
    let key = key_of(&node, &acme.key, &eu.id).await.unwrap();
    let operator = new_key(&node.catalog, acme.tenant.account(), Role::Operator).await;
    let sinks = |key: &str| SinkServiceClient::with_interceptor(node.channel.clone(), Bearer(key.to_owned()));
    let sink = Some(webhook("https://example.com/eu"));
    let created = rpc(sinks(&key).create_sink(v1::CreateSinkRequest { sink, ..Default::default() })).await;
    let id = created.unwrap().sink.unwrap().id;
    for key in [&acme.key, &operator] {
        let found = rpc(sinks(key).get_sink(GetSinkRequest { id: id.clone() })).await;
        assert_eq!(found.unwrap_err().code(), Code::NotFound);
        let listed = rpc(sinks(key).list_sinks(ListSinksRequest::default())).await.unwrap();
        assert!(listed.sinks.is_empty(), "{listed:?}");
    }
}

#[tokio::test]
async fn deleted_account_is_no_longer_accessible() {
    let node = Node::new().await;
    let acme = node.caller("acme").await;
    let own = accounts(&node, &acme.key);
    let parent = acme.tenant.account().to_string();
    let eu = create(&own, "acme eu", "").await.unwrap();
    let key = key_of(&node, &acme.key, &eu.id).await.unwrap();

    let delete = async |id: &str| {
        rpc(own.clone().delete_account(DeleteAccountRequest { id: id.to_owned(), ..Default::default() }))
            .await
            .map(drop)
    };
    let itself = delete(&parent).await.unwrap_err();
    assert_eq!((itself.code(), itself.message().contains("another account")), (Code::InvalidArgument, true));
    delete(&eu.id).await.unwrap();
    let gone = rpc(accounts(&node, &key).list_accounts(ListAccountsRequest::default())).await;
    assert_eq!(gone.unwrap_err().code(), Code::Unauthenticated);
    assert_eq!(delete(&eu.id).await.unwrap_err().code(), Code::NotFound);
    assert_eq!(listed(&own).await, ["acme"]);
    create(&own, "acme eu", "").await.expect("the name is free again");
}
