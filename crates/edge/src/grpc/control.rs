//! The control services, which convert between protobuf messages and the types of the `control` crate.

mod accounts;
mod activity;
mod api_keys;
mod dead_letters;
mod event_types;
mod redrives;
mod repeatable;
mod schemas;
mod sinks;
mod stats;
mod subscriptions;

use fanfare_api::{ApiMessage, UpdateMask};
use fanfare_control::{Control, FieldViolation, Tenant};
use prost_types::FieldMask;
use tonic::{Request, Status};

pub(super) use self::activity::ActivityLogs;
use crate::{auth, problem::Problem};

/// Implements every control service except `ActivityService`. Cheap to clone.
#[derive(Clone)]
pub(super) struct ControlServices {
    control: Control,
}

impl ControlServices {
    pub(super) fn new(control: Control) -> Self {
        Self { control }
    }

    /// Returns a handle that applies `message` at most once per request ID.
    fn once(&self, tenant: Tenant, message: &impl ApiMessage) -> Control {
        match repeatable::request_id(message) {
            Some(request) => self.control.for_request(tenant, request),
            None => self.control.clone(),
        }
    }
}

/// The resource and the mask of an update request.
struct Update<M> {
    /// The name of the request field that holds the resource.
    field: &'static str,
    given: M,
    mask: UpdateMask<M>,
}

impl<M: ApiMessage> Update<M> {
    fn new(field: &'static str, given: Option<M>, mask: Option<FieldMask>) -> Result<Self, Problem> {
        Ok(Self { field, mask: UpdateMask::new(mask)?, given: required(field, given)? })
    }

    /// Checks that the ID in the resource, `given`, is empty or equals `id`, the ID of the resource to update.
    fn check_id(&self, given: &str, id: &str) -> Result<(), Problem> {
        if given.is_empty() || given == id {
            return Ok(());
        }
        let problem = format!("differs from {id}, the ID of the {} to update: omit it", self.field);
        Err(Problem::field(&format!("{}.id", self.field), problem))
    }

    /// Returns `stored` with the update applied.
    fn apply(&self, stored: &M) -> Result<M, FieldViolation> {
        let merged = self.mask.apply(stored, &self.given);
        merged.map_err(|error| FieldViolation::new(format!("{}.{}", self.field, error.field), error.problem))
    }
}

/// Splits a request into its caller and its message.
fn open<T>(request: Request<T>) -> Result<(Tenant, T), Status> {
    let tenant = auth::tenant(&request)?;
    Ok((tenant, request.into_inner()))
}

/// Unwraps a required message field.
fn required<T>(field: &str, object: Option<T>) -> Result<T, Problem> {
    object.ok_or_else(|| Problem::field(field, "is required"))
}

/// Converts an empty protobuf string to `None`.
fn present(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// Decodes an enum value. An unknown value is rejected rather than treated as the default.
fn known<E: TryFrom<i32>>(field: &'static str, number: i32) -> Result<E, Problem> {
    E::try_from(number)
        .map_err(|_| Problem::field(field, "has a value that this server version does not support"))
}
