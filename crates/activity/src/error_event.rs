//! Converts errors to events that accounts can subscribe to, using Twilio's `ErrorLogs.Error` schema.

use fanfare_catalog::{AccountView, EventTypeStatus, View};
use fanfare_model::{EventIdHash, KeyHash, PartitionId};
use fanfare_partition::{RecordBatch, RecordBatchBuilder};
use fanfare_proto::cloudevents::v1::{
    CloudEvent,
    cloud_event::{CloudEventAttributeValue, Data, cloud_event_attribute_value::Attr},
};
use prost::Message;
use serde_json::json;

use crate::errors::DueError;

pub(crate) const TYPE: &str = "com.twilio.error-logs.error.logged";

/// Builds the event for `error` and returns it with its partition. Returns `None` if no subscription would receive it.
pub(crate) fn of(error: &DueError, id: EventIdHash, view: &View) -> Option<(PartitionId, RecordBatch)> {
    let account = &view
        .account(error.account)
        .filter(|account| error.publishes_event && is_subscribed(account, view))?
        .account;
    let (record, id) = (&error.record, format!("NO{:032x}", id.0));
    let time = jiff::Timestamp::from_millisecond(record.time.0.try_into().ok()?).ok()?;
    let payload =
        json!({ "error_code": record.code.number, "message": record.message, "count": record.count });
    let data = json!({
        "sid": id,
        "account_sid": account.id,
        "master_account_sid": account.parent.unwrap_or(account.id),
        "date_created": format!("{time:.3}"),
        "level": if record.code.is_warning { "WARNING" } else { "ERROR" },
        "service_sid": record.sink,
        "correlation_sid": record.subscription,
        "product_name": "Event Streams",
        "error_code": record.code.number.to_string(),
        "payload": payload.to_string(),
    });
    let content_type = CloudEventAttributeValue { attr: Some(Attr::CeString("application/json".to_owned())) };
    let event = CloudEvent {
        id,
        source: format!("/v1/Sinks/{}", record.sink),
        spec_version: "1.0".to_owned(),
        r#type: TYPE.to_owned(),
        attributes: [("datacontenttype".to_owned(), content_type)].into(),
        data: Some(Data::TextData(data.to_string())),
    };
    let (key, mut batch) = (KeyHash::of(&event.id), RecordBatchBuilder::new(account.id, account.shard.epoch));
    batch.push(&event.encode_to_vec(), EventIdHash::of(&event.source, &event.id), key);
    Some((PartitionId::events(account.shard.route(key)), batch.finish()))
}

fn is_subscribed(account: &AccountView, view: &View) -> bool {
    let parent = account.account.parent.and_then(|parent| view.account(parent));
    let of_parent = parent.into_iter().flat_map(|parent| parent.subscriptions.values());
    let subscriptions =
        account.subscriptions.values().chain(of_parent.filter(|one| one.includes_subaccounts));
    account.event_type(TYPE).is_some_and(|known| known.status != EventTypeStatus::Discontinued)
        && subscriptions.flat_map(|one| &one.types).any(|chosen| chosen.chooses(TYPE))
}
