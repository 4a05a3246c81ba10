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
    replica
        .apply(Change::Cluster(ClusterChange::OwnLimits {
            account: id(1),
            limits,
            family: OwnLimits::default(),
        }))
        .unwrap();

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

/// Creates a subaccount whose ID is in the family of [`ACCOUNT`].
fn add_to_family(replica: &mut Replica, number: u8) -> Arc<Account> {
    let new = account(ACCOUNT.in_family([number; 16]), &format!("subaccount {number}"));
    replica
        .apply(Change::CreateAccount(NewAccount { parent: Some(ACCOUNT), ..new }))
        .unwrap()
        .account()
        .unwrap()
}

fn limit_family(replica: &mut Replica, family: OwnLimits) {
    let change = ClusterChange::OwnLimits { account: ACCOUNT, limits: OwnLimits::default(), family };
    replica.apply(Change::Cluster(change)).unwrap();
}

#[test]
fn family_limit_counts_the_objects_of_all_its_accounts() {
    let mut replica = Replica::populated();
    limit_family(&mut replica, OwnLimits { event_types_max: Some(3), ..OwnLimits::default() });
    replica.apply(Change::CreateAccount(account(id(0xB), "other"))).unwrap();
    let [first, second] = [1, 2].map(|number| add_to_family(&mut replica, number).id);
    let mut create = |account| {
        let event_type = new_type("new", None, EventTypeStatus::Available);
        replica.apply(Change::CreateEventType { account, event_type }).map(drop)
    };
    assert_eq!((create(id(0xB)), create(first)), (Ok(()), Ok(())));
    let rejection = Err(ChangeError::FamilyLimit { kind: ObjectKind::EventType, limit: 3 });
    assert_eq!((create(second), create(ACCOUNT)), (rejection.clone(), rejection));
    assert_eq!(State::decode(&replica.state.encode()).unwrap(), replica.state);
}

#[test]
fn schema_documents_of_a_family_are_limited_by_default() {
    let mut replica = Replica::new();
    replica.apply(Change::CreateAccount(account(ACCOUNT, "acme"))).unwrap();
    let limits = AccountLimits { schema_documents_bytes_max: 2, ..AccountLimits::default() };
    replica.apply(Change::SetLimits(limits)).unwrap();
    let created = (1..=8).filter(|number| {
        let (account, id) = (add_to_family(&mut replica, *number).id, "Order".to_owned());
        let (description, document, compatibility) =
            (String::new(), "{}".to_owned(), Compatibility::default());
        replica.apply(Change::CreateSchema { account, id, description, document, compatibility }).is_ok()
    });
    assert_eq!(created.count(), 4);
}

#[test]
fn family_with_publishing_limits_stays_on_its_partitions() {
    let mut replica = Replica::populated();
    let earlier = add_to_family(&mut replica, 1);
    assert_ne!(earlier.shard, replica.account().account.shard);
    limit_family(&mut replica, OwnLimits { events_per_second_max: Some(100), ..OwnLimits::default() });
    let later = add_to_family(&mut replica, 2);
    assert_eq!(later.shard, replica.account().account.shard);
    let limits = replica.state.view.family_limits_per_partition(later.id);
    assert_eq!((limits.events_per_second_max, limits.bytes_per_second_max), (50, AccountLimits::UNLIMITED));
}
