//! Derives audit records by diffing two views, so that no command can omit its record.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use fanfare_model::{AccountId, Sink, Subscription};
use serde_json::{Value, json};

use super::{Draft, Object};
use crate::{AccountView, Actor, ApiKey, AuditRecord, ClusterView, EventType, Schema, View, differing};

/// The maximum number of queued records per account. A full outbox never blocks a change, because that change might be
/// the one that repairs the cluster.
const WAITING_MAX: usize = 1000;
/// A record number consists of the catalog revision and, in this many low bits, the record's index within the change.
const PLACE_BITS: u32 = 20;

struct ObjectChange {
    account: AccountId,
    kind: &'static str,
    name: String,
    before: Option<Value>,
    after: Option<Value>,
}

/// Records each object that differs from `before`, in both the owner's account and the actor's.
pub(super) fn record(draft: &mut Draft<'_>, before: &View, actor: Actor) {
    let mut changes = Vec::new();
    for (id, old, new) in differing(&before.accounts, &draft.view.accounts) {
        match (old, new) {
            (Some(old), Some(new)) => changes.extend(of_objects(old, new)),
            _ => {
                let [before, after] = [old, new].map(|view| view.map(|view| json!(view.account)));
                changes.push(ObjectChange {
                    account: *id,
                    kind: "account",
                    name: id.to_string(),
                    before,
                    after,
                });
            }
        }
    }
    if !Arc::ptr_eq(&before.cluster, &draft.view.cluster) {
        changes.extend(of_cluster(&before.cluster, &draft.view.cluster, actor));
    }
    for (number, change) in (draft.revision() << PLACE_BITS..).zip(changes) {
        let ObjectChange { account, kind, name, before, after } = change;
        let (time, kind) = (draft.now, kind.to_owned());
        let record =
            Arc::new(AuditRecord { number, time, actor, account, kind, name, before, after, omitted: 0 });
        for reader in BTreeSet::from([account, actor.account]) {
            if let Ok(view) = draft.edit(reader) {
                push(&mut view.audit, record.clone());
            }
        }
    }
}

/// Removes each account's records, up to the given number, after they have been written to the audit log.
pub(super) fn forget(draft: &mut Draft<'_>, written: BTreeMap<AccountId, u64>) -> Object {
    for (account, last) in written {
        if let Ok(view) = draft.edit(account) {
            view.audit.retain(|number, _| *number > last);
        }
    }
    Object::Nothing
}

fn push(waiting: &mut BTreeMap<u64, Arc<AuditRecord>>, record: Arc<AuditRecord>) {
    waiting.insert(record.number, record);
    if waiting.len() > WAITING_MAX
        && let Some((_, oldest)) = waiting.pop_first()
        && let Some(next) = waiting.values_mut().next()
    {
        Arc::make_mut(next).omitted += oldest.omitted + 1;
    }
}

fn of_objects<'a>(old: &'a AccountView, new: &'a AccountView) -> impl Iterator<Item = ObjectChange> {
    let account = new.account.id;
    let change = move |kind, name: &dyn ToString, [before, after]: [Option<Value>; 2]| ObjectChange {
        account,
        kind,
        name: name.to_string(),
        before,
        after,
    };
    let keys = differing(&old.keys, &new.keys)
        .map(move |(id, old, new)| change("key", id, [old.map(key), new.map(key)]));
    let event_types = differing(&old.event_types, &new.event_types)
        .map(move |(id, old, new)| change("event_type", id, [old.map(event_type), new.map(event_type)]));
    let schemas = differing(&old.schemas, &new.schemas)
        .map(move |(id, old, new)| change("schema", id, [old.map(schema), new.map(schema)]));
    let sinks =
        differing(&old.sinks, &new.sinks).map(move |(id, old, new)| change("sink", id, sinks(old, new)));
    let subscriptions = differing(&old.subscriptions, &new.subscriptions).map(move |(id, old, new)| {
        change("subscription", id, [old.map(subscription), new.map(subscription)])
    });
    keys.chain(event_types).chain(schemas).chain(sinks).chain(subscriptions)
}

