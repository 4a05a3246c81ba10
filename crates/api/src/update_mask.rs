//! Update masks, which select the fields that an update changes (<https://google.aip.dev/134>).

use std::marker::PhantomData;

use prost_reflect::{DynamicMessage, FieldDescriptor, ReflectMessage};
use prost_types::FieldMask;

use crate::{
    ApiMessage, ETAG_FIELD, FIELD_BYTES_MAX, FieldError, FieldExt, UPDATE_MASK_FIELD, join, resolve, truncate,
};

/// A validated update mask for the resource `M`.
#[derive(Debug)]
pub struct UpdateMask<M> {
    selection: Selection,
    resource: PhantomData<fn(M)>,
}

#[derive(Debug)]
enum Selection {
    /// The request has no mask, so the fields that are set in it are updated.
    Populated,
    /// The mask is `*`.
    All,
    /// These fields, and everything nested in them. The paths use proto names.
    Paths(Vec<String>),
}

impl<M: ApiMessage> UpdateMask<M> {
    /// Validates the `update_mask` field of a request.
    ///
    /// # Errors
    /// If a path does not name a field of `M`.
    pub fn new(mask: Option<FieldMask>) -> Result<Self, FieldError> {
        let paths = mask.unwrap_or_default().paths;
        let selection = match paths.as_slice() {
            [] => Selection::Populated,
            [only] if only == "*" => Selection::All,
            _ => Selection::Paths(paths.iter().map(|path| Self::canonical(path)).collect::<Result<_, _>>()?),
        };
        Ok(Self { selection, resource: PhantomData })
    }

    /// Returns `stored` with the selected fields replaced by those of `update`. A selected field that is not set in
    /// `update` is cleared, but a secret is cleared only if the mask names it explicitly.
    ///
    /// # Errors
    /// If the update would change an immutable field, or an output-only field that the mask names. Repeating the
    /// stored value is allowed, so a client can send back a resource that it has read. The path in the error is
    /// relative to the resource.
    pub fn apply(&self, stored: &M, update: &M) -> Result<M, FieldError> {
        let mut merged = stored.to_dynamic();
        self.selection.merge("", &mut merged, &update.to_dynamic())?;
        Ok(M::from_dynamic(&merged))
    }

    fn canonical(path: &str) -> Result<String, FieldError> {
        let resource = M::descriptor();
        let fields = resolve(&resource, path).ok_or_else(|| {
            let path = truncate(path, FIELD_BYTES_MAX);
            let problem =
                format!("{} has no field {path:?}: list its fields, or use \"*\" alone", resource.name());
            FieldError::new(UPDATE_MASK_FIELD, problem)
        })?;
        Ok(fields.iter().fold(String::new(), |path, field| join(&path, field.name())))
    }
}

impl Selection {
    fn merge(
        &self,
        prefix: &str,
        stored: &mut DynamicMessage,
        update: &DynamicMessage,
    ) -> Result<(), FieldError> {
        for field in update.descriptor().fields().filter(|field| field.name() != ETAG_FIELD) {
            let path = join(prefix, field.name());
            let is_set = update.has_field(&field);
            let is_named =
                matches!(self, Self::Paths(paths) if paths.iter().any(|named| contains(&path, named)));
            let is_selected = match self {
                Self::Populated => is_set,
                Self::All => true,
                Self::Paths(paths) => is_named || paths.iter().any(|named| contains(named, &path)),
            };
            if !is_selected || (!is_set && !stored.has_field(&field)) {
                continue;
            }
            if field.is_output_only() || field.is_immutable() {
                if (is_named || field.is_immutable()) && differs(stored, update, &field) {
                    let reason = if field.is_immutable() { "cannot be changed" } else { "is read-only" };
                    return Err(FieldError::new(&path, format!("{reason}: omit it from the update")));
                }
            } else if field.nested().is_some() {
                let update = update.get_field(&field);
                let nested = stored.get_field_mut(&field).as_message_mut().zip(update.as_message());
                let (stored, update) = nested.expect("the field is a message");
                self.merge(&path, stored, update)?;
            } else if is_set {
                stored.set_field(&field, update.get_field(&field).into_owned());
            } else if is_named || !field.is_sensitive() {
                stored.clear_field(&field);
            }
        }
        Ok(())
    }
}

