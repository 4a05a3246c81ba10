//! `/v1/Subscriptions`. A subscription's event types are separate resources (see `subscribed_events`).

use fanfare_control::{
    ControlError, ListRequest, Selector, SelectorVersion, SubscriptionSettings, SubscriptionStatus,
};
use fanfare_model::{StartAt, Subscription};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    call::Call,
    page::{self, PageItem},
    response::{TwilioError, TwilioResponse, date},
    sinks,
};

/// Codes from Twilio's error dictionary.
const NOT_CREATED: u32 = 91101;
const TYPES_EMPTY: u32 = 91103;

const SUBACCOUNTS: &str = "ReceiveEventsFromSubaccounts";

/// A value of the `Types` parameter.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChosenType {
    #[serde(rename = "type")]
    event_type: String,
    schema_version: Option<u32>,
}

pub(super) async fn list(call: &Call) -> Result<TwilioResponse, TwilioError> {
    let sink =
        call.parameters.get("SinkSid").map(|sink| call.control.sink_id(call.tenant, "SinkSid", sink).ok());
    let all = ListRequest { after: None, limit: usize::MAX };
    let mut subscriptions = call.control.list_subscriptions(call.tenant, &all)?.items;
    subscriptions.retain(|status| sink.is_none_or(|sink| sink == Some(status.subscription.sink)));
    let listed = |item: SubscriptionStatus| PageItem { key: item.subscription.id, item: item.subscription };
    let subscriptions = subscriptions.into_iter().map(listed).collect();
    page::respond(call, "subscriptions", &["SinkSid"], subscriptions, |subscription| {
        document(call, subscription)
    })
}

pub(super) async fn create(call: &Call) -> Result<TwilioResponse, TwilioError> {
    if call.parameters.get("Description") == Some("") {
        return Err(TwilioError::invalid("Description must not be empty").with_specific_code(NOT_CREATED));
    }
    let description = call.parameters.required("Description")?.to_owned();
    let sink_id = call.parameters.required("SinkSid")?.to_owned();
    let types = call.parameters.all("Types").iter().filter(|chosen| !chosen.is_empty());
    let selectors = types.map(|chosen| selector(chosen)).collect::<Result<Vec<_>, _>>()?;
    if selectors.is_empty() {
        return Err(types_empty());
    }
    call.control
        .sink(call.tenant, &sink_id)
        .map_err(|error| sinks::lookup_error(error).into_bad_request())?;
    selectors.iter().try_for_each(|selector| check_type(call, &selector.event_type))?;
    let includes_subaccounts = call.parameters.parsed(SUBACCOUNTS)?.unwrap_or(false);
    let settings = SubscriptionSettings {
        name: None,
        description,
        sink_id,
        selectors,
        includes_subaccounts,
        drains_old_sink: false,
    };
    let created = call.control.create_subscription(call.tenant, settings, StartAt::Next).await;
    let created = created.map_err(|error| types_error(error).with_specific_code(NOT_CREATED))?;
    Ok(TwilioResponse::created(&document(call, &created.subscription)))
}

pub(super) async fn fetch(call: &Call) -> Result<TwilioResponse, TwilioError> {
    let found = call.control.subscription(call.tenant, call.name(0))?;
    Ok(TwilioResponse::found(&document(call, &found.subscription)))
}

pub(super) async fn update(call: &Call) -> Result<TwilioResponse, TwilioError> {
    let description = call.parameters.get("Description").filter(|description| !description.is_empty());
    let subaccounts = call.parameters.parsed(SUBACCOUNTS)?;
    // Libraries released before July 2025 send this parameter.
    let sink = call.parameters.get("SinkSid");
    if let Some(sink) = sink {
        call.control.subscription(call.tenant, call.name(0))?;
        call.control
            .sink(call.tenant, sink)
            .map_err(|error| sinks::lookup_error(error).into_bad_request())?;
    }
    let change = |stored: &Subscription| {
        let settings = SubscriptionSettings::of(stored);
        let description = description.map_or(settings.description, str::to_owned);
        let includes_subaccounts = subaccounts.unwrap_or(stored.includes_subaccounts);
        let sink_id = sink.map_or(settings.sink_id, str::to_owned);
        Ok(SubscriptionSettings { description, sink_id, includes_subaccounts, ..settings })
    };
    let updated = call.control.update_subscription(call.tenant, call.name(0), "", change).await?;
    Ok(TwilioResponse::found(&document(call, &updated.subscription)))
}

pub(super) async fn delete(call: &Call) -> Result<TwilioResponse, TwilioError> {
    call.control.delete_subscription(call.tenant, call.name(0), "").await?;
    Ok(TwilioResponse::deleted())
}

pub(super) fn types_empty() -> TwilioError {
    TwilioError::new(StatusCode::BAD_REQUEST, TYPES_EMPTY, "A subscription needs at least one event type")
}

/// Checks that the event type exists. This returns Twilio's specific code, whereas the catalog would report only that
/// the subscription is invalid.
pub(super) fn check_type(call: &Call, event_type: &str) -> Result<(), TwilioError> {
    let found = call.control.event_type(call.tenant, event_type);
    found.map(drop).map_err(|error| TwilioError::from(error).into_bad_request())
}

/// Converts an error about a subscription's event types.
pub(super) fn types_error(error: ControlError) -> TwilioError {
    TwilioError::from(error).rename_field("subscription.selectors", "Types")
}

/// Returns the requested version. Twilio's API uses 0 for a missing version.
pub(super) fn version(schema_version: Option<u32>) -> Option<SelectorVersion> {
    schema_version.filter(|version| *version > 0).map(SelectorVersion::Pinned)
}

fn selector(chosen: &str) -> Result<Selector, TwilioError> {
    let ChosenType { event_type, schema_version } = serde_json::from_str(chosen).map_err(|error| {
        TwilioError::invalid(format!("Types: {error}; each value must be a JSON object with a type field"))
    })?;
    Ok(Selector { event_type, version: version(schema_version).unwrap_or(SelectorVersion::Latest) })
}

fn document(call: &Call, subscription: &Subscription) -> Value {
    let link = |rest: &str| call.link(&format!("Subscriptions/{}{rest}", subscription.id));
    json!({
        "sid": subscription.id.to_string(),
        "account_sid": subscription.account.to_string(),
        "sink_sid": subscription.sink.to_string(),
        "description": subscription.description,
        "receive_events_from_subaccounts": subscription.includes_subaccounts,
        "date_created": date(subscription.created),
        "date_updated": date(subscription.updated),
        "url": link(""),
        "links": { "subscribed_events": link("/SubscribedEvents") },
    })
}
