//! `/v1/Types`: the event types that subscriptions can select.

use std::sync::Arc;

use fanfare_control::{EventType, EventTypeStatus, ListRequest};
use serde_json::{Value, json};

use super::{
    call::{Call, segment},
    page::{self, PageItem},
    response::{TwilioError, TwilioResponse, date},
};

pub(super) async fn list(call: &Call) -> Result<TwilioResponse, TwilioError> {
    let schema = call.parameters.get("SchemaId");
    let all = ListRequest { after: None, limit: usize::MAX };
    let mut types = call.control.list_event_types(call.tenant, &all)?.items;
    types.retain(|event_type| schema.is_none_or(|schema| event_type.schema.as_deref() == Some(schema)));
    let listed = |item: Arc<EventType>| PageItem { key: item.name.clone(), item };
    let types = types.into_iter().map(listed).collect();
    page::respond(call, "types", &["SchemaId"], types, |event_type| document(call, event_type))
}

pub(super) async fn fetch(call: &Call) -> Result<TwilioResponse, TwilioError> {
    Ok(TwilioResponse::found(&document(call, &*call.control.event_type(call.tenant, call.name(0))?)))
}

fn document(call: &Call, event_type: &EventType) -> Value {
    let status = match event_type.status {
        EventTypeStatus::Available => "available",
        EventTypeStatus::Deprecated => "deprecated",
        EventTypeStatus::Restricted => "restricted",
        EventTypeStatus::Discontinued => "discontinued",
    };
    let schema = event_type.schema.as_ref().map(|id| call.link(&format!("Schemas/{id}/Versions")));
    json!({
        "type": event_type.name,
        "schema_id": event_type.schema,
        "status": status,
        "description": event_type.description,
        "documentation_url": null,
        "date_created": date(event_type.created),
        "date_updated": date(event_type.updated),
        "url": call.link(&format!("Types/{}", segment(&event_type.name))),
        "links": { "schema": schema },
    })
}
