//! Builds a request message from the body, path, query and headers of an HTTP request.

use axum::{
    body::Body,
    extract::{FromRequestParts, RawPathParams},
};
use fanfare_api::{
    BodyBinding, ETAG_FIELD, FieldExt, REQUEST_ID_FIELD, Route, UPDATE_MASK_FIELD, Verb,
    json::{self, json_path},
    reflect::{DynamicMessage, FieldDescriptor, Value},
};
use http::{HeaderMap, header, request::Parts};
use url::form_urlencoded;

use crate::{body, problem::Problem};

pub(super) const IDEMPOTENCY_KEY: &str = "Idempotency-Key";
pub(super) const IF_MATCH: &str = "If-Match";

/// Twice the size of the largest schema document, and well below the 4 MiB that the gRPC services accept.
const BODY_BYTES_MAX: usize = 2 << 20;
const MEDIA_TYPES: [&str; 3] =
    ["application/json", "application/merge-patch+json", "application/cloudevents+json"];

/// # Errors
/// If any part of the request is unknown or invalid. Nothing is ignored.
pub(super) async fn decode(
    route: &Route,
    query_fields: &[Vec<FieldDescriptor>],
    parts: &mut Parts,
    body: Body,
) -> Result<DynamicMessage, Problem> {
    let body = body::read(parts, body, BODY_BYTES_MAX).await?;
    let mut message = decode_body(route, &parts.headers, &body)?;
    bind_path(route, parts, &mut message).await?;
    bind_query(route, query_fields, parts.uri.query().unwrap_or_default(), &mut message)?;
    bind_headers(route, &parts.headers, &mut message)?;
    Ok(message)
}

/// Replaces the proto paths in a service's error with the names that the HTTP client used.
pub(super) fn rename_fields(route: &Route, problem: Problem) -> Problem {
    let prefix = match &route.body {
        BodyBinding::Field(field) if field.nested().is_none() => {
            // The body is a CloudEvent, whose attribute names contain no underscores.
            return problem.rename_fields(|path| path.replace("spec_version", "specversion"));
        }
        BodyBinding::Field(field) => format!("{}.", field.name()),
        BodyBinding::None | BodyBinding::Rest => String::new(),
    };
    problem.rename_fields(|path| match path {
        REQUEST_ID_FIELD => IDEMPOTENCY_KEY.to_owned(),
        path => {
            let path = path.strip_prefix(&prefix).unwrap_or(path);
            // A JSON pointer into a document follows the `#`.
            let (fields, pointer) = path.split_at(path.find('#').unwrap_or(path.len()));
            lower_camel_case(fields) + pointer
        }
    })
}

fn lower_camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |name, word| {
        let (initial, rest) = word.split_at(word.ceil_char_boundary(1));
        name + &initial.to_uppercase() + rest
    })
}

fn decode_body(route: &Route, headers: &HeaderMap, body: &[u8]) -> Result<DynamicMessage, Problem> {
    let mut message = DynamicMessage::new(route.method.input());
    if !body.is_empty()
        && route.body != BodyBinding::None
        && !MEDIA_TYPES.contains(&&*body::media_type(headers))
    {
        return Err(Problem::unsupported("Content-Type", "must be application/json"));
    }
    match &route.body {
        BodyBinding::None | BodyBinding::Rest if body.is_empty() => {}
        BodyBinding::None => {
            return Err(Problem::field("body", "must be empty: use query parameters instead"));
        }
        BodyBinding::Rest => {
            message = json::parse(&route.method.input(), body)?;
            let unbound = route.unbound_fields();
            if let Some((field, _)) = message.fields().find(|(field, _)| !unbound.contains(field)) {
                let place = match field.name() {
                    ETAG_FIELD => "the If-Match header",
                    REQUEST_ID_FIELD => "the Idempotency-Key header",
                    _ => "the URL path",
                };
                return Err(Problem::field(
                    field.json_name(),
                    format!("belongs in {place}, not in the body"),
                ));
            }
        }
        BodyBinding::Field(_) if body.is_empty() => {
            return Err(Problem::field("body", "is required: send a JSON object"));
        }
        BodyBinding::Field(field) => {
            let descriptor = field.kind().as_message().expect("a body field is a message").clone();
            let resource = if route.verb == Verb::Patch {
                let (resource, paths) = json::parse_patch(&descriptor, body)?;
                set_update_mask(route, &mut message, paths);
                resource
            } else {
                json::parse(&descriptor, body)?
            };
            message.set_field(field, Value::Message(resource));
        }
    }
    Ok(message)
}

