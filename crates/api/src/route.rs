//! HTTP routes, read from the `google.api.http` option of each method (<https://google.aip.dev/127>).

use prost_reflect::{DynamicMessage, FieldDescriptor, MessageDescriptor, MethodDescriptor, Value};

use crate::{FieldExt, descriptors::option, methods, resolve};

/// The request field that the `If-Match` header sets, and the resource field that the `ETag` header reports.
pub const ETAG_FIELD: &str = "etag";
/// The request field that the `Idempotency-Key` header sets.
pub const REQUEST_ID_FIELD: &str = "request_id";
/// The request field that is derived from the members of a PATCH body.
pub const UPDATE_MASK_FIELD: &str = "update_mask";

/// An HTTP method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Get,
    Post,
    Patch,
    Delete,
}

impl Verb {
    /// Returns the name in lower case, as `google.api.HttpRule` and OpenAPI spell it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Post => "post",
            Self::Patch => "patch",
            Self::Delete => "delete",
        }
    }
}

/// The part of the request message that the HTTP body sets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BodyBinding {
    /// The request has no body.
    None,
    /// One field, usually the resource.
    Field(FieldDescriptor),
    /// Every field that is not bound to the path or to a header.
    Rest,
}

/// One HTTP route of a method.
#[derive(Clone, Debug)]
pub struct Route {
    pub method: MethodDescriptor,
    pub verb: Verb,
    /// The path template. Each parameter has the JSON name of its field: `/api/v1/schemas/{schemaId}/versions`.
    pub path: String,
    /// For each path parameter, in order, the chain of fields that leads from the request to its field.
    pub path_fields: Vec<Vec<FieldDescriptor>>,
    pub body: BodyBinding,
    /// The response field that is sent as the body. `None` sends the whole response.
    pub response_field: Option<FieldDescriptor>,
}

/// Returns every route of the API, in declaration order.
///
/// # Panics
/// If an option names a field that does not exist.
#[must_use]
pub fn routes() -> Vec<Route> {
    let mut routes = Vec::new();
    for method in methods() {
        let Value::Message(rule) = option(&method.options(), "google.api.http") else { continue };
        let additional = rule.get_field_by_name("additional_bindings").expect("HttpRule has this field");
        let additional = additional.as_list().into_iter().flatten().filter_map(Value::as_message);
        routes.extend([&rule].into_iter().chain(additional).filter_map(|rule| Route::new(&method, rule)));
    }
    routes
}

impl Route {
    /// Returns `None` if the rule is empty, which means that the method has no route.
    fn new(method: &MethodDescriptor, rule: &DynamicMessage) -> Option<Self> {
        let text = |name: &str| {
            let value = rule.get_field_by_name(name)?;
            value.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
        };
        let lookup = |message: MessageDescriptor, path: &str| {
            resolve(&message, path).unwrap_or_else(|| panic!("{} has no field {path}", message.name()))
        };
        let verbs = [Verb::Get, Verb::Post, Verb::Patch, Verb::Delete];
        let (verb, template) = verbs.into_iter().find_map(|verb| Some((verb, text(verb.name())?)))?;

        let (mut segments, mut path_fields) = (Vec::new(), Vec::new());
        for segment in template.split('/') {
            if let Some(path) = segment.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) {
                let fields = lookup(method.input(), path);
                segments.push(format!("{{{}}}", fields[fields.len() - 1].json_name()));
                path_fields.push(fields);
            } else {
                segments.push(segment.to_owned());
            }
        }
        let body = match text("body").as_deref() {
            None => BodyBinding::None,
            Some("*") => BodyBinding::Rest,
            Some(name) => BodyBinding::Field(lookup(method.input(), name).remove(0)),
        };
        let response_field = text("response_body").map(|name| lookup(method.output(), &name).remove(0));
        Some(Self {
            method: method.clone(),
            verb,
            path: segments.join("/"),
            path_fields,
            body,
            response_field,
        })
    }

    /// Returns the request fields that are not bound to the path, a header or a body field. They are the members of
    /// the body for [`BodyBinding::Rest`], and query parameters otherwise.
    #[must_use]
    pub fn unbound_fields(&self) -> Vec<FieldDescriptor> {
        let is_bound = |field: &FieldDescriptor| {
            [ETAG_FIELD, REQUEST_ID_FIELD, UPDATE_MASK_FIELD].contains(&field.name())
                || self.path_fields.iter().any(|chain| chain[0] == *field)
                || self.body == BodyBinding::Field(field.clone())
        };
        self.method.input().fields().filter(|field| !is_bound(field)).collect()
    }

    /// Returns the chain of fields for each query parameter. The fields of a nested message are separate parameters,
    /// such as `filter.reasons`.
    #[must_use]
    pub fn query_fields(&self) -> Vec<Vec<FieldDescriptor>> {
        fn leaves(field: FieldDescriptor) -> Vec<Vec<FieldDescriptor>> {
            let Some(nested) = field.nested() else { return vec![vec![field]] };
            nested.fields().flat_map(leaves).map(|chain| [vec![field.clone()], chain].concat()).collect()
        }
        if self.body == BodyBinding::Rest {
            return Vec::new();
        }
        self.unbound_fields().into_iter().flat_map(leaves).collect()
    }

    /// Returns the chain of fields that `If-Match` sets, or `None` if the method is not conditional.
    #[must_use]
    pub fn etag_field(&self) -> Option<Vec<FieldDescriptor>> {
        match &self.body {
            BodyBinding::Field(resource) if self.verb == Verb::Patch => {
                resolve(&self.method.input(), &format!("{}.{ETAG_FIELD}", resource.name()))
            }
            _ => resolve(&self.method.input(), ETAG_FIELD),
        }
    }

    /// Returns the type of the response body.
    #[must_use]
    pub fn response_type(&self) -> MessageDescriptor {
        self.response_field.as_ref().and_then(FieldExt::nested).unwrap_or_else(|| self.method.output())
    }

    /// Returns the HTTP status of a successful response.
    #[must_use]
    pub fn success_status(&self) -> u16 {
        if self.response_type().fields().len() == 0 {
            204
        } else if self.method.name().starts_with("Create") {
            201
        } else {
            200
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_unary_method_has_a_route_except_batch_publishing() {
        let routes = routes();
        let unrouted: Vec<_> = methods()
            .filter(|method| !method.is_client_streaming() && !method.is_server_streaming())
            .filter(|method| routes.iter().all(|route| route.method != *method))
            .map(|method| method.name().to_owned())
            .collect();
        assert_eq!(unrouted, ["PublishBatch"], "add a google.api.http option to the other methods");
    }

    #[test]
    fn routes_follow_the_rest_conventions() {
        for Route { method, verb, path, body, .. } in routes() {
            let is_named = |prefix| method.name().starts_with(prefix);
            assert!(path.starts_with("/api/v1/"), "{path}");
            assert_eq!(verb == Verb::Get, is_named("Get") || is_named("List"), "{path}");
            assert_eq!(verb == Verb::Patch, is_named("Update"), "{path}");
            assert_eq!(verb == Verb::Delete, is_named("Delete"), "{path}");
            assert_eq!(body == BodyBinding::None, matches!(verb, Verb::Get | Verb::Delete), "{path}");
        }
    }
}
