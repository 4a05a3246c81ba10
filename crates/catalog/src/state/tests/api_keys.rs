//! The API key lifecycle, and protection of the last operator key.

use super::*;

fn id(number: u8) -> KeyId {
    KeyId::from_bytes([number; 16])
}

fn create(number: u8, role: Role, expires: Option<u64>) -> Change {
    let key = KeyRecord { role, expires: expires.map(Timestamp), ..key_record(number) };
    Change::CreateKey { account: ACCOUNT, key }
}

fn rotate(old: u8, new: u8, overlap_ends: Option<u64>) -> Change {
    let overlap_ends = overlap_ends.map(Timestamp);
    Change::RotateKey { account: ACCOUNT, id: id(old), successor: key_record(new), overlap_ends }
}

fn revoke(number: u8) -> Change {
    Change::RevokeKey { account: ACCOUNT, id: id(number) }
}

impl Replica {
    fn key(&self, number: u8) -> &ApiKey {
        self.state.view.key(id(number)).expect("the key is kept")
    }
}

#[test]
fn rotated_key_expires_after_the_overlap_and_is_never_extended() {
    let mut replica = Replica::populated();
    let table = [
        (1, None, Some(5000), Some(5000)),
        (3, Some(4000), Some(5000), Some(4000)),
        (5, Some(6000), Some(5000), Some(5000)),
    ];
    for (number, expires, overlap_ends, expected) in table {
        replica.apply(create(number, Role::Publisher, expires)).unwrap();
        let created = replica.apply(rotate(number, number + 1, overlap_ends)).unwrap().api_key().unwrap();
        assert_eq!(created.id, id(number + 1), "rotation returns the successor");
        let old = replica.key(number);
        assert_eq!((old.expires, old.revoked), (expected.map(Timestamp), None));
        assert_eq!(old.successor, Some(id(number + 1)));
    }
    replica.apply(rotate(2, 7, None)).unwrap();
    assert!(replica.key(2).revoked.is_some(), "without an overlap the old key is revoked immediately");
}

#[test]
fn key_can_be_rotated_once_and_only_while_valid() {
    let mut replica = Replica::populated();
    for (number, expires) in [(1, None), (2, None), (3, Some(1001))] {
        replica.apply(create(number, Role::Publisher, expires)).unwrap();
    }
    replica.apply(rotate(1, 4, Some(5000))).unwrap();
    replica.apply(revoke(2)).unwrap();
    for (number, expected) in [
        (1, format!("successor {}", id(4))),
        (2, "expired or been revoked".into()),
        (3, "expired or been revoked".into()),
    ] {
        let before = replica.state.view.clone();
        let rejected = replica.apply(rotate(number, 9, Some(5000))).unwrap_err().to_string();
        assert!(rejected.contains(&expected), "{rejected}");
        assert_eq!(replica.state.view, before);
    }
}

#[test]
fn revocation_is_idempotent() {
    let mut replica = Replica::populated();
    replica.apply(create(1, Role::Admin, None)).unwrap();
    let first = replica.apply(revoke(1)).unwrap();
    let again = replica.apply(revoke(1)).unwrap();
    assert_eq!(first.revision, again.revision);
    assert_eq!(first.api_key().unwrap(), again.api_key().unwrap());
    let missing = replica.apply(revoke(9)).unwrap_err();
    assert_eq!(missing, ChangeError::NotFound { kind: ObjectKind::ApiKey, name: id(9).to_string() });
}

#[test]
fn last_permanent_operator_key_is_protected() {
    let mut replica = Replica::populated();
    replica.apply(create(1, Role::Operator, None)).unwrap();
    replica.apply(create(2, Role::Operator, Some(u64::MAX))).unwrap();
    replica.apply(create(3, Role::Admin, None)).unwrap();
    let last = |number| Err(ChangeError::LastOperatorKey { id: id(number) });
    assert_eq!(replica.apply(revoke(1)).map(drop), last(1));
    // Rotation is allowed, even without an overlap.
    let successor = KeyRecord { role: Role::Operator, ..key_record(4) };
    let rotation = Change::RotateKey { account: ACCOUNT, id: id(1), successor, overlap_ends: None };
    replica.apply(rotation).unwrap();
    assert_eq!(replica.apply(revoke(4)).map(drop), last(4));
    replica.apply(revoke(2)).unwrap();
    // An operator key in another account also counts.
    let other = AccountId::from_bytes([0xE; 16]);
    replica.apply(Change::CreateAccount(account(other, "other"))).unwrap();
    let key = KeyRecord { role: Role::Operator, ..key_record(5) };
    replica.apply(Change::CreateKey { account: other, key }).unwrap();
    replica.apply(revoke(4)).unwrap();
    assert_eq!(replica.apply(Change::RevokeKey { account: other, id: id(5) }).map(drop), last(5));
}

