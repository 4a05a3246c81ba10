//! The replicated state and its transitions. Applying commands is deterministic: the same commands at the same
//! positions produce identical bytes on every replica. A rejected command changes only the position and the time.

mod accounts;
mod api_keys;
mod audit;
mod brokers;
mod changed;
mod document;
mod event_types;
mod requests;
mod schemas;
mod sinks;
mod subscriptions;

use std::sync::Arc;

use fanfare_log::Position;
use fanfare_model::{AccountId, Sink, Subscription, Timestamp};

use self::brokers::ClusterDraft;
use crate::{
    Account, AccountLimits, AccountView, ApiKey, Broker, ChangeError, ClusterChange, EventType, ObjectKind,
    Schema, SchemaSettings, View,
    command::{Change, Command, CommandError, Conditions},
};

pub(crate) use document::{DocumentError, PositionRecord, StateHeader};

/// The state at one log position. Cheap to clone, because the view is copy-on-write.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct State {
    /// The position of the last command, whether accepted or rejected. `None` before the first.
    pub(crate) applied: Option<Position>,
    /// The latest timestamp of any command.
    pub(crate) time: Timestamp,
    pub(crate) view: Arc<View>,
}

/// The result of an accepted command.
#[derive(Clone, Debug)]
pub(crate) struct Changed {
    /// The catalog revision that includes the change.
    pub(crate) revision: u64,
    pub(crate) object: Object,
}

#[derive(Clone, Debug)]
pub(crate) enum Object {
    Account(Arc<Account>),
    ApiKey(Arc<ApiKey>),
    Broker(Broker),
    EventType(Arc<EventType>),
    Schema(Arc<Schema>),
    /// A version that was added to a schema.
    SchemaVersion {
        schema: Arc<Schema>,
        number: u32,
    },
    Sink(Arc<Sink>),
    Subscription(Arc<Subscription>),
    /// There is nothing to return, or the object was deleted.
    Nothing,
}

pub(crate) type Reply = Result<Changed, ChangeError>;

impl State {
    /// Applies the command at `position`, which must be after the last applied position.
    pub(crate) fn apply(&mut self, position: Position, stored: &[u8]) -> Result<Reply, CommandError> {
        let command = Command::decode(stored)?;
        self.applied = Some(position);
        Ok(self.change(position.index, command))
    }

    /// Returns the reply that `command` would get, without applying it.
    pub(crate) fn dry_run(&self, command: &Command) -> Reply {
        self.clone().change(self.applied_index() + 1, command.clone().by(None))
    }

    /// Applies the command at log index `index`.
    fn change(&mut self, index: u64, command: Command) -> Reply {
        self.time = self.time.max(command.time);
        let audited = command.actor.map(|actor| (actor, self.view.clone()));
        // The view is copied only if it is shared. A rejected change leaves it unmodified.
        let (now, view) = (self.time, Arc::make_mut(&mut self.view));
        let mut draft = Draft { now, index, view, changed: false, expected_revision: None };
        let object = draft.conditional_change(command.change, command.conditions)?;
        if let Some((actor, before)) = audited {
            audit::record(&mut draft, &before, actor);
        }
        if draft.changed {
            draft.view.revision += 1;
        }
        Ok(Changed { revision: self.view.revision, object })
    }

    /// Returns the index of the last command, or 0 before the first.
    pub(crate) fn applied_index(&self) -> u64 {
        self.applied.map_or(0, |position| position.index)
    }

    /// Returns the SHA-256 digest of the encoded state. Replicas that applied the same commands have the same digest.
    #[cfg(test)]
    pub(crate) fn hash(&self) -> [u8; 32] {
        <sha2::Sha256 as sha2::Digest>::digest(self.encode()).into()
    }
}

/// A view that is being modified. Every change must finish validation before it modifies anything.
struct Draft<'a> {
    now: Timestamp,
    /// The command's log index.
    index: u64,
    view: &'a mut View,
    changed: bool,
    /// The expected revision of the object, for changes that do not carry their own. `None` matches any.
    expected_revision: Option<u64>,
}

