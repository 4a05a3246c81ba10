//! Accounts.

use std::sync::Arc;

use fanfare_model::AccountId;

use super::{Draft, Object, check_limit};
use crate::{
    Account, AccountView, ApiKey, ChangeError, ObjectKind, Role, Shard,
    command::{KeyRecord, NewAccount},
    names,
};

const KIND: ObjectKind = ObjectKind::Account;
const ACCOUNTS_MAX: u64 = 10_000;

pub(super) fn create(draft: &mut Draft<'_>, new: NewAccount) -> Result<Object, ChangeError> {
    check(draft, &new)?;
    Ok(Object::Account(put(draft, new)))
}

pub(super) fn bootstrap(
    draft: &mut Draft<'_>,
    new: NewAccount,
    key: KeyRecord,
) -> Result<Object, ChangeError> {
    if let Some(first) = draft.view.accounts.values().next() {
        return Err(ChangeError::Exists { kind: ObjectKind::Account, name: first.account.name.clone() });
    }
    check(draft, &new)?;
    draft.check_key(&key)?;
    let account = put(draft, new);
    draft.put_key(account.id, key)?;
    Ok(Object::Account(account))
}

/// Deletes an account and everything it owns. Its events stay in the log until they expire.
pub(super) fn delete(draft: &mut Draft<'_>, id: AccountId) -> Result<Object, ChangeError> {
    let view = draft.account(id)?;
    let in_use = |by: String| Err(ChangeError::InUse { kind: KIND, name: id.to_string(), by });
    if let Some(child) = draft.view.accounts.values().find(|view| view.account.parent == Some(id)) {
        return in_use(format!("its subaccount {}", child.account.id));
    }
    let operator = |key: &&Arc<ApiKey>| key.role == Role::Operator && key.is_live(draft.now);
    if let Some(key) = view.keys.values().find(operator) {
        return in_use(format!("the operator key {}: revoke it first", key.id));
    }
    if view.system.owner == Some(id) {
        return in_use("all accounts, because it owns the system types: delete those first".to_owned());
    }
    let keys = Arc::make_mut(&mut draft.view.keys);
    keys.retain(|_, owner| *owner != id);
    draft.view.accounts.remove(&id);
    if draft.view.cluster.own_limits.contains_key(&id) || draft.view.cluster.family_limits.contains_key(&id) {
        let cluster = Arc::make_mut(&mut draft.view.cluster);
        cluster.own_limits.remove(&id);
        cluster.family_limits.remove(&id);
    }
    draft.changed = true;
    Ok(Object::Nothing)
}

fn check(draft: &Draft<'_>, new: &NewAccount) -> Result<(), ChangeError> {
    names::check_account_name("account.name", &new.name)?;
    if let Some(parent) = new.parent
        && draft.account(parent)?.account.parent.is_some()
    {
        let problem = format!("is itself a subaccount: use the parent account of {parent} instead");
        return Err(ChangeError::invalid("account.parent_id", problem));
    }
    if new.partitions == 0 {
        return Err(ChangeError::invalid("account", "needs a stream with at least one partition"));
    }
    let is_sibling = |view: &Arc<AccountView>| view.account.parent == new.parent;
    if let Some(parent) = new.parent {
        let siblings = draft.view.accounts.values().filter(|view| is_sibling(view));
        check_limit(KIND, siblings.count(), draft.view.limits_of(parent).subaccounts_max)?;
    }
    // Two top-level accounts in the same ID family would receive each other's events.
    let taken = |view: &Arc<AccountView>| {
        is_sibling(view) && view.account.name == new.name
            || new.parent.is_none() && view.account.id.family() == new.id.family()
    };
    if draft.view.accounts.contains_key(&new.id) || draft.view.accounts.values().any(taken) {
        return Err(ChangeError::Exists { kind: ObjectKind::Account, name: new.name.clone() });
    }
    check_limit(ObjectKind::Account, draft.view.accounts.len(), ACCOUNTS_MAX)
}

fn put(draft: &mut Draft<'_>, new: NewAccount) -> Arc<Account> {
    draft.changed = true;
    let turn = draft.view.accounts.len() % usize::from(new.partitions);
    let partition = u16::try_from(turn).expect("the remainder is less than the partition count");
    // Partitions count usage separately, so a family with publishing limits must not spread to more of them.
    let limited_parent = new.parent.filter(|parent| draft.view.family_limits_of(*parent).limits_publishing());
    let shard = match limited_parent.and_then(|parent| draft.view.account(parent)) {
        Some(parent) => parent.account.shard.clone(),
        None => Shard { epoch: 1, partitions: vec![partition] },
    };
    let account = Account { id: new.id, name: new.name, shard, created: draft.now, parent: new.parent };
    let system = draft.view.accounts.values().next().map(|other| other.system.clone()).unwrap_or_default();
    draft
        .view
        .accounts
        .insert(account.id, Arc::new(AccountView { system, ..AccountView::new(account.clone()) }));
    Arc::new(account)
}
