//! `fanfare trigger`: publishes a sample event generated from its schema, for testing a receiver.

use fanfare_proto::v1;
use regex_syntax::hir::{Class, Hir, HirKind};
use serde_json::{Map, Value, json};

use crate::{
    event_type,
    failure::Failure,
    publish::{self, PublishArguments},
    session::Session,
    terminal::print_status,
};

/// The depth from which only required properties are generated, so that recursive schemas terminate.
const OPTIONAL_DEPTH: usize = 3;
const DEPTH_MAX: usize = 32;
/// The limit on the number of subschemas visited, and on the length of a generated string or array.
const STEPS_MAX: usize = 10_000;

pub(crate) async fn run(name: String, session: &Session) -> Result<(), Failure> {
    let schema_id = event_type::fetch(&name, session).await?.schema_id;
    let mut schema = json!({ "type": "object" });
    if !schema_id.is_empty() {
        let (attempted, request) =
            (format!("get schema {schema_id}"), v1::GetSchemaVersionRequest { schema_id, version: 0 });
        let found = session
            .call(&attempted, async |client| {
                client.schemas().get_schema_version(client.request(request)).await
            })
            .await?;
        schema = found
            .version
            .and_then(|version| version.document.parse().ok())
            .ok_or_else(|| Failure::incomplete(&attempted))?;
    }
    let data = sample(&schema).to_string();
    print_status(&format!("data: {data}"));
    Box::pin(publish::run(PublishArguments::single(name, data), session)).await
}

/// Generates data that is valid for most schemas. A schema's own `examples` take precedence, so adding one fixes a
/// schema for which the generated data is invalid.
fn sample(schema: &Value) -> Value {
    SampleGenerator { root: schema, steps: 0 }.value(schema, 0)
}

struct SampleGenerator<'a> {
    root: &'a Value,
    steps: usize,
}

impl SampleGenerator<'_> {
    fn value(&mut self, schema: &Value, depth: usize) -> Value {
        self.steps += 1;
        if depth > DEPTH_MAX || self.steps > STEPS_MAX {
            return Value::Null;
        }
        if let Some(given) =
            ["/const", "/examples/0", "/default", "/enum/0"].iter().find_map(|at| schema.pointer(at))
        {
            return given.clone();
        }
        let referred = schema["$ref"].as_str().and_then(|to| self.root.pointer(to.strip_prefix('#')?));
        let chosen = [referred, schema.pointer("/oneOf/0"), schema.pointer("/anyOf/0")].into_iter().flatten();
        let mut value = self.of_type(schema, depth);
        for part in chosen.chain(schema["allOf"].as_array().into_iter().flatten()) {
            match (&mut value, self.value(part, depth + 1)) {
                (Value::Object(own), Value::Object(more)) => own.extend(more),
                (_, Value::Null) => {}
                (own, other) => *own = other,
            }
        }
        value
    }

    fn of_type(&mut self, schema: &Value, depth: usize) -> Value {
        let named = schema["type"].as_str().or_else(|| schema["type"][0].as_str());
        match named.or_else(|| schema.get("properties").map(|_| "object")) {
            Some("object") => {
                let required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
                let optional = schema["properties"].as_object().filter(|_| depth < OPTIONAL_DEPTH);
                let mut object = Map::new();
                for name in required.chain(optional.into_iter().flat_map(Map::keys).map(String::as_str)) {
                    object.entry(name).or_insert_with(|| self.value(&schema["properties"][name], depth + 1));
                }
                object.into()
            }
            Some("array") => {
                let items =
                    bounded(usize::from(depth < OPTIONAL_DEPTH), &schema["minItems"], &schema["maxItems"]);
                (0..items).map(|_| self.value(&schema["items"], depth + 1)).collect()
            }
            Some("string") => text(schema).into(),
            Some("integer" | "number") => number(schema),
            Some("boolean") => true.into(),
            _ => Value::Null,
        }
    }
}

fn bounded(wanted: usize, least: &Value, most: &Value) -> usize {
    let [least, most] = [least, most].map(|bound| usize::try_from(bound.as_u64()?).ok());
    wanted.max(least.unwrap_or(0)).min(most.unwrap_or(usize::MAX)).min(STEPS_MAX)
}

fn number(schema: &Value) -> Value {
    let inside = |bound: &str, step: i64| Some(schema[bound].as_i64()?.saturating_add(step));
    let given = ["minimum", "maximum", "multipleOf"].iter().find_map(|bound| schema.get(bound)).cloned();
    given.unwrap_or_else(|| {
        inside("exclusiveMinimum", 1).or_else(|| inside("exclusiveMaximum", -1)).unwrap_or(1).into()
    })
}

fn text(schema: &Value) -> String {
    if let Some(Ok(pattern)) = schema["pattern"].as_str().map(regex_syntax::parse) {
        return shortest_match(&pattern);
    }
    let text = match schema["format"].as_str() {
        Some("date-time") => "2026-01-31T12:00:00Z",
        Some("date") => "2026-01-31",
        Some("email") => "someone@example.com",
        Some("uri") => "https://example.com/",
        Some("uuid") => "00000000-0000-4000-8000-000000000000",
        _ => "example",
    };
    text.chars().cycle().take(bounded(text.len(), &schema["minLength"], &schema["maxLength"])).collect()
}

fn shortest_match(pattern: &Hir) -> String {
    match pattern.kind() {
        HirKind::Literal(literal) => String::from_utf8_lossy(&literal.0).into_owned(),
        HirKind::Class(Class::Unicode(class)) => {
            let mut symbols = class.iter().flat_map(|range| range.start()..=range.end());
            symbols
                .find(|symbol| symbol.is_alphanumeric())
                .or_else(|| Some(class.ranges().first()?.start()))
                .into_iter()
                .collect()
        }
        HirKind::Repetition(repeated) => {
            let once = shortest_match(&repeated.sub);
            once.repeat((repeated.min as usize).min(STEPS_MAX / once.len().max(1)))
        }
        HirKind::Alternation(choices) => shortest_match(&choices[0]),
        other => other.subs().iter().map(shortest_match).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_valid_against_their_schemas() {
        for schema in [
            fanfare_bench::PAYLOAD_SCHEMA.parse().unwrap(),
            json!({ "type": "string", "pattern": "^(SM|MM)[0-9a-f]{32}-\\d+$" }),
            json!({ "type": "array", "minItems": 2, "items": { "type": "integer", "exclusiveMinimum": 9 } }),
            json!({ "type": "object", "properties": { "next": { "$ref": "#" } } }),
            json!({ "allOf": [{ "type": "object", "required": ["a"] }, { "type": "object", "required": ["b"] }] }),
        ] {
            let data = sample(&schema);
            assert!(jsonschema::is_valid(&schema, &data), "{data} is not valid against {schema}");
        }
    }
}
