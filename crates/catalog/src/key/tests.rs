use std::{collections::BTreeMap, sync::Arc};

use fanfare_environment::Environment;
use fanfare_model::Timestamp;

use super::*;
use crate::{Account, AccountView, ApiKey, Shard};

const NOW: Timestamp = Timestamp(1000);

fn new_key() -> NewKey {
    NewKey::generate(&**Environment::system().random(), Role::Reader)
}

fn view_with(keys: &[(AccountId, KeyId, [u8; 32])]) -> View {
    let mut accounts: BTreeMap<AccountId, AccountView> = BTreeMap::new();
    for &(id, key, secret_hash) in keys {
        let shard = Shard { epoch: 1, partitions: vec![0] };
        let account = Account { id, name: id.to_string(), shard, created: Timestamp(0), parent: None };
        let view = accounts.entry(id).or_insert_with(|| AccountView::new(account));
        let key = ApiKey {
            id: key,
            account: id,
            description: String::new(),
            role: Role::Reader,
            secret_hash,
            created: Timestamp(0),
            expires: None,
            revoked: None,
            successor: None,
            signing_secret: None,
            revision: 1,
        };
        view.keys.insert(key.id, Arc::new(key));
    }
    View::of(1, Arc::default(), accounts.into_iter().map(|(id, view)| (id, Arc::new(view))).collect())
}

#[test]
fn key_authenticates_only_its_own_account() {
    let (one, other) = (AccountId::from_bytes([1; 16]), AccountId::from_bytes([2; 16]));
    let (key, other_key) = (new_key(), new_key());
    let view = view_with(&[(one, key.id, key.secret_hash), (other, other_key.id, other_key.secret_hash)]);
    let tenant = authenticate(&view, key.text.expose(), NOW).unwrap();
    assert_eq!((tenant.account(), tenant.key(), tenant.role()), (one, key.id, Role::Reader));
    assert_eq!(authenticate(&view, other_key.text.expose(), NOW).unwrap().account(), other);
}

#[test]
fn only_the_exact_key_authenticates() {
    let account = AccountId::from_bytes([1; 16]);
    let (key, unknown_key) = (new_key(), new_key());
    let keys = [(account, key.id, key.secret_hash), (account, unknown_key.id, unknown_key.secret_hash)];
    let view = view_with(&keys);
    let text = key.text.expose();
    assert_eq!(text.len(), "fanfare_sk_".len() + 32 + 1 + 64);
    assert!(authenticate(&view, text, NOW).is_some());

    let (id, secret) = text.strip_prefix("fanfare_sk_").unwrap().split_once('_').unwrap();
    let (_, foreign) = unknown_key.text.expose().rsplit_once('_').unwrap();
    let mut wrong = vec![
        String::new(),
        "fanfare_sk_".to_owned(),
        format!(" {text}"),
        format!("{text} "),
        format!("{text}0"),
        text[..text.len() - 1].to_owned(),
        format!("Fanfare_sk_{id}_{secret}"),
        format!("fanfare_sk_{id}{secret}"),
        format!("fanfare_sk_{id}_{foreign}"),
        format!("fanfare_sk_{}_{secret}", "0".repeat(32)),
        format!("fanfare_sk_{id}_{}", hex::encode(key.secret_hash)),
        "ü".repeat(64),
    ];
    for at in 0..secret.len() {
        let mut flipped = secret.as_bytes().to_vec();
        flipped[at] = if flipped[at] == b'0' { b'1' } else { b'0' };
        wrong.push(format!("fanfare_sk_{id}_{}", String::from_utf8(flipped).unwrap()));
    }
    for text in wrong {
        assert_eq!(authenticate(&view, &text, NOW), None, "{text} was accepted");
    }
}

#[test]
fn expired_or_revoked_key_does_not_authenticate() {
    let (account, key) = (AccountId::from_bytes([1; 16]), new_key());
    let mut view = view_with(&[(account, key.id, key.secret_hash)]);
    let ends: [(Option<u64>, Option<u64>, bool); 5] = [
        (None, None, true),
        (Some(1001), None, true),
        (Some(1000), None, false),
        (None, Some(900), false),
        // Revoked by a node whose clock is ahead.
        (None, Some(2000), false),
    ];
    for (expires, revoked, is_live) in ends {
        let account = Arc::make_mut(view.accounts.get_mut(&account).unwrap());
        let stored = Arc::make_mut(account.keys.get_mut(&key.id).unwrap());
        (stored.expires, stored.revoked) = (expires.map(Timestamp), revoked.map(Timestamp));
        let tenant = authenticate(&view, key.text.expose(), NOW);
        assert_eq!(tenant.is_some(), is_live, "expires {expires:?}, revoked {revoked:?}");
    }
}

#[test]
fn a_fresh_key_is_not_printed() {
    let key = new_key();
    let secret = key.text.expose().rsplit_once('_').unwrap().1.to_owned();
    assert!(!format!("{key:?}").contains(&secret));
}
