//! `/v1/Subscriptions/{Sid}/SubscribedEvents`: the event types that a subscription selects.

use std::sync::Arc;

use fanfare_control::{Selector, SelectorVersion, SubscriptionSettings};
use fanfare_model::{SubscribedType, Subscription};
use http::StatusCode;
use serde_json::{Value, json};

use super::{
    call::{Call, segment},
    page::{self, PageItem},
    response::{TwilioError, TwilioResponse},
    subscriptions::{check_type, types_empty, types_error, version},
};

/// The Twilio error code returned when the subscription already includes the event type.
const TYPE_TWICE: u32 = 91101;

pub(super) async fn list(call: &Call) -> Result<TwilioResponse, TwilioError> {
    let subscription = stored(call)?;
    let listed = |chosen: &SubscribedType| PageItem { key: chosen.event_type.clone(), item: chosen.clone() };
    let mut types: Vec<_> = subscription.types.iter().map(listed).collect();
    types.sort_by(|one, other| one.key.cmp(&other.key));
    page::respond(call, "types", &[], types, |chosen| document(call, &subscription, chosen))
}

pub(super) async fn create(call: &Call) -> Result<TwilioResponse, TwilioError> {
    let event_type = call.parameters.required("Type")?;
    let version = version(call.parameters.parsed("SchemaVersion")?).unwrap_or(SelectorVersion::Latest);
    if stored(call)?.types.iter().any(|chosen| chosen.event_type == event_type) {
        let message = format!("The subscription already includes the event type {event_type}");
        return Err(TwilioError::new(StatusCode::BAD_REQUEST, TYPE_TWICE, message));
    }
    check_type(call, event_type)?;
    let changed = change(call, event_type, Some(version)).await?;
    Ok(TwilioResponse::created(&chosen(call, &changed, event_type)?))
}

pub(super) async fn fetch(call: &Call) -> Result<TwilioResponse, TwilioError> {
    Ok(TwilioResponse::found(&chosen(call, &*stored(call)?, call.name(1))?))
}

/// Pins another schema version. Without `SchemaVersion`, nothing changes.
pub(super) async fn update(call: &Call) -> Result<TwilioResponse, TwilioError> {
    let event_type = call.name(1);
    let current = chosen(call, &*stored(call)?, event_type)?;
    let Some(version) = version(call.parameters.parsed("SchemaVersion")?) else {
        return Ok(TwilioResponse::found(&current));
    };
    let changed = change(call, event_type, Some(version)).await?;
    Ok(TwilioResponse::found(&chosen(call, &changed, event_type)?))
}

pub(super) async fn delete(call: &Call) -> Result<TwilioResponse, TwilioError> {
    let (subscription, event_type) = (stored(call)?, call.name(1));
    chosen(call, &subscription, event_type)?;
    if subscription.types.len() == 1 {
        return Err(types_empty());
    }
    change(call, event_type, None).await?;
    Ok(TwilioResponse::deleted())
}

fn stored(call: &Call) -> Result<Arc<Subscription>, TwilioError> {
    Ok(call.control.subscription(call.tenant, call.name(0))?.subscription)
}

/// Sets the subscription's version of `event_type`, or removes the type if `version` is `None`.
async fn change(
    call: &Call,
    event_type: &str,
    version: Option<SelectorVersion>,
) -> Result<Arc<Subscription>, TwilioError> {
    let change = |stored: &Subscription| {
        let mut settings = SubscriptionSettings::of(stored);
        settings.selectors.retain(|selector| selector.event_type != event_type);
        let selector = version.map(|version| Selector { event_type: event_type.to_owned(), version });
        settings.selectors.extend(selector);
        Ok(settings)
    };
    let changed = call.control.update_subscription(call.tenant, call.name(0), "", change).await;
    Ok(changed.map_err(types_error)?.subscription)
}

fn chosen(call: &Call, subscription: &Subscription, event_type: &str) -> Result<Value, TwilioError> {
    let found = subscription.types.iter().find(|chosen| chosen.event_type == event_type);
    let found = found.ok_or_else(|| TwilioError::not_found(&call.path))?;
    Ok(document(call, subscription, found))
}

fn document(call: &Call, subscription: &Subscription, chosen: &SubscribedType) -> Value {
    let SubscribedType { event_type, schema_version } = chosen;
    json!({
        "account_sid": subscription.account.to_string(),
        "subscription_sid": subscription.id.to_string(),
        "type": event_type,
        "schema_version": schema_version.unwrap_or(0),
        "url": call.link(&format!("Subscriptions/{}/SubscribedEvents/{}", subscription.id, segment(event_type))),
    })
}
