//! Validates events against their account's catalog. [`Envelope`] has the rules that apply to every event.
//!
//! The caller validates the event data, because that is asynchronous and done for a whole batch.

use std::sync::Arc;

use fanfare_api::{FieldError, cloud_event::Envelope};
use fanfare_catalog::{AccountView, EventType, EventTypeStatus, Schema};
use fanfare_json_schema::parse_dataschema;
use fanfare_model::{Data, EventIdHash, KeyHash};

use crate::rejection::Rejection;

/// An event whose attributes are valid. Its data has not been validated yet.
pub(crate) struct Checked<'event, 'view> {
    pub(crate) id: EventIdHash,
    pub(crate) key: KeyHash,
    pub(crate) data: Data<'event>,
    /// The schema that the data must satisfy.
    pub(crate) schema: Option<SchemaRef<'view>>,
}

/// One version of a schema.
#[derive(Clone, Copy)]
pub(crate) struct SchemaRef<'view> {
    pub(crate) schema: &'view Schema,
    /// The number of an existing version, starting at 1.
    pub(crate) version: u32,
}

impl<'view> SchemaRef<'view> {
    pub(crate) fn document(self) -> &'view Arc<str> {
        let index = usize::try_from(self.version - 1).expect("u32 fits in usize on this platform");
        &self.schema.versions[index].document
    }
}

/// A validator for one account's events against one catalog view.
pub(crate) struct Validation<'view> {
    view: &'view AccountView,
    event_bytes_max: usize,
    /// The previous event's type, cached because consecutive events usually share it.
    last_type: Option<&'view EventType>,
}

impl<'view> Validation<'view> {
    pub(crate) fn new(view: &'view AccountView, event_bytes_max: usize) -> Self {
        Self { view, event_bytes_max, last_type: None }
    }

    pub(crate) fn check<'event>(&mut self, bytes: &'event [u8]) -> Result<Checked<'event, 'view>, Rejection> {
        if bytes.len() > self.event_bytes_max {
            return Err(Rejection::TooLarge { size_bytes: bytes.len(), limit_bytes: self.event_bytes_max });
        }
        let envelope = Envelope::parse(bytes)?;
        let event = envelope.event();
        let event_type = self.event_type(event.event_type)?;
        let key = envelope.text("partitionkey").or_else(|| envelope.text("subject")).unwrap_or(event.id);
        let schema = self.schema(event_type, envelope.text("dataschema"))?;
        match schema {
            // Schema validation rejects malformed JSON, so the data does not need to be scanned here.
            Some(_) => check_json_content(&envelope)?,
            None => drop(envelope.payload()?),
        }
        Ok(Checked { id: event.id_hash(), key: KeyHash::of(key), data: event.data, schema })
    }

    fn event_type(&mut self, name: &str) -> Result<&'view EventType, Rejection> {
        if let Some(last) = self.last_type.filter(|last| last.name == name) {
            return Ok(last);
        }
        let Some(event_type) = self.view.event_type(name) else {
            return Err(Rejection::TypeUnknown { event_type: excerpt(name).to_owned() });
        };
        match event_type.status {
            EventTypeStatus::Available | EventTypeStatus::Deprecated | EventTypeStatus::Restricted => {}
            EventTypeStatus::Discontinued => {
                return Err(Rejection::TypeDiscontinued { event_type: event_type.name.clone() });
            }
        }
        self.last_type = Some(event_type);
        Ok(event_type)
    }

    /// Returns the schema version named by `dataschema`, or the latest version by default. Ignores `dataschema` if the
    /// event type has no schema.
    fn schema(
        &self,
        event_type: &EventType,
        dataschema: Option<&str>,
    ) -> Result<Option<SchemaRef<'view>>, Rejection> {
        let Some(schema) = self.view.schema_of(event_type) else {
            return Ok(None);
        };
        let latest = u32::try_from(schema.versions.len()).expect("versions are numbered by u32");
        let version = match dataschema.map(|uri| named_version(schema, uri)) {
            None => latest,
            Some(Some(version)) => version,
            Some(None) => {
                let problem = format!(
                    "dataschema {:?} is not a version of schema {} of type {:?}: omit it, or use a version's \
                     $id or urn:fanfare:schema:{}:N with N from 1 to {latest}",
                    excerpt(dataschema.unwrap_or_default()),
                    schema.id,
                    event_type.name,
                    schema.id,
                );
                return Err(Rejection::Dataschema { problem });
            }
        };
        Ok(Some(SchemaRef { schema, version }))
    }
}

/// Returns the version of `schema` that `uri` names. The URI can be a document's `$id`, which selects the newest version
/// that has it, or Fanfare's URN. It can also be a link that ends in `/SCHEMA/VERSION`, as the links of the Twilio API
/// and the events from Twilio do.
fn named_version(schema: &Schema, uri: &str) -> Option<u32> {
    let uri = uri.trim_end_matches('#');
    let has_id =
        |number: &u32| schema.version(*number).is_some_and(|version| version.uri.as_deref() == Some(uri));
    let by_number = || {
        let (id, number) = parse_dataschema(uri).or_else(|| parse_link(uri))?;
        schema.version(number).filter(|_| id == schema.id).map(|_| number)
    };
    (1..=schema.latest_version()).rev().find(has_id).or_else(by_number)
}

fn parse_link(uri: &str) -> Option<(&str, u32)> {
    let mut segments = uri.strip_suffix(".json").unwrap_or(uri).rsplit('/');
    let number = segments.next()?.parse().ok()?;
    Some((segments.next()?, number))
}

impl From<FieldError> for Rejection {
    fn from(error: FieldError) -> Self {
        Self::invalid(error.field, error.problem)
    }
}

/// Requires JSON data. Other data is delivered as a string or as base64, which would not match the schema.
fn check_json_content(envelope: &Envelope<'_>) -> Result<(), Rejection> {
    if envelope.declares_json() {
        return Ok(());
    }
    let problem =
        "must be a JSON media type, such as application/json, because the event type has a JSON schema";
    Err(Rejection::invalid("datacontenttype", problem))
}

/// Truncates user input for inclusion in an error message.
fn excerpt(text: &str) -> &str {
    &text[..text.floor_char_boundary(128)]
}
