//! Generates the OpenAPI 3.1 document from the descriptors.
//!
//! `openapi_base.json` holds the parts that the protos cannot describe: the error format, CloudEvents and `/events`.

use fanfare_api::{
    BodyBinding, FieldExt, MethodExt, REQUEST_ID_FIELD, Route, Verb, comment,
    json::{CLOUD_EVENT, DURATION, TIMESTAMP, is_always_written, json_path},
    reflect::{FieldDescriptor, Kind, MessageDescriptor},
};
use serde_json::{Map, Value, json};

use super::request::{IDEMPOTENCY_KEY, IF_MATCH};
use crate::permission;

/// The context in which a message appears. It determines which fields are allowed and which are required.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Usage {
    Response,
    Input,
    Patch,
}

pub(super) fn document() -> Value {
    let base = include_str!("openapi_base.json").parse().expect("the base document is valid JSON");
    let mut generator = Generator { document: base };
    for route in fanfare_api::routes() {
        generator.document["paths"][&route.path][route.verb.name()] = generator.operation(&route);
    }
    generator.document
}

struct Generator {
    document: Value,
}

impl Generator {
    fn operation(&mut self, route: &Route) -> Value {
        let method = &route.method;
        let description = comment(&method.parent_file(), method.path());
        let roles = permission::roles_with(method.permission());
        let mut operation = json!({
            "operationId": self.unique_operation_id(method.name()),
            "tags": [method.parent_service().name().trim_end_matches("Service")],
            "summary": description.split(". ").next().unwrap_or_default().trim_end_matches('.'),
            "description": format!("{description}\n\nRequires the {roles} role."),
            "parameters": self.parameters(route),
            "responses": { "default": { "$ref": "#/components/responses/Problem" } },
        });
        operation["responses"][route.success_status().to_string()] = self.success_response(route);

        let (schema, is_required) = match &route.body {
            BodyBinding::None => return operation,
            BodyBinding::Field(field) => {
                (self.item(field, if route.verb == Verb::Patch { Usage::Patch } else { Usage::Input }), true)
            }
            BodyBinding::Rest => {
                let fields = route.unbound_fields();
                (self.object(&fields, Usage::Input), fields.iter().any(FieldExt::is_mandatory))
            }
        };
        let content = json!({ "application/json": { "schema": schema } });
        operation["requestBody"] = json!({ "required": is_required, "content": content });
        operation
    }

    /// Returns `name`, with the suffix `Default` for a method's additional route. That route omits the path parameter
    /// and so addresses the default resource.
    fn unique_operation_id(&self, name: &str) -> String {
        let paths = self.document["paths"].as_object().into_iter().flat_map(Map::values);
        let mut operations = paths.filter_map(Value::as_object).flat_map(Map::values);
        if operations.any(|operation| operation["operationId"] == name) {
            format!("{name}Default")
        } else {
            name.into()
        }
    }

    fn parameters(&mut self, route: &Route) -> Vec<Value> {
        let mut parameters = Vec::new();
        for chain in &route.path_fields {
            let field = &chain[chain.len() - 1];
            let mut schema = self.item(field, Usage::Input);
            if field.kind() == Kind::String {
                schema["minLength"] = 1.into();
            }
            parameters.push(parameter("path", field.json_name(), field, true, &schema));
        }
        for chain in route.query_fields() {
            let field = &chain[chain.len() - 1];
            let is_required = chain.iter().all(FieldExt::is_mandatory);
            parameters.push(parameter(
                "query",
                &json_path(&chain),
                field,
                is_required,
                &self.value(field, Usage::Input),
            ));
        }
        let request_id = route.method.input().get_field_by_name(REQUEST_ID_FIELD).map(|_| IDEMPOTENCY_KEY);
        for header in request_id.into_iter().chain(route.etag_field().map(|_| IF_MATCH)) {
            parameters.push(json!({ "$ref": format!("#/components/parameters/{header}") }));
        }
        parameters
    }

    fn success_response(&mut self, route: &Route) -> Value {
        let (mut response, message) = (json!({ "description": "Success" }), route.response_type());
        if route.success_status() != 204 {
            response["content"]["application/json"]["schema"] = self.message(&message, Usage::Response);
        }
        if message.get_field_by_name(fanfare_api::ETAG_FIELD).is_some() {
            response["headers"]["ETag"] = json!({ "$ref": "#/components/headers/ETag" });
        }
        response
    }

