//! Access to the API's descriptors and their options.

use std::sync::LazyLock;

use fanfare_proto::v1::{Permission, Sink, StringFormat};
use prost::Name;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, FileDescriptor, MessageDescriptor, MethodDescriptor,
    Value,
};

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(fanfare_proto::DESCRIPTORS).expect("the build script validated the descriptors")
});

// Values of `google.api.FieldBehavior`.
const REQUIRED: i32 = 2;
const OUTPUT_ONLY: i32 = 3;
const INPUT_ONLY: i32 = 4;
const IMMUTABLE: i32 = 5;

/// Returns every method of the API, in declaration order.
pub fn methods() -> impl Iterator<Item = MethodDescriptor> {
    POOL.services().flat_map(|service| service.methods().collect::<Vec<_>>())
}

/// Returns the fields of `Sink.kind`, one for each kind of sink. The name of the field is the name of the kind.
#[must_use]
pub fn sink_kinds() -> Vec<FieldDescriptor> {
    let oneof = Sink::descriptor().oneofs().find(|oneof| oneof.name() == "kind");
    oneof.expect("a sink has a kind").fields().collect()
}

/// Returns the kind of `sink` and the settings of that kind, or `None` if no kind is set.
#[must_use]
pub fn sink_kind(sink: &Sink) -> Option<(FieldDescriptor, DynamicMessage)> {
    let sink = sink.to_dynamic();
    let kind = sink_kinds().into_iter().find(|kind| sink.has_field(kind))?;
    let settings = sink.get_field(&kind).as_message()?.clone();
    Some((kind, settings))
}

/// Conversions between a generated message and its reflective form.
pub trait ApiMessage: Name + Default {
    /// Returns the descriptor of the message type.
    fn descriptor() -> MessageDescriptor {
        POOL.get_message_by_name(&Self::full_name()).expect("every generated message has a descriptor")
    }

    /// Returns a reflective copy of the message.
    fn to_dynamic(&self) -> DynamicMessage {
        DynamicMessage::decode(Self::descriptor(), self.encode_to_vec().as_slice())
            .expect("a message matches its own descriptor")
    }

    /// Converts a reflective message back.
    ///
    /// # Panics
    /// If `message` has a different type.
    fn from_dynamic(message: &DynamicMessage) -> Self {
        message.transcode_to().expect("a message matches its own descriptor")
    }
}

impl<M: Name + Default> ApiMessage for M {}

/// The options of a field.
pub trait FieldExt {
    /// Returns true if the field has the `REQUIRED` behavior. (prost-reflect's own `is_required` is about proto2.)
    fn is_mandatory(&self) -> bool;
    /// Returns true if only the server sets the field.
    fn is_output_only(&self) -> bool;
    /// Returns true if responses never contain the field.
    fn is_input_only(&self) -> bool;
    /// Returns true if the field cannot be updated.
    fn is_immutable(&self) -> bool;
    /// Returns true if the field holds a secret.
    fn is_sensitive(&self) -> bool;
    /// Returns true if the field is a string that holds a JSON document.
    fn is_embedded_json(&self) -> bool;
    /// Returns true if the field, or any field nested in it, is sensitive.
    fn contains_secret(&self) -> bool;
    /// Returns what the string contains.
    fn format(&self) -> StringFormat;
    /// Returns the maximum length of a string in a sink's settings.
    fn bytes_max(&self) -> usize;
    /// Returns the name of the field's command-line flag, without the leading hyphens.
    fn flag(&self) -> String;
    /// Returns the cluster format version that introduced the field, or 0 if it declares none.
    fn format_version(&self) -> u32;
    /// Returns the field's type if it is a single message whose fields can be addressed by path. Lists, maps,
    /// well-known types and CloudEvents are always handled as a whole.
    fn nested(&self) -> Option<MessageDescriptor>;
}

impl FieldExt for FieldDescriptor {
    fn is_mandatory(&self) -> bool {
        has_behavior(self, REQUIRED)
    }

