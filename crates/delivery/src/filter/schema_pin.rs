//! Schema version pinning. An event is either delivered with the pinned version as its `dataschema` or not delivered.

use std::sync::Arc;

use fanfare_json_schema::{SchemaCache, dataschema_uri, parse_dataschema};
use fanfare_model::{Event, Timestamp, is_json_content};

/// The schema version at which a subscription receives one event type.
#[derive(Debug)]
pub struct SchemaPin {
    schema_id: String,
    version: u32,
    uri: Arc<str>,
    document: Arc<str>,
    cache: Arc<SchemaCache>,
    /// Events appended after this time were validated against the version that they name. `None` if events can come
    /// from other accounts, where the same name may refer to a different schema.
    pub(super) validated_after: Option<Timestamp>,
}

impl SchemaPin {
    pub(crate) fn new(schema_id: &str, version: u32, document: Arc<str>, cache: Arc<SchemaCache>) -> Self {
        let uri = dataschema_uri(schema_id, version).into();
        Self { schema_id: schema_id.to_owned(), version, uri, document, cache, validated_after: None }
    }

    /// Returns true if the pin was built from this document. Documents are shared, so comparing pointers is enough.
    pub(super) fn is_of(&self, schema_id: &str, document: &Arc<str>) -> bool {
        self.schema_id == schema_id && Arc::ptr_eq(&self.document, document)
    }

    /// Returns the `dataschema` to deliver the event with, or `None` if the event already names this version and was
    /// validated against it when published.
    ///
    /// # Errors
    /// Returns a one-line message with the JSON pointer if the data is invalid for this version.
    pub(crate) fn check(&self, bytes: &[u8], append_time: Timestamp) -> Result<Option<Arc<str>>, String> {
        let event = Event::parse(bytes).map_err(|error| error.to_string())?;
        let declared = event.text_attribute("dataschema").and_then(parse_dataschema);
        let is_validated = self.validated_after.is_some_and(|after| append_time > after);
        if is_validated && declared == Some((self.schema_id.as_str(), self.version)) {
            return Ok(None);
        }
        // The event was published before its type had a schema, and is not in the format that the receiver expects.
        if !is_json_content(event.text_attribute("datacontenttype")) {
            return Err(format!("datacontenttype is not JSON, as schema {} describes it", self.schema_id));
        }
        let schema = self.cache.compiled(&self.document).map_err(|problem| problem.to_string())?;
        match schema.validate(event.data) {
            Ok(()) => Ok(Some(self.uri.clone())),
            Err(problem) => {
                Err(format!("not valid against version {} of {}: {problem}", self.version, self.schema_id))
            }
        }
    }
}