#[test]
fn invalid_keys_free_capacity_and_the_last_hundred_are_retained() {
    let mut replica = Replica::populated();
    for number in 0..220 {
        replica.apply(create(number, Role::Reader, None)).unwrap();
        replica.apply(revoke(number)).unwrap();
    }
    // The last key became invalid after the cleanup that its creation triggered.
    assert_eq!(replica.account().keys.len(), 101);
    assert_eq!(replica.account().keys.keys().next(), Some(&id(119)));
    assert_eq!(replica.state.view.keys.len(), 101);
}

#[test]
fn retry_returns_the_original_key_or_account() {
    let mut replica = Replica::populated();
    let other = AccountId::from_bytes([0xE; 16]);
    let created = replica.request("a", [1; 32], Change::CreateAccount(account(other, "other"))).unwrap();
    let again = replica.request(
        "a",
        [1; 32],
        Change::CreateAccount(account(AccountId::from_bytes([9; 16]), "other")),
    );
    assert_eq!(again.unwrap().account().unwrap(), created.account().unwrap());
    // An operator's request for another account.
    let key = |number| Change::CreateKey { account: other, key: key_record(number) };
    let first = replica.request("b", [2; 32], key(1)).unwrap().api_key().unwrap();
    let again = replica.request("b", [2; 32], key(2)).unwrap().api_key().unwrap();
    assert_eq!((first.id, again.id), (id(1), id(1)));
    assert_eq!(State::decode(&replica.state.encode()).unwrap(), replica.state);
}

/// Returns the webhook's Twilio signing keys: the current key, and the next key with its start time.
fn tokens(replica: &Replica) -> (Option<String>, Option<(String, u64)>) {
    let keys = replica.account().sinks[&SINK].config.account_keys.clone().unwrap();
    let text = |secret: Secret| secret.expose().to_owned();
    (keys.current.map(text), keys.next.map(|(secret, since)| (text(secret), since.0)))
}

fn signing(number: u8) -> KeyRecord {
    KeyRecord { signing_secret: Some(Secret::new(format!("text {number}"))), ..key_record(number) }
}

#[test]
fn webhooks_that_sign_as_their_account_follow_its_signing_key() {
    let mut replica = Replica::populated();
    let config = SinkConfig {
        account_keys: Some(fanfare_model::AccountKeys::default()),
        ..webhook("whsec_AAAA", None)
    };
    replica.apply(update_sink(config, None)).unwrap();
    assert_eq!(tokens(&replica), (None, None));
    let create = |number| Change::CreateKey { account: ACCOUNT, key: signing(number) };
    let one = |number: u8| Some(format!("text {number}"));

    replica.apply(create(1)).unwrap();
    assert_eq!(tokens(&replica), (one(1), None));
    let second = replica.apply(create(2)).unwrap_err().to_string();
    assert!(second.contains("rotate"), "{second}");
    let rotate = |old, new, overlap_ends: Option<u64>| Change::RotateKey {
        account: ACCOUNT,
        id: id(old),
        successor: signing(new),
        overlap_ends: overlap_ends.map(Timestamp),
    };
    replica.apply(rotate(1, 3, Some(50_000))).unwrap();
    assert_eq!(tokens(&replica), (one(1), Some(("text 3".to_owned(), 50_000))));
    replica.apply(revoke(1)).unwrap();
    assert_eq!(tokens(&replica), (one(3), None), "a revoked key signs nothing");
    replica.apply(rotate(3, 4, None)).unwrap();
    assert_eq!(tokens(&replica), (one(4), None));
    replica.apply(revoke(4)).unwrap();
    assert_eq!(tokens(&replica), (None, None));
    replica.apply(create(5)).unwrap();
    assert_eq!(tokens(&replica), (one(5), None), "there is capacity for another one");
    assert_eq!(State::decode(&replica.state.encode()).unwrap(), replica.state);
}