fn of_cluster(old: &ClusterView, new: &ClusterView, actor: Actor) -> Vec<ObjectChange> {
    let [before, after] = [old, new].map(|view| Some(cluster(view)));
    let mut changes =
        vec![ObjectChange { account: actor.account, kind: "cluster", name: String::new(), before, after }];
    let limited =
        [old, new].into_iter().flat_map(|view| view.own_limits.keys().chain(view.family_limits.keys()));
    for &account in BTreeSet::from_iter(limited) {
        let [before, after] = [old, new].map(|view| limits(view, account));
        changes.push(ObjectChange { account, kind: "limits", name: account.to_string(), before, after });
    }
    changes.retain(|change| change.before != change.after);
    changes
}

fn limits(view: &ClusterView, account: AccountId) -> Option<Value> {
    let mut limits = view.own_limits.get(&account).map(|own| json!(own));
    if let Some(family) = view.family_limits.get(&account) {
        limits.get_or_insert_default()["family"] = json!(family);
    }
    limits
}

fn cluster(view: &ClusterView) -> Value {
    let nodes = BTreeMap::from_iter(view.brokers.values().map(|node| (&node.address, node.id)));
    let chosen = view.replicas.iter().filter(|placed| placed.preferred);
    let chosen = BTreeMap::from_iter(chosen.map(|placed| (placed.partition.to_string(), placed.broker)));
    json!({
        "format_version": view.format_version, "limits": view.limits, "nodes": nodes, "drained": view.drained,
        "chosen_leaders": chosen,
    })
}

fn key(key: &ApiKey) -> Value {
    json!({
        "description": key.description, "role": key.role, "expires_ms": key.expires, "successor": key.successor,
        "revoked": key.revoked.is_some(), "signs_webhooks": key.signing_secret.is_some(),
    })
}

fn event_type(stored: &EventType) -> Value {
    json!({
        "description": stored.description, "schema_id": stored.schema, "status": stored.status,
        "system": stored.is_system, "sink_kinds": stored.sink_kinds,
    })
}

fn schema(schema: &Schema) -> Value {
    json!({
        "description": schema.description, "compatibility": schema.compatibility,
        "latest_version": schema.latest_version(),
    })
}

fn subscription(stored: &Subscription) -> Value {
    let mut shown = json!({
        "name": stored.name, "description": stored.description, "sink_id": stored.sink, "selectors": stored.types,
        "paused": stored.paused, "receive_events_from_subaccounts": stored.includes_subaccounts, "start": stored.start,
    });
    if !stored.earlier_sinks.is_empty() {
        shown["earlier_sinks"] = json!(stored.earlier_sinks);
    }
    shown
}

/// Describes a sink before and after a change. Hidden settings appear as `***`, and are marked if they changed.
fn sinks(old: Option<&Sink>, new: Option<&Sink>) -> [Option<Value>; 2] {
    let describe = |sink: &Sink| {
        let (config, earlier) = (&sink.config, &old.unwrap_or(sink).config);
        let mask = |is_same| json!(if is_same { "***" } else { "*** (changed)" });
        let mut settings = json!({});
        for (name, text) in &config.visible {
            settings[name] = serde_json::from_str(text).unwrap_or_else(|_| json!(text));
        }
        for (name, secret) in &config.hidden {
            settings[name] = mask(earlier.hidden.get(name) == Some(secret));
        }
        if config.account_keys.is_some() {
            settings["account_keys"] = mask(earlier.account_keys == config.account_keys);
        }
        json!({
            "name": sink.name, "description": sink.description, "kind": config.kind, "host": config.host,
            "settings": settings, "delivery": sink.delivery,
        })
    };
    [old.map(describe), new.map(describe)]
}