    fn is_output_only(&self) -> bool {
        has_behavior(self, OUTPUT_ONLY)
    }

    fn is_input_only(&self) -> bool {
        has_behavior(self, INPUT_ONLY)
    }

    fn is_immutable(&self) -> bool {
        has_behavior(self, IMMUTABLE)
    }

    fn is_sensitive(&self) -> bool {
        option(&self.options(), "fanfare.v1.sensitive") == Value::Bool(true)
    }

    fn is_embedded_json(&self) -> bool {
        option(&self.options(), "fanfare.v1.embedded_json") == Value::Bool(true)
    }

    fn contains_secret(&self) -> bool {
        self.is_sensitive()
            || self
                .kind()
                .as_message()
                .is_some_and(|message| message.fields().any(|field| field.contains_secret()))
    }

    fn format(&self) -> StringFormat {
        let number = option(&self.options(), "fanfare.v1.format").as_enum_number();
        number.and_then(|number| number.try_into().ok()).unwrap_or_default()
    }

    fn bytes_max(&self) -> usize {
        let declared = option(&self.options(), "fanfare.v1.bytes_max").as_u32();
        declared.filter(|bytes| *bytes > 0).unwrap_or(2048) as usize
    }

    fn flag(&self) -> String {
        match option(&self.options(), "fanfare.v1.flag") {
            Value::String(flag) if !flag.is_empty() => flag,
            _ => self.name().replace('_', "-"),
        }
    }

    fn format_version(&self) -> u32 {
        option(&self.options(), "fanfare.v1.format_version").as_u32().unwrap_or_default()
    }

    fn nested(&self) -> Option<MessageDescriptor> {
        let message = self.kind().as_message()?.clone();
        (!self.is_list() && !self.is_map() && message.package_name() == "fanfare.v1").then_some(message)
    }
}

/// The options of a method.
pub trait MethodExt {
    /// Returns the gRPC path, such as `/fanfare.v1.SinkService/GetSink`.
    fn grpc_path(&self) -> String;
    /// Returns the permission that a caller needs. No role has `Unspecified`.
    fn permission(&self) -> Permission;
}

impl MethodExt for MethodDescriptor {
    fn grpc_path(&self) -> String {
        format!("/{}/{}", self.parent_service().full_name(), self.name())
    }

    fn permission(&self) -> Permission {
        let number = option(&self.options(), "fanfare.v1.permission").as_enum_number();
        number.and_then(|number| number.try_into().ok()).unwrap_or(Permission::Unspecified)
    }
}

/// Returns the field that each segment of a dotted path names, or `None` if there is no such field. A segment can be a
/// proto name or a JSON name.
#[must_use]
pub fn resolve(message: &MessageDescriptor, path: &str) -> Option<Vec<FieldDescriptor>> {
    let mut parent = Some(message.clone());
    let resolve_segment = |name| {
        let field = field_named(parent.as_ref()?, name)?;
        parent = field.nested();
        Some(field)
    };
    path.split('.').map(resolve_segment).collect()
}

/// Returns the comment above the definition at `path` in `file`, as a single line.
#[must_use]
pub fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let mut locations = file.file_descriptor_proto().source_code_info.iter().flat_map(|info| &info.location);
    let text = locations.find(|location| location.path == path).map_or("", |found| found.leading_comments());
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

pub(crate) fn field_named(message: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    message.get_field_by_json_name(name).or_else(|| message.get_field_by_name(name))
}

/// Returns the value of the extension `name`, or its default.
pub(crate) fn option(options: &DynamicMessage, name: &str) -> Value {
    let extension = POOL.get_extension_by_name(name).expect("the protos define this option");
    options.get_extension(&extension).into_owned()
}

fn has_behavior(field: &FieldDescriptor, behavior: i32) -> bool {
    let behaviors = option(&field.options(), "google.api.field_behavior");
    behaviors.as_list().is_some_and(|behaviors| behaviors.contains(&Value::EnumNumber(behavior)))
}