fn set_update_mask(route: &Route, message: &mut DynamicMessage, mut paths: Vec<String>) {
    // The URL identifies the resource, so its key is not part of the update.
    paths.retain(|path| !route.path_fields.iter().any(|chain| chain.len() == 2 && chain[1].name() == path));
    let mask = message.get_field_by_name_mut(UPDATE_MASK_FIELD).and_then(Value::as_message_mut);
    let paths = Value::List(paths.into_iter().map(Value::String).collect());
    mask.expect("every update has a mask").set_field_by_name("paths", paths);
}

async fn bind_path(route: &Route, parts: &mut Parts, message: &mut DynamicMessage) -> Result<(), Problem> {
    let parameters = RawPathParams::from_request_parts(parts, &()).await;
    let not_found = || Problem::route_unknown(parts.uri.path());
    for ((name, text), chain) in parameters.map_err(|_| not_found())?.iter().zip(&route.path_fields) {
        if text.is_empty() {
            return Err(not_found());
        }
        let (parent, field) = descend(message, chain);
        let value = json::parse_parameter(field, name, text)?;
        if parent.has_field(field) && *parent.get_field(field) != value {
            return Err(Problem::field(
                name,
                "differs from the URL and cannot be changed: omit it from the body",
            ));
        }
        parent.set_field(field, value);
    }
    Ok(())
}

fn bind_query(
    route: &Route,
    known: &[Vec<FieldDescriptor>],
    query: &str,
    message: &mut DynamicMessage,
) -> Result<(), Problem> {
    let mut seen = Vec::new();
    for (name, text) in form_urlencoded::parse(query.as_bytes()) {
        let Some(chain) =
            fanfare_api::resolve(&route.method.input(), &name).filter(|chain| known.contains(chain))
        else {
            let names: Vec<_> = known.iter().map(|chain| json_path(chain)).collect();
            let hint =
                if names.is_empty() { "remove it".to_owned() } else { format!("use {}", names.join(", ")) };
            return Err(Problem::field(&name, format!("is not a known query parameter: {hint}")));
        };
        let (parent, field) = descend(message, &chain);
        let value = json::parse_parameter(field, &name, &text)?;
        if let Value::List(items) = parent.get_field_mut(field) {
            items.push(value);
        } else if seen.contains(&chain) {
            return Err(Problem::field(&name, "appears more than once: send it once"));
        } else {
            parent.set_field(field, value);
            seen.push(chain);
        }
    }
    Ok(())
}

fn bind_headers(route: &Route, headers: &HeaderMap, message: &mut DynamicMessage) -> Result<(), Problem> {
    // Many clients send this header with every request. Methods without a request ID do not need it.
    if let Some(field) = route.method.input().get_field_by_name(REQUEST_ID_FIELD)
        && let Some(key) = single_header(headers, IDEMPOTENCY_KEY)?
    {
        message.set_field(&field, Value::String(key.to_owned()));
    }
    // A read may ignore this header and return the whole resource, but a change must not ignore a precondition.
    if route.verb != Verb::Get && headers.contains_key(header::IF_NONE_MATCH) {
        return Err(Problem::field("If-None-Match", "is not supported: use If-Match"));
    }
    let Some(condition) = single_header(headers, IF_MATCH)?.filter(|condition| *condition != "*") else {
        return Ok(());
    };
    let chain = route.etag_field();
    let chain =
        chain.ok_or_else(|| Problem::field(IF_MATCH, "is not supported by this operation: remove it"))?;
    // A proxy that compresses a response marks its ETag as weak.
    let etag = condition.trim_start_matches("W/").trim_matches('"');
    if etag.is_empty() || etag.contains(['"', ',']) {
        return Err(Problem::field(IF_MATCH, "must be a single ETag from an earlier response"));
    }
    let (parent, field) = descend(message, &chain);
    if parent.has_field(field) && parent.get_field(field).as_str() != Some(etag) {
        return Err(Problem::field(IF_MATCH, "differs from the etag in the body: send only one of them"));
    }
    parent.set_field(field, Value::String(etag.to_owned()));
    Ok(())
}

fn single_header<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Problem> {
    let mut values =
        headers.get_all(name).iter().map(|value| value.to_str().ok().filter(|text| !text.is_empty()));
    match (values.next(), values.next()) {
        (None, _) => Ok(None),
        (Some(Some(text)), None) => Ok(Some(text)),
        _ => Err(Problem::field(name, "must be a single non-empty ASCII value")),
    }
}

/// Follows a chain of fields, creating the messages along it. Returns the last field and the message that holds it.
fn descend<'m, 'c>(
    message: &'m mut DynamicMessage,
    chain: &'c [FieldDescriptor],
) -> (&'m mut DynamicMessage, &'c FieldDescriptor) {
    let (last, parents) = chain.split_last().expect("a chain is not empty");
    let parent = parents.iter().fold(message, |message, field| {
        message.get_field_mut(field).as_message_mut().expect("only messages have nested fields")
    });
    (parent, last)
}
