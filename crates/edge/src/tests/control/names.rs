//! Addressing accounts by name.

use fanfare_catalog::Role;
use fanfare_proto::v1::account_service_client::AccountServiceClient;

use super::*;

#[tokio::test]
async fn account_names_resolve_only_within_the_callers_scope() {
    let node = Node::new().await;
    let (acme, other) = (node.caller("acme").await, node.caller("other").await);
    let operator = node.caller_of(node.caller("root").await.tenant.account(), Role::Operator).await;
    let staging = node.catalog.create_subaccount(acme.tenant.account(), "staging").await.unwrap();
    for name in ["acme", "other"] {
        node.catalog.create_subaccount(other.tenant.account(), name).await.unwrap();
    }
    let get = async |caller: &Caller, name: &str| {
        let mut client =
            AccountServiceClient::with_interceptor(node.channel.clone(), Bearer(caller.key.clone()));
        let found = rpc(client.get_account(v1::GetAccountRequest { id: name.to_owned() })).await;
        found.map(|found| found.account.unwrap().id)
    };
    assert_eq!(get(&acme, "staging").await.unwrap(), staging.id.to_string());
    for caller in [&acme, &operator] {
        assert_eq!(get(caller, "acme").await.unwrap(), acme.tenant.account().to_string());
    }
    for (caller, name) in [(&acme, "other"), (&other, "staging"), (&operator, "staging")] {
        assert_eq!(get(caller, name).await.unwrap_err().code(), Code::NotFound, "{name}");
    }
    assert_eq!(field(&get(&other, "other").await.unwrap_err()), "id", "the name is ambiguous");
}
