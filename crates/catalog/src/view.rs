//! The catalog's immutable views, one per revision.

use std::{collections::BTreeMap, sync::Arc};

use fanfare_model::{AccountId, KeyId, Sink, SinkId, Subscription, SubscriptionId};
use serde::{Deserialize, Serialize};

use crate::{
    Account, AccountLimits, ApiKey, AuditRecord, ClusterView, EventType, OwnLimits, RequestRecord, Schema,
};

/// One account and its objects: immutable, shared.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccountView {
    pub account: Account,
    pub event_types: BTreeMap<String, Arc<EventType>>,
    pub schemas: BTreeMap<String, Arc<Schema>>,
    pub sinks: BTreeMap<SinkId, Arc<Sink>>,
    pub subscriptions: BTreeMap<SubscriptionId, Arc<Subscription>>,
    pub keys: BTreeMap<KeyId, Arc<ApiKey>>,
    /// Carried-out requests by the ids that their callers chose.
    pub requests: BTreeMap<String, Arc<RequestRecord>>,
    /// Records that are not known to be in the audit log, by their numbers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub audit: BTreeMap<u64, Arc<AuditRecord>>,
    /// The same in every account. Its own types and schemas go before those of the same name.
    #[serde(skip)]
    pub system: Arc<SystemTypes>,
}

/// The event types that all accounts share, and their schemas. Derived from the one account that owns them.
#[derive(Debug, Default, PartialEq)]
pub struct SystemTypes {
    /// None while there is no such type.
    pub owner: Option<AccountId>,
    pub event_types: BTreeMap<String, Arc<EventType>>,
    pub schemas: BTreeMap<String, Arc<Schema>>,
}

impl SystemTypes {
    fn of(account: &AccountView) -> Self {
        let mut system = Self::default();
        for event_type in account.event_types.values().filter(|event_type| event_type.is_system) {
            system.owner = Some(account.account.id);
            system.event_types.insert(event_type.name.clone(), event_type.clone());
            let schema = event_type.schema.as_ref().and_then(|id| account.schemas.get(id));
            system.schemas.extend(schema.map(|schema| (schema.id.clone(), schema.clone())));
        }
        system
    }
}

impl AccountView {
    pub(crate) fn new(account: Account) -> Self {
        Self {
            account,
            event_types: BTreeMap::new(),
            schemas: BTreeMap::new(),
            sinks: BTreeMap::new(),
            subscriptions: BTreeMap::new(),
            keys: BTreeMap::new(),
            requests: BTreeMap::new(),
            audit: BTreeMap::new(),
            system: Arc::default(),
        }
    }

    /// An event type that the account may use: its own, or a system type.
    #[must_use]
    pub fn event_type(&self, name: &str) -> Option<&Arc<EventType>> {
        self.event_types.get(name).or_else(|| self.system.event_types.get(name))
    }

    /// A schema that the account may read: its own, or that of a system type.
    #[must_use]
    pub fn schema(&self, id: &str) -> Option<&Arc<Schema>> {
        self.schemas.get(id).or_else(|| self.system.schemas.get(id))
    }

    /// The schema that events of the type are validated against, which is one of the type's owner.
    #[must_use]
    pub fn schema_of(&self, event_type: &EventType) -> Option<&Arc<Schema>> {
        let schemas = if event_type.is_system { &self.system.schemas } else { &self.schemas };
        schemas.get(event_type.schema.as_ref()?)
    }

    /// True if the account and all its objects name `id` as theirs.
    pub(crate) fn is_of(&self, id: AccountId) -> bool {
        let mut owners = (self.sinks.values().map(|sink| sink.account))
            .chain(self.subscriptions.values().map(|subscription| subscription.account))
            .chain(self.keys.values().map(|key| key.account));
        self.account.id == id && owners.all(|owner| owner == id)
    }
}

/// The whole catalog at one revision: immutable, shared, cheap to hold. A change copies one account's maps at most.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct View {
    /// Rises with every applied change.
    pub revision: u64,
    pub accounts: BTreeMap<AccountId, Arc<AccountView>>,
    /// The keys of all accounts.
    pub keys: Arc<BTreeMap<KeyId, AccountId>>,
    pub cluster: Arc<ClusterView>,
}

impl View {
    #[must_use]
    pub fn account(&self, id: AccountId) -> Option<&Arc<AccountView>> {
        self.accounts.get(&id)
    }

    /// The limits that hold for an account. A subaccount without limits of publishing has those of its parent.
    #[must_use]
    pub fn limits_of(&self, id: AccountId) -> AccountLimits {
        let own = |id| self.cluster.own_limits.get(&id).copied().unwrap_or_default();
        let OwnLimits { events_per_second_max, bytes_per_second_max, retained_bytes_max, .. } =
            self.account(id).and_then(|view| view.account.parent).map(own).unwrap_or_default();
        let inherited = OwnLimits {
            events_per_second_max,
            bytes_per_second_max,
            retained_bytes_max,
            ..OwnLimits::default()
        };
        self.cluster.limits.with(inherited).with(own(id))
    }

    /// A key of any account, also one that has ended.
    #[must_use]
    pub fn key(&self, id: KeyId) -> Option<&Arc<ApiKey>> {
        self.account(*self.keys.get(&id)?)?.keys.get(&id)
    }

    /// A view of `accounts`, its index of keys and its system types derived from them.
    pub(crate) fn of(
        revision: u64,
        cluster: Arc<ClusterView>,
        accounts: BTreeMap<AccountId, Arc<AccountView>>,
    ) -> Self {
        let keys = accounts
            .iter()
            .flat_map(|(account, view)| view.keys.keys().map(|key| (*key, *account)))
            .collect();
        let owner = accounts.values().find_map(|account| SystemTypes::of(account).owner);
        let mut view = Self { revision, accounts, keys: Arc::new(keys), cluster };
        if let Some(owner) = owner {
            view.share_types_of(owner);
        }
        view
    }

    /// Gives every account the system types of `id`, if these have changed. Types of any other account change nothing.
    pub(crate) fn share_types_of(&mut self, id: AccountId) {
        let Some(account) = self.account(id) else { return };
        let system = Arc::new(SystemTypes::of(account));
        if system != account.system && account.system.owner.is_none_or(|owner| owner == id) {
            self.accounts.values_mut().for_each(|account| Arc::make_mut(account).system = system.clone());
        }
    }
}

/// Each key whose object was created, replaced or deleted, with the old object and the new one, ascending. Views share
/// unchanged objects, so equal pointers are equal objects.
pub fn differing<'a, K: Ord, V>(
    old: &'a BTreeMap<K, Arc<V>>,
    new: &'a BTreeMap<K, Arc<V>>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    let (mut old, mut new) = (old.iter().peekable(), new.iter().peekable());
    let pairs = std::iter::from_fn(move || {
        let key = [old.peek(), new.peek()].into_iter().flatten().map(|(key, _)| *key).min()?;
        let [old, new] = [&mut old, &mut new]
            .map(|side| side.next_if(|(next, _)| *next == key).map(|(_, object)| &**object));
        Some((key, old, new))
    });
    pairs.filter(|(_, old, new)| old.map(std::ptr::from_ref) != new.map(std::ptr::from_ref))
}