impl Draft<'_> {
    /// Applies a change if its preconditions hold. A retry of an executed request changes nothing and skips the
    /// preconditions.
    fn conditional_change(
        &mut self,
        change: Change,
        conditions: Option<Conditions>,
    ) -> Result<Object, ChangeError> {
        let Some(Conditions { account, expected_revision, request }) = conditions else {
            return self.change(change);
        };
        self.expected_revision = expected_revision;
        let Some(request) = request else { return self.change(change) };
        if let Some(object) = requests::repeated(self, account, &request)? {
            return Ok(object);
        }
        let object = self.change(change)?;
        requests::keep(self, account, request, &object)?;
        Ok(object)
    }

    fn change(&mut self, change: Change) -> Result<Object, ChangeError> {
        match change {
            #[cfg(test)]
            Change::Future => Ok(Object::Nothing),
            Change::CreateAccount(account) => accounts::create(self, account),
            Change::DeleteAccount { account } => accounts::delete(self, account),
            Change::Bootstrap { account, key } => accounts::bootstrap(self, account, key),
            Change::CreateKey { account, key } => self.create_key(account, key),
            Change::RotateKey { account, id, successor, overlap_ends } => {
                self.rotate_key(account, id, successor, overlap_ends)
            }
            Change::RevokeKey { account, id } => self.revoke_key(account, id),
            Change::CreateEventType { account, event_type } => self.create_event_type(account, event_type),
            Change::UpdateEventType { account, event_type, expected_revision } => {
                self.update_event_type(account, event_type, expected_revision)
            }
            Change::DeleteEventType { account, name } => self.delete_event_type(account, name),
            Change::CreateSchema { account, id, description, document, compatibility } => {
                let schema = self.new_schema(id, SchemaSettings { description, compatibility }, document);
                self.create_schema(account, schema)
            }
            Change::CreateSchemaVersion { account, id, document } => {
                self.create_schema_version(account, id, document)
            }
            Change::UpdateSchema { account, id, description, expected_revision, compatibility } => {
                let settings = SchemaSettings { description, compatibility };
                self.update_schema(account, id, settings, expected_revision)
            }
            Change::DeleteSchema { account, id } => self.delete_schema(account, id),
            Change::CreateSink { account, id, sink } => self.create_sink(account, id, sink),
            Change::UpdateSink { account, id, sink, expected_revision } => {
                self.update_sink(account, id, sink, expected_revision)
            }
            Change::DeleteSink { account, id } => self.delete_sink(account, id),
            Change::CreateSubscription { account, subscription } => {
                self.create_subscription(account, subscription)
            }
            Change::UpdateSubscription { account, id, spec, expected_revision } => {
                self.update_subscription(account, id, spec, expected_revision)
            }
            Change::DeleteSubscription { account, id } => self.delete_subscription(account, id),
            Change::PauseSubscription { account, id } => self.pause(account, id),
            Change::ResumeSubscription { account, id } => self.resume(account, id),
            Change::SeekSubscription { account, id, start } => subscriptions::seek(self, account, id, start),
            Change::RegisterBroker(broker) => self.cluster().register_broker(broker),
            Change::ReplaceBroker { broker, address } => self.cluster().replace_broker(broker, address),
            Change::JoinBroker { broker, incarnation } => self.cluster().join_broker(broker, incarnation),
            Change::AssignReplicas { broker, partitions } => {
                self.cluster().assign_replicas(broker, partitions)
            }
            Change::RemoveReplicas { broker, partitions } => {
                self.cluster().remove_replicas(broker, partitions)
            }
            Change::AuditWritten(written) => Ok(audit::forget(self, written)),
            Change::SetLimits(limits) => self.cluster().set_limits(limits),
            Change::Cluster(change) => {
                if let ClusterChange::OwnLimits { account, .. } = change {
                    self.account(account)?;
                }
                self.cluster().change_cluster(change)
            }
        }
    }

    fn cluster(&mut self) -> ClusterDraft<'_> {
        ClusterDraft {
            now: self.now,
            index: self.index,
            cluster: &mut self.view.cluster,
            changed: &mut self.changed,
        }
    }

    /// Returns the revision that this change will have.
    fn revision(&self) -> u64 {
        self.view.revision + 1
    }

    fn account(&self, id: AccountId) -> Result<&AccountView, ChangeError> {
        self.view.account(id).map(AsRef::as_ref).ok_or_else(|| no_account(id))
    }

    /// Checks that `added` more of a resource would exceed neither the account's limit nor its family's.
    fn check_limits(
        &self,
        account: AccountId,
        kind: ObjectKind,
        added: usize,
        usage: fn(&AccountView) -> usize,
        limit_in: fn(AccountLimits) -> u64,
    ) -> Result<(), ChangeError> {
        let limit = limit_in(self.view.limits_of(account));
        if (usage(self.account(account)?) + added) as u64 > limit {
            return Err(ChangeError::Limit { kind, limit });
        }
        let limit = limit_in(self.view.family_limits_of(account));
        if (self.view.family(account).map(usage).sum::<usize>() + added) as u64 > limit {
            return Err(ChangeError::FamilyLimit { kind, limit });
        }
        Ok(())
    }

    /// Returns the account for modification. The change must not be rejected after this call.
    fn edit(&mut self, id: AccountId) -> Result<&mut AccountView, ChangeError> {
        let account = self.view.accounts.get_mut(&id).ok_or_else(|| no_account(id))?;
        self.changed = true;
        Ok(Arc::make_mut(account))
    }
}

fn no_account(id: AccountId) -> ChangeError {
    ChangeError::NotFound { kind: ObjectKind::Account, name: id.to_string() }
}

/// Checks that the object is at the revision that the caller read.
fn check_revision(
    kind: ObjectKind,
    name: &str,
    expected_revision: Option<u64>,
    revision: u64,
) -> Result<(), ChangeError> {
    match expected_revision {
        Some(expected) if expected != revision => {
            Err(ChangeError::Stale { kind, name: name.to_owned(), revision })
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks that an account with `count` objects of `kind` may create another.
fn check_limit(kind: ObjectKind, count: usize, limit: u64) -> Result<(), ChangeError> {
    if count as u64 >= limit { Err(ChangeError::Limit { kind, limit }) } else { Ok(()) }
}

#[cfg(test)]
pub(crate) mod tests;
