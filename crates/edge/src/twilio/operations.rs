//! The API's operations. Each requires the same permission as the equivalent gRPC method.

use futures_util::future::{BoxFuture, FutureExt};
use http::Method;

use super::{
    call::Call,
    event_types,
    response::{TwilioError, TwilioResponse},
    schemas, sinks, subscribed_events, subscriptions,
};

type Handler = fn(&Call) -> BoxFuture<'_, Result<TwilioResponse, TwilioError>>;

pub(super) struct Operation {
    pub(super) verb: Method,
    /// The path under `/v1/`. A segment in braces is a path parameter.
    pub(super) route: &'static str,
    /// The gRPC method with the same effect.
    pub(super) method: &'static str,
    pub(super) handler: Handler,
}

const fn operation(verb: Method, route: &'static str, method: &'static str, handler: Handler) -> Operation {
    Operation { verb, route, method, handler }
}

const GET: Method = Method::GET;
const POST: Method = Method::POST;
const DELETE: Method = Method::DELETE;

const LIST_TYPES: &str = "/fanfare.v1.EventTypeService/ListEventTypes";
const GET_TYPE: &str = "/fanfare.v1.EventTypeService/GetEventType";
const GET_SCHEMA: &str = "/fanfare.v1.SchemaService/GetSchema";
const LIST_VERSIONS: &str = "/fanfare.v1.SchemaService/ListSchemaVersions";
const GET_VERSION: &str = "/fanfare.v1.SchemaService/GetSchemaVersion";
const LIST_SINKS: &str = "/fanfare.v1.SinkService/ListSinks";
const CREATE_SINK: &str = "/fanfare.v1.SinkService/CreateSink";
const GET_SINK: &str = "/fanfare.v1.SinkService/GetSink";
const UPDATE_SINK: &str = "/fanfare.v1.SinkService/UpdateSink";
const TEST_SINK: &str = "/fanfare.v1.SinkService/TestSink";
const DELETE_SINK: &str = "/fanfare.v1.SinkService/DeleteSink";
const LIST_SUBSCRIPTIONS: &str = "/fanfare.v1.SubscriptionService/ListSubscriptions";
const CREATE_SUBSCRIPTION: &str = "/fanfare.v1.SubscriptionService/CreateSubscription";
const GET_SUBSCRIPTION: &str = "/fanfare.v1.SubscriptionService/GetSubscription";
const UPDATE_SUBSCRIPTION: &str = "/fanfare.v1.SubscriptionService/UpdateSubscription";
const DELETE_SUBSCRIPTION: &str = "/fanfare.v1.SubscriptionService/DeleteSubscription";

const EVENTS: &str = "Subscriptions/{Sid}/SubscribedEvents";
const EVENT: &str = "Subscriptions/{Sid}/SubscribedEvents/{Type}";

pub(super) const OPERATIONS: &[Operation] = &[
    operation(GET, "Types", LIST_TYPES, |call| event_types::list(call).boxed()),
    operation(GET, "Types/{Type}", GET_TYPE, |call| event_types::fetch(call).boxed()),
    operation(GET, "Schemas/{Id}", GET_SCHEMA, |call| schemas::fetch(call).boxed()),
    operation(GET, "Schemas/{Id}/Versions", LIST_VERSIONS, |call| schemas::list_versions(call).boxed()),
    operation(GET, "Schemas/{Id}/Versions/{Version}", GET_VERSION, |call| {
        schemas::fetch_version(call).boxed()
    }),
    operation(GET, "Sinks", LIST_SINKS, |call| sinks::list(call).boxed()),
    operation(POST, "Sinks", CREATE_SINK, |call| sinks::create(call).boxed()),
    operation(GET, "Sinks/{Sid}", GET_SINK, |call| sinks::fetch(call).boxed()),
    operation(POST, "Sinks/{Sid}", UPDATE_SINK, |call| sinks::update(call).boxed()),
    operation(DELETE, "Sinks/{Sid}", DELETE_SINK, |call| sinks::delete(call).boxed()),
    operation(POST, "Sinks/{Sid}/Test", TEST_SINK, |call| sinks::test(call).boxed()),
    operation(POST, "Sinks/{Sid}/Validate", TEST_SINK, |call| sinks::validate(call).boxed()),
    operation(GET, "Subscriptions", LIST_SUBSCRIPTIONS, |call| subscriptions::list(call).boxed()),
    operation(POST, "Subscriptions", CREATE_SUBSCRIPTION, |call| subscriptions::create(call).boxed()),
    operation(GET, "Subscriptions/{Sid}", GET_SUBSCRIPTION, |call| subscriptions::fetch(call).boxed()),
    operation(POST, "Subscriptions/{Sid}", UPDATE_SUBSCRIPTION, |call| subscriptions::update(call).boxed()),
    operation(DELETE, "Subscriptions/{Sid}", DELETE_SUBSCRIPTION, |call| subscriptions::delete(call).boxed()),
    operation(GET, EVENTS, GET_SUBSCRIPTION, |call| subscribed_events::list(call).boxed()),
    operation(POST, EVENTS, UPDATE_SUBSCRIPTION, |call| subscribed_events::create(call).boxed()),
    operation(GET, EVENT, GET_SUBSCRIPTION, |call| subscribed_events::fetch(call).boxed()),
    operation(POST, EVENT, UPDATE_SUBSCRIPTION, |call| subscribed_events::update(call).boxed()),
    operation(DELETE, EVENT, UPDATE_SUBSCRIPTION, |call| subscribed_events::delete(call).boxed()),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::permission;

    #[test]
    fn the_openapi_document_has_every_operation() {
        let document: serde_json::Value = crate::twilio::OPENAPI.parse().unwrap();
        for Operation { verb, route, .. } in OPERATIONS {
            assert!(
                document["paths"][format!("/v1/{route}")][verb.as_str().to_lowercase()].is_object(),
                "{verb} {route}"
            );
        }
    }

    #[test]
    fn every_operation_has_the_permission_of_a_method() {
        for Operation { verb, route, method, .. } in OPERATIONS {
            let permission = permission::for_method(method).expect("the method exists");
            assert_eq!(permission::is_change(permission), verb != GET, "{verb} {route}");
        }
    }
}