    /// Returns the schema of a message, adding it to the components on first use.
    fn message(&mut self, message: &MessageDescriptor, usage: Usage) -> Value {
        let name = match (message.full_name(), usage) {
            (TIMESTAMP, _) => return json!({ "type": "string", "format": "date-time" }),
            (DURATION, _) => return json!({ "type": "string", "pattern": r"^-?[0-9]+(\.[0-9]{1,9})?s$" }),
            ("google.protobuf.Empty", _) => return self.object(&[], usage),
            (CLOUD_EVENT, _) | (_, Usage::Response) => message.name().to_owned(),
            (_, Usage::Input) => format!("{}Input", message.name()),
            (_, Usage::Patch) => format!("{}Patch", message.name()),
        };
        self.component(&name, |generator| {
            let mut schema = generator.object(&Vec::from_iter(message.fields()), usage);
            schema["description"] = comment(&message.parent_file(), message.path()).into();
            schema
        })
    }

    fn component(&mut self, name: &str, build: impl FnOnce(&mut Self) -> Value) -> Value {
        if self.document["components"]["schemas"].get(name).is_none() {
            self.document["components"]["schemas"][name] = build(self);
        }
        json!({ "$ref": format!("#/components/schemas/{name}") })
    }

    fn object(&mut self, fields: &[FieldDescriptor], usage: Usage) -> Value {
        let (mut properties, mut required) = (Map::new(), Vec::new());
        for field in fields {
            let (is_allowed, is_required) = match usage {
                Usage::Response => (!field.is_input_only(), is_always_written(field)),
                Usage::Input => (!field.is_output_only(), field.is_mandatory()),
                Usage::Patch => (true, false),
            };
            if !is_allowed {
                continue;
            }
            let mut schema = self.value(field, usage);
            if is_required {
                required.push(field.json_name());
            } else if usage != Usage::Response {
                schema = json!({ "anyOf": [schema, { "type": "null" }] });
            }
            if usage == Usage::Patch && (field.is_output_only() || field.is_immutable()) {
                schema["readOnly"] = true.into();
            }
            schema["description"] = comment(&field.parent_file(), field.path()).into();
            properties.insert(field.json_name().to_owned(), schema);
        }
        let mut schema = json!({ "type": "object", "properties": properties, "required": required });
        if usage != Usage::Response {
            schema["additionalProperties"] = false.into();
        }
        schema
    }

    fn value(&mut self, field: &FieldDescriptor, usage: Usage) -> Value {
        // A patch replaces a list or a map as a whole, so the items must be complete.
        let item_usage = if usage == Usage::Patch { Usage::Input } else { usage };
        match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                json!({ "type": "object", "additionalProperties": self.item(&entry.map_entry_value_field(), item_usage) })
            }
            _ if field.is_list() => json!({ "type": "array", "items": self.item(field, item_usage) }),
            _ => self.item(field, usage),
        }
    }

    /// Returns the schema of a single value of the field's type, even if the field is repeated.
    fn item(&mut self, field: &FieldDescriptor, usage: Usage) -> Value {
        match field.kind() {
            Kind::Bool => json!({ "type": "boolean" }),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => json!({ "type": "integer", "format": "int32" }),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => json!({ "type": "integer", "format": "int64" }),
            Kind::Uint32 | Kind::Fixed32 => json!({ "type": "integer", "minimum": 0, "maximum": u32::MAX }),
            Kind::Uint64 | Kind::Fixed64 => json!({ "type": "integer", "format": "uint64", "minimum": 0 }),
            Kind::Float | Kind::Double => json!({ "type": "number" }),
            Kind::String if field.is_embedded_json() => json!({ "type": ["object", "boolean"] }),
            Kind::String => json!({ "type": "string" }),
            Kind::Bytes => json!({ "type": "string", "contentEncoding": "base64" }),
            Kind::Message(message) => self.message(&message, usage),
            Kind::Enum(enumeration) => self.component(enumeration.name(), |_| {
                let file = enumeration.parent_file();
                let names: Vec<_> = enumeration.values().map(|value| value.name().to_owned()).collect();
                let items = enumeration
                    .values()
                    .map(|value| format!("\n- `{}`: {}", value.name(), comment(&file, value.path())));
                let description =
                    format!("{}\n{}", comment(&file, enumeration.path()), String::from_iter(items));
                json!({ "type": "string", "enum": names, "description": description })
            }),
        }
    }
}

fn parameter(place: &str, name: &str, field: &FieldDescriptor, is_required: bool, schema: &Value) -> Value {
    let description = comment(&field.parent_file(), field.path());
    json!({ "in": place, "name": name, "required": is_required, "description": description, "schema": schema })
}
