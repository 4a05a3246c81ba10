//! Subaccounts and account deletion.

use super::*;

fn id(number: u8) -> AccountId {
    AccountId::from_bytes([number; 16])
}

fn subaccount(number: u8, parent: AccountId) -> Change {
    let account = account(id(number), &format!("subaccount {number}"));
    Change::CreateAccount(NewAccount { parent: Some(parent), ..account })
}

#[test]
fn accounts_have_one_level_of_subaccounts() {
    let mut replica = Replica::populated();
    let created = replica.apply(subaccount(1, ACCOUNT)).unwrap().account().unwrap();
    assert_eq!(created.parent, Some(ACCOUNT));
    let before = replica.state.view.clone();
    let deeper = replica.apply(subaccount(2, id(1))).unwrap_err();
    assert!(
        matches!(&deeper, ChangeError::Invalid { field, .. } if field == "account.parent_id"),
        "{deeper}"
    );
    let orphan = replica.apply(subaccount(2, id(9))).unwrap_err();
    assert_eq!(orphan, ChangeError::NotFound { kind: ObjectKind::Account, name: id(9).to_string() });
    assert_eq!(replica.state.view, before);
    assert_eq!(State::decode(&replica.state.encode()).unwrap(), replica.state);
}

#[test]
fn deleting_an_account_removes_its_keys_and_limits() {
    let mut replica = Replica::populated();
    replica.apply(subaccount(1, ACCOUNT)).unwrap();
    let key = |account, role| Change::CreateKey { account, key: KeyRecord { role, ..key_record(3) } };
    replica.apply(key(id(1), Role::Operator)).unwrap();
    let other =
        Change::CreateKey { account: ACCOUNT, key: KeyRecord { role: Role::Operator, ..key_record(4) } };
    replica.apply(other).unwrap();
    let limits = OwnLimits { sinks_max: Some(1), ..OwnLimits::default() };
    replica.apply(Change::Cluster(ClusterChange::OwnLimits { account: id(1), limits })).unwrap();

    let delete = |account| Change::DeleteAccount { account };
    let rejected = |replica: &mut Replica, account| match replica.apply(delete(account)).unwrap_err() {
        ChangeError::InUse { by, .. } => by,
        other => panic!("{other}"),
    };
    assert!(rejected(&mut replica, ACCOUNT).contains("subaccount"));
    assert!(rejected(&mut replica, id(1)).contains("operator key"));
    replica.apply(Change::RevokeKey { account: id(1), id: KeyId::from_bytes([3; 16]) }).unwrap();
    replica.apply(delete(id(1))).unwrap();

    let view = &replica.state.view;
    assert!(view.account(id(1)).is_none() && view.key(KeyId::from_bytes([3; 16])).is_none());
    assert!(!view.keys.contains_key(&KeyId::from_bytes([3; 16])), "the index has no key without an account");
    assert!(view.cluster.own_limits.is_empty());
    assert_eq!(
        replica.apply(delete(id(1))).unwrap_err(),
        ChangeError::NotFound { kind: ObjectKind::Account, name: id(1).to_string() }
    );
    replica.apply(subaccount(1, ACCOUNT)).unwrap();
}