fn differs(stored: &DynamicMessage, update: &DynamicMessage, field: &FieldDescriptor) -> bool {
    stored.has_field(field) != update.has_field(field) || stored.get_field(field) != update.get_field(field)
}

/// Returns true if `inner` is `outer` or a field nested in it.
fn contains(outer: &str, inner: &str) -> bool {
    inner.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

#[cfg(test)]
mod tests {
    use fanfare_proto::v1::{Sink, Subscription};
    use serde_json::{Value, json};

    use super::*;
    use crate::json::parse_patch;

    fn message<M: ApiMessage>(json: &Value) -> M {
        M::from_dynamic(&parse_patch(&M::descriptor(), json.to_string().as_bytes()).unwrap().0)
    }

    fn apply<M: ApiMessage>(stored: &Value, paths: &[&str], update: &Value) -> Result<M, FieldError> {
        let mask = FieldMask { paths: paths.iter().map(|path| (*path).to_owned()).collect() };
        UpdateMask::new(Some(mask))?.apply(&message(stored), &message(update))
    }

    #[test]
    fn only_selected_fields_change() {
        let sink = |description, destination, batch| {
            let webhook = json!({ "destination": destination, "batchEvents": batch });
            json!({ "id": "DG1", "description": description, "webhook": webhook })
        };
        let update = json!({ "webhook": { "destination": "new" } });
        for (paths, expected) in [
            (&[][..], sink("text", "new", true)),
            (&["*"], sink("", "new", false)),
            (&["description"], sink("", "old", true)),
            (&["webhook"], sink("text", "new", false)),
            (&["webhook.batch_events"], sink("text", "old", false)),
            (&["webhook.batch_events_max"], sink("text", "old", true)),
            (&["kinesis.arn"], sink("text", "old", true)),
        ] {
            let merged = apply::<Sink>(&sink("text", "old", true), paths, &update);
            assert_eq!(merged, Ok(message(&expected)), "{paths:?}");
        }
    }

    #[test]
    fn a_secret_is_cleared_only_when_it_is_named_or_set_to_empty() {
        let sink = |token: Option<&str>| json!({ "webhook": { "twilioAuthToken": token } });
        for (paths, update, expected) in [
            (&["*"][..], None, Some("stored")),
            (&["webhook"], None, Some("stored")),
            (&["webhook.twilio_auth_token"], None, None),
            (&["*"], Some("new"), Some("new")),
            (&[], Some(""), Some("")),
            (&["description"], Some("new"), Some("stored")),
        ] {
            let merged = apply::<Sink>(&sink(Some("stored")), paths, &sink(update));
            assert_eq!(merged, Ok(message(&sink(expected))), "{paths:?} {update:?}");
        }
    }

    #[test]
    fn read_only_and_immutable_fields_can_be_repeated_but_not_changed() {
        let stored = json!({ "paused": true, "receiveEventsFromSubaccounts": true });
        let rejected =
            |paths, update| apply::<Subscription>(&stored, paths, &update).err().map(|error| error.field);
        assert_eq!(rejected(&["paused", "receive_events_from_subaccounts"], stored.clone()), None);
        assert_eq!(rejected(&["paused"], json!({})).as_deref(), Some("paused"));
        assert_eq!(rejected(&["*"], json!({ "receiveEventsFromSubaccounts": true })), None);
        assert_eq!(rejected(&["*"], json!({})).as_deref(), Some("receive_events_from_subaccounts"));
        assert_eq!(rejected(&[], json!({ "start": { "earliest": {} } })).as_deref(), Some("start"));
    }

    #[test]
    fn an_unknown_path_is_rejected_by_name() {
        for paths in [&["descripton"][..], &["webhook", "webhook.nope"], &["webhook", "*"], &[""]] {
            let error = apply::<Sink>(&json!({}), paths, &json!({})).unwrap_err();
            assert_eq!(error.field, "update_mask");
            assert!(error.problem.contains(&format!("{:?}", paths[paths.len() - 1])), "{error}");
        }
    }
}
