//! The catalog's immutable views, one per revision.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use fanfare_model::{AccountId, KeyId, Sink, SinkId, Subscription, SubscriptionId};
use serde::{Deserialize, Serialize};

use crate::{
    Account, AccountLimits, ApiKey, AuditRecord, ClusterView, EventType, OwnLimits, RequestRecord, Role,
    Schema,
};

/// An immutable, shared snapshot of an account and its objects.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccountView {
    pub account: Account,
    pub event_types: BTreeMap<String, Arc<EventType>>,
    pub schemas: BTreeMap<String, Arc<Schema>>,
    pub sinks: BTreeMap<SinkId, Arc<Sink>>,
    pub subscriptions: BTreeMap<SubscriptionId, Arc<Subscription>>,
    pub keys: BTreeMap<KeyId, Arc<ApiKey>>,
    /// Executed requests by request ID.
    pub requests: BTreeMap<String, Arc<RequestRecord>>,
    /// Audit records that are not yet confirmed to be in the audit log, by number.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub audit: BTreeMap<u64, Arc<AuditRecord>>,
    /// Shared by all accounts. The account's own types and schemas shadow those with the same name.
    #[serde(skip)]
    pub system: Arc<SystemTypes>,
}

/// The system event types and their schemas, derived from the account that owns them.
#[derive(Debug, Default, PartialEq)]
pub struct SystemTypes {
    /// `None` if there are no system types.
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

    /// Returns the account's own event type with this name, or else the system type.
    #[must_use]
    pub fn event_type(&self, name: &str) -> Option<&Arc<EventType>> {
        self.event_types.get(name).or_else(|| self.system.event_types.get(name))
    }

    /// Returns the account's own schema with this ID, or else the system schema.
    #[must_use]
    pub fn schema(&self, id: &str) -> Option<&Arc<Schema>> {
        self.schemas.get(id).or_else(|| self.system.schemas.get(id))
    }

    /// Returns the schema that validates events of the type. It belongs to the type's owner.
    #[must_use]
    pub fn schema_of(&self, event_type: &EventType) -> Option<&Arc<Schema>> {
        let schemas = if event_type.is_system { &self.system.schemas } else { &self.schemas };
        schemas.get(event_type.schema.as_ref()?)
    }

    /// Returns whether the account has an operator key that has not been revoked.
    #[must_use]
    pub fn has_operator(&self) -> bool {
        self.keys.values().any(|key| key.role == Role::Operator && key.revoked.is_none())
    }

    /// Returns whether the account and all of its objects have the account ID `id`.
    pub(crate) fn is_of(&self, id: AccountId) -> bool {
        let mut owners = (self.sinks.values().map(|sink| sink.account))
            .chain(self.subscriptions.values().map(|subscription| subscription.account))
            .chain(self.keys.values().map(|key| key.account));
        self.account.id == id && owners.all(|owner| owner == id)
    }
}

/// An immutable, shared snapshot of the catalog at one revision. Successive views share unchanged accounts and objects.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct View {
    /// Increases with every applied change.
    pub revision: u64,
    pub accounts: BTreeMap<AccountId, Arc<AccountView>>,
    /// The account that owns each key.
    pub keys: Arc<BTreeMap<KeyId, AccountId>>,
    pub cluster: Arc<ClusterView>,
}

impl View {
    #[must_use]
    pub fn account(&self, id: AccountId) -> Option<&Arc<AccountView>> {
        self.accounts.get(&id)
    }

    /// Returns an account's effective limits. A subaccount without its own publish limits inherits its parent's.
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

    /// Returns the top-level account and the subaccounts of the family that `id` belongs to.
    pub fn family(&self, id: AccountId) -> impl Iterator<Item = &AccountView> {
        let accounts = self.accounts.range(id.family()..).map(|(_, view)| &**view);
        accounts.take_while(move |view| view.account.id.family() == id.family())
    }

    /// Returns the effective limits on the totals of the family that `id` belongs to.
    #[must_use]
    pub fn family_limits_of(&self, id: AccountId) -> AccountLimits {
        let top_level = self.account(id).and_then(|view| view.account.parent).unwrap_or(id);
        let set = self.cluster.family_limits.get(&top_level).copied().unwrap_or_default();
        self.limits_of(top_level).for_family().with(set)
    }

    /// Like [`Self::family_limits_of`], but divides the publishing limits equally among the family's partitions, because
    /// each partition enforces them separately.
    #[must_use]
    pub fn family_limits_per_partition(&self, id: AccountId) -> AccountLimits {
        let limits = self.family_limits_of(id);
        if !limits.limits_publishing() {
            return limits;
        }
        let partitions = BTreeSet::from_iter(self.family(id).flat_map(|view| &view.account.shard.partitions));
        let part = |limit: u64, min: u64| match limit {
            AccountLimits::UNLIMITED => limit,
            _ => (limit / partitions.len().max(1) as u64).max(min),
        };
        AccountLimits {
            events_per_second_max: part(limits.events_per_second_max, 1),
            bytes_per_second_max: part(limits.bytes_per_second_max, 1),
            retained_bytes_max: part(limits.retained_bytes_max, AccountLimits::RETAINED_BYTES_MIN),
            ..limits
        }
    }

    /// Returns a key from any account, even if it has expired or been revoked.
    #[must_use]
    pub fn key(&self, id: KeyId) -> Option<&Arc<ApiKey>> {
        self.account(*self.keys.get(&id)?)?.keys.get(&id)
    }

    /// Builds a view of `accounts`, and derives the key index and the system types.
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

    /// Propagates the system types of account `id` to every account, if they have changed.
    pub(crate) fn share_types_of(&mut self, id: AccountId) {
        let Some(account) = self.account(id) else { return };
        let system = Arc::new(SystemTypes::of(account));
        if system != account.system && account.system.owner.is_none_or(|owner| owner == id) {
            self.accounts.values_mut().for_each(|account| Arc::make_mut(account).system = system.clone());
        }
    }
}

/// Yields each key whose object was created, replaced or deleted, in ascending order, with the old and new object.
/// Views share unchanged objects, so comparing pointers is sufficient.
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
