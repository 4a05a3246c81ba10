//! The operations of the API. Each needs the permission of the gRPC method that does the same.

use futures_util::future::{BoxFuture, FutureExt};
use http::{Method, StatusCode};
use percent_encoding::percent_decode_str;

use super::{
    answer::{RestAnswer, RestError},
    call::Call,
    event_types, schemas, sinks, subscribed_events, subscriptions,
};

/// Describes these operations and `/events`, for anybody.
pub(super) const OPENAPI: &str = include_str!("openapi.json");

type CarryOut = fn(&Call) -> BoxFuture<'_, Result<RestAnswer, RestError>>;

pub(super) struct RestOperation {
    verb: &'static str,
    /// A part in braces names an object.
    route: &'static str,
    /// The gRPC method with the same effect.
    pub(super) method: &'static str,
    pub(super) carry_out: CarryOut,
}

const fn operation(
    verb: &'static str,
    route: &'static str,
    method: &'static str,
    carry_out: CarryOut,
) -> RestOperation {
    RestOperation { verb, route, method, carry_out }
}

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

const OPERATIONS: &[RestOperation] = &[
    operation("GET", "Types", LIST_TYPES, |call| event_types::list(call).boxed()),
    operation("GET", "Types/{Type}", GET_TYPE, |call| event_types::fetch(call).boxed()),
    operation("GET", "Schemas/{Id}", GET_SCHEMA, |call| schemas::fetch(call).boxed()),
    operation("GET", "Schemas/{Id}/Versions", LIST_VERSIONS, |call| schemas::list_versions(call).boxed()),
    operation("GET", "Schemas/{Id}/Versions/{Version}", GET_VERSION, |call| {
        schemas::fetch_version(call).boxed()
    }),
    operation("GET", "Sinks", LIST_SINKS, |call| sinks::list(call).boxed()),
    operation("POST", "Sinks", CREATE_SINK, |call| sinks::create(call).boxed()),
    operation("GET", "Sinks/{Sid}", GET_SINK, |call| sinks::fetch(call).boxed()),
    operation("POST", "Sinks/{Sid}", UPDATE_SINK, |call| sinks::update(call).boxed()),
    operation("DELETE", "Sinks/{Sid}", DELETE_SINK, |call| sinks::delete(call).boxed()),
    operation("POST", "Sinks/{Sid}/Test", TEST_SINK, |call| sinks::test(call).boxed()),
    operation("POST", "Sinks/{Sid}/Validate", TEST_SINK, |call| sinks::validate(call).boxed()),
    operation("GET", "Subscriptions", LIST_SUBSCRIPTIONS, |call| subscriptions::list(call).boxed()),
    operation("POST", "Subscriptions", CREATE_SUBSCRIPTION, |call| subscriptions::create(call).boxed()),
    operation("GET", "Subscriptions/{Sid}", GET_SUBSCRIPTION, |call| subscriptions::fetch(call).boxed()),
    operation("POST", "Subscriptions/{Sid}", UPDATE_SUBSCRIPTION, |call| subscriptions::update(call).boxed()),
    operation("DELETE", "Subscriptions/{Sid}", DELETE_SUBSCRIPTION, |call| {
        subscriptions::delete(call).boxed()
    }),
    operation("GET", EVENTS, GET_SUBSCRIPTION, |call| subscribed_events::list(call).boxed()),
    operation("POST", EVENTS, UPDATE_SUBSCRIPTION, |call| subscribed_events::create(call).boxed()),
    operation("GET", EVENT, GET_SUBSCRIPTION, |call| subscribed_events::fetch(call).boxed()),
    operation("POST", EVENT, UPDATE_SUBSCRIPTION, |call| subscribed_events::update(call).boxed()),
    operation("DELETE", EVENT, UPDATE_SUBSCRIPTION, |call| subscribed_events::delete(call).boxed()),
];

impl RestOperation {
    /// The operation that a request asks for, and the names in its path.
    ///
    /// # Errors
    /// If there is none.
    pub(super) fn find(verb: &Method, path: &str) -> Result<(&'static Self, Vec<String>), RestError> {
        let wanted = path.strip_prefix("/v1/").unwrap_or_default();
        let mut at_path =
            OPERATIONS.iter().filter_map(|operation| Some((operation, operation.names(wanted)?)));
        let Some(first) = at_path.next() else { return Err(RestError::not_found(path)) };
        let found =
            std::iter::once(first).chain(at_path).find(|(operation, _)| operation.verb == verb.as_str());
        found.ok_or_else(|| {
            RestError::new(StatusCode::METHOD_NOT_ALLOWED, 20004, format!("{verb} is not allowed here"))
        })
    }

    /// The names in `path` if it has this operation's route. Names may hold dots and anything percent-encoded.
    fn names(&self, path: &str) -> Option<Vec<String>> {
        let mut names = Vec::new();
        let mut parts = path.split('/');
        for wanted in self.route.split('/') {
            let part = parts.next()?;
            if wanted.starts_with('{') {
                names.push(
                    percent_decode_str(part).decode_utf8().ok().filter(|name| !name.is_empty())?.into(),
                );
            } else if part != wanted {
                return None;
            }
        }
        parts.next().is_none().then_some(names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::permission;

    #[test]
    fn paths_name_objects_whatever_characters_names_have() {
        let names = |verb: Method, path: &str| RestOperation::find(&verb, path).map(|(_, names)| names);
        assert_eq!(names(Method::GET, "/v1/Types/com.a.b").unwrap(), ["com.a.b"]);
        let path = "/v1/Subscriptions/DF1/SubscribedEvents/a%2Fb+c";
        assert_eq!(names(Method::DELETE, path).unwrap(), ["DF1", "a/b+c"]);
        for path in ["/v1/Types/", "/v1/types", "/v1/Sinks/1/2", "/v1/", "/v1/Types/%ff"] {
            assert!(names(Method::GET, path).is_err(), "{path}");
        }
        assert!(names(Method::PUT, "/v1/Sinks").is_err());
    }

    #[test]
    fn the_openapi_document_has_every_operation() {
        let document: serde_json::Value = OPENAPI.parse().unwrap();
        for RestOperation { verb, route, .. } in OPERATIONS {
            assert!(
                document["paths"][format!("/v1/{route}")][verb.to_lowercase()].is_object(),
                "{verb} {route}"
            );
        }
    }

    #[test]
    fn every_operation_has_the_permission_of_a_method() {
        for RestOperation { verb, route, method, .. } in OPERATIONS {
            let Some(permission::Access::Requires(permission)) = permission::of_method(method) else {
                panic!("{route} is open to anybody")
            };
            assert_eq!(permission.is_change(), *verb != "GET", "{verb} {route}");
        }
    }
}
