//! The [`Control`] handle, and helpers shared by all resources.

use std::{fmt::Display, str::FromStr, sync::Arc};

use fanfare_catalog::{AccountView, Catalog, ChangeError, RequestId, Tenant};
use fanfare_cluster::{ClusterControl, Directory};
use fanfare_delivery::Delivery;
use fanfare_environment::Environment;
use fanfare_json_schema::SchemaService;
use fanfare_query::Queries;
use fanfare_sinks::Factory;

use crate::{
    authenticator::Authenticator,
    error::{ControlError, FieldViolation},
    etag::Resource,
};

/// The entry point for all management operations. Cheap to clone.
#[derive(Clone)]
pub struct Control {
    pub(crate) catalog: Catalog,
    pub(crate) delivery: Delivery,
    pub(crate) sinks: Factory,
    pub(crate) environment: Environment,
    pub(crate) schemas: SchemaService,
    /// `None` if there are no other nodes to query.
    pub(crate) cluster: Option<Arc<ClusterControl>>,
}

impl Control {
    #[must_use]
    pub fn new(
        catalog: Catalog,
        delivery: Delivery,
        sinks: Factory,
        schemas: SchemaService,
        environment: Environment,
    ) -> Self {
        Self { catalog, delivery, sinks, environment, schemas, cluster: None }
    }

    /// Returns an authenticator for the keys of all accounts.
    #[must_use]
    pub fn authenticator(&self) -> Authenticator {
        Authenticator { catalog: self.catalog.clone() }
    }

    /// Returns a handle whose changes are idempotent: retrying the request changes nothing and returns the same object.
    #[must_use]
    pub fn for_request(&self, tenant: Tenant, request: RequestId) -> Self {
        Self { catalog: self.catalog.for_request(tenant, request), ..self.clone() }
    }

    /// Returns a catalog handle that changes `stored` only if it still matches the etag. A retried request skips the
    /// check, because its first attempt changed the etag.
    pub(crate) fn catalog_at<R: Resource>(
        &self,
        tenant: Tenant,
        etag: &str,
        stored: &R,
    ) -> Result<Catalog, ControlError> {
        if etag.is_empty() || self.catalog.is_repeat() {
            return Ok(self.catalog.clone());
        }
        check_etag(etag, stored)?;
        Ok(self.catalog.expecting(tenant, stored.revision()))
    }

    pub(crate) fn directory(&self) -> &Directory {
        self.delivery.directory()
    }

    pub(crate) fn queries(&self) -> Queries<'_> {
        Queries { catalog: &self.catalog, directory: self.directory(), delivery: &self.delivery }
    }

    /// Returns the latest view of the tenant's account.
    pub(crate) fn account(&self, tenant: Tenant) -> Result<Arc<AccountView>, ControlError> {
        // Deleting an account deletes its keys, so this fails only if the account was deleted after authentication.
        self.catalog.view().account(tenant.account()).cloned().ok_or(ControlError::AccountGone)
    }
}

/// The maximum length of any name or ID.
const NAME_BYTES_MAX: usize = 256;

/// Rejects an oversized name or ID before it can be echoed in an error message.
pub(crate) fn check_name(field: &'static str, name: &str) -> Result<(), FieldViolation> {
    if name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    let problem =
        format!("is {} bytes long, but names and IDs are limited to {NAME_BYTES_MAX} bytes", name.len());
    Err(FieldViolation::new(field, problem))
}

/// The maximum number of attempts for a read-modify-write update that conflicts with concurrent changes.
const UPDATE_ROUNDS_MAX: u32 = 16;

/// Retry state for a read-modify-write update. Each round reads the latest state, merges the change into it, and writes
/// the result only if the revision is unchanged.
pub(crate) struct UpdateRounds<'a> {
    /// The etag that the caller read. If empty, the update applies to the latest state.
    etag: &'a str,
    left: u32,
}

impl<'a> UpdateRounds<'a> {
    pub(crate) fn new(etag: &'a str) -> Self {
        Self { etag, left: UPDATE_ROUNDS_MAX - 1 }
    }

    /// Returns the revision that this round may replace, given the latest state `stored`.
    ///
    /// # Errors
    /// Fails if the caller's etag does not match `stored`.
    pub(crate) fn expected<R: Resource>(&self, stored: &R) -> Result<u64, ControlError> {
        check_etag(self.etag, stored)?;
        Ok(stored.revision())
    }

    /// Returns whether to retry after `error`. The next round checks the etag again.
    pub(crate) fn should_retry(&mut self, error: &ChangeError) -> bool {
        if !matches!(error, ChangeError::Stale { .. }) || self.left == 0 {
            return false;
        }
        self.left -= 1;
        true
    }
}

/// Checks that `etag` is empty or matches `stored`.
pub(crate) fn check_etag<R: Resource>(etag: &str, stored: &R) -> Result<(), ControlError> {
    if etag.is_empty() {
        return Ok(());
    }
    let current = stored.etag();
    if etag == current {
        return Ok(());
    }
    Err(ControlError::EtagMismatch { kind: R::KIND, name: stored.name(), current })
}

/// Parses an ID from a request field.
pub(crate) fn parse_id<I: FromStr<Err: Display>>(
    field: &'static str,
    text: &str,
) -> Result<I, FieldViolation> {
    if text.is_empty() {
        return Err(FieldViolation::required(field));
    }
    text.parse().map_err(|error| FieldViolation::new(field, format!("is not a valid ID: {error}")))
}

#[cfg(test)]
mod tests {
    use fanfare_catalog::ObjectKind;
    use fanfare_model::{AccountId, SinkId, StartAt, Subscription, SubscriptionId, Timestamp};

    use super::*;

    fn stale() -> ChangeError {
        ChangeError::Stale { kind: ObjectKind::Sink, name: String::new(), revision: 9 }
    }

    fn subscription(revision: u64) -> Subscription {
        Subscription {
            id: SubscriptionId::from_bytes([1; 16]),
            account: AccountId::from_bytes([2; 16]),
            name: None,
            description: String::new(),
            sink: SinkId::from_bytes([3; 16]),
            types: Vec::new(),
            paused: false,
            start: StartAt::Next,
            epoch: 1,
            created: Timestamp(1),
            updated: Timestamp(revision),
            revision,
            includes_subaccounts: false,
            earlier_sinks: Vec::new(),
        }
    }

    #[test]
    fn conflicting_update_is_retried_a_bounded_number_of_times() {
        let mut rounds = UpdateRounds::new("");
        assert_eq!(rounds.expected(&subscription(7)).unwrap(), 7);
        let repeats = std::iter::repeat_with(|| rounds.should_retry(&stale())).take_while(|retries| *retries);
        assert_eq!(repeats.count(), 15);
        assert!(!UpdateRounds::new("").should_retry(&ChangeError::Unknown));
    }

    #[test]
    fn update_with_an_etag_replaces_only_that_state() {
        let etag = subscription(5).etag();
        let rounds = UpdateRounds::new(&etag);
        assert_eq!(rounds.expected(&subscription(5)).unwrap(), 5);
        let rejection = rounds.expected(&subscription(7)).unwrap_err();
        assert!(
            matches!(&rejection, ControlError::EtagMismatch { current, .. } if *current == subscription(7).etag())
        );
    }
}
