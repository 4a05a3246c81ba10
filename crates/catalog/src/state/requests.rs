//! Idempotent requests. A command that repeats a request ID changes nothing and returns the original object.

use std::sync::Arc;

use fanfare_model::AccountId;

use super::{Draft, Object};
use crate::{ChangeError, ObjectKind, RequestId, RequestRecord, RequestedObject, request::PER_ACCOUNT_MAX};

/// Returns the current state of the object that `request` created or changed, or `None` if the request is new.
///
/// # Errors
/// Fails if the ID is malformed or was used for a different request, or if the object has been deleted.
pub(super) fn repeated(
    draft: &Draft<'_>,
    account: AccountId,
    request: &RequestId,
) -> Result<Option<Object>, ChangeError> {
    let RequestId { id, arguments } = request;
    RequestId::check(id)?;
    let view = draft.account(account)?;
    let Some(record) = view.requests.get(id).filter(|record| record.is_kept(draft.now)) else {
        return Ok(None);
    };
    if record.arguments != *arguments {
        return Err(ChangeError::RequestReused { id: id.clone() });
    }
    let object = match &record.object {
        // An operator's request may have created these in another account.
        RequestedObject::Account(id) => {
            draft.view.account(*id).map(|view| Object::Account(Arc::new(view.account.clone())))
        }
        RequestedObject::ApiKey(id) => draft.view.key(*id).cloned().map(Object::ApiKey),
        RequestedObject::EventType(name) => view.event_types.get(name).cloned().map(Object::EventType),
        RequestedObject::Schema(id) => view.schemas.get(id).cloned().map(Object::Schema),
        RequestedObject::SchemaVersion { schema, number } => view
            .schemas
            .get(schema)
            .filter(|schema| schema.version(*number).is_some())
            .map(|schema| Object::SchemaVersion { schema: schema.clone(), number: *number }),
        RequestedObject::Sink(id) => view.sinks.get(id).cloned().map(Object::Sink),
        RequestedObject::Subscription(id) => view.subscriptions.get(id).cloned().map(Object::Subscription),
    };
    object.map(Some).ok_or_else(|| not_found(&record.object))
}

/// Records the ID of a request that created or changed `object`. Evicts expired IDs, and the oldest ID if there are too
/// many.
pub(super) fn keep(
    draft: &mut Draft<'_>,
    account: AccountId,
    request: RequestId,
    object: &Object,
) -> Result<(), ChangeError> {
    let Some(object) = object.requested() else { return Ok(()) };
    let (now, index, revision) = (draft.now, draft.index, draft.revision());
    let requests = &mut draft.edit(account)?.requests;
    requests.retain(|_, record| record.is_kept(now));
    if requests.len() >= PER_ACCOUNT_MAX
        && let Some(oldest) = requests.values().min_by_key(|record| record.index).cloned()
    {
        requests.remove(&oldest.id);
    }
    let RequestId { id, arguments } = request;
    let record = RequestRecord { id: id.clone(), arguments, time: now, index, revision, object };
    requests.insert(id, Arc::new(record));
    Ok(())
}

impl Object {
    /// Returns the reference to store with the request, or `None` if tenant requests never create this kind of object.
    fn requested(&self) -> Option<RequestedObject> {
        match self {
            Self::Account(account) => Some(RequestedObject::Account(account.id)),
            Self::ApiKey(key) => Some(RequestedObject::ApiKey(key.id)),
            Self::EventType(event_type) => Some(RequestedObject::EventType(event_type.name.clone())),
            Self::Schema(schema) => Some(RequestedObject::Schema(schema.id.clone())),
            Self::SchemaVersion { schema, number } => {
                Some(RequestedObject::SchemaVersion { schema: schema.id.clone(), number: *number })
            }
            Self::Sink(sink) => Some(RequestedObject::Sink(sink.id)),
            Self::Subscription(subscription) => Some(RequestedObject::Subscription(subscription.id)),
            Self::Broker(_) | Self::Nothing => None,
        }
    }
}

/// Returns the error for a retried request whose object has since been deleted.
fn not_found(object: &RequestedObject) -> ChangeError {
    let (kind, name) = match object {
        RequestedObject::Account(id) => (ObjectKind::Account, id.to_string()),
        RequestedObject::ApiKey(id) => (ObjectKind::ApiKey, id.to_string()),
        RequestedObject::EventType(name) => (ObjectKind::EventType, name.clone()),
        RequestedObject::Schema(id) => (ObjectKind::Schema, id.clone()),
        RequestedObject::SchemaVersion { schema, number } => {
            (ObjectKind::SchemaVersion, format!("{schema} version {number}"))
        }
        RequestedObject::Sink(id) => (ObjectKind::Sink, id.to_string()),
        RequestedObject::Subscription(id) => (ObjectKind::Subscription, id.to_string()),
    };
    ChangeError::NotFound { kind, name }
}
