//! An account's logs: attempts, errors, audit. Records outlive the objects that they name.

use fanfare_activity::{
    ActivityError, ActivityQuery, ActivityReader, ActivityRecord, AttemptFilter, AttemptOutcome,
    AttemptRecord, ErrorRecord, RecordFilter,
};
use fanfare_catalog::{AuditRecord, Tenant};
use fanfare_model::{EventIdHash, Offset, SinkId, SubscriptionId, Timestamp};
use fanfare_query::EventStatus;

use crate::{
    control::Control,
    dead_letters::unreadable,
    error::{ControlError, FieldViolation, Unreadable},
    list::{ListRequest, Listed},
};

/// The time range and page to read from an activity log. Records are returned newest first, and a page may be short or
/// empty even if more pages follow.
pub struct ActivityRequest {
    /// Inclusive.
    pub from: Option<Timestamp>,
    pub before: Option<Timestamp>,
    pub page: ListRequest<u64>,
}

/// A subscription and a sink; none is any.
#[derive(Clone, Copy, Debug)]
pub struct RouteFilter {
    subscription: Option<SubscriptionId>,
    sink: Option<SinkId>,
}

impl RouteFilter {
    fn takes(self, subscription: SubscriptionId, sink: SinkId) -> bool {
        self.subscription.is_none_or(|own| own == subscription) && self.sink.is_none_or(|own| own == sink)
    }
}

impl Control {
    /// Builds a filter from a subscription and a sink, each given by ID or name. An empty string matches any.
    ///
    /// # Errors
    /// Fails if a value is malformed or a name does not exist.
    pub fn route_filter(
        &self,
        tenant: Tenant,
        subscription: &str,
        sink: &str,
    ) -> Result<RouteFilter, ControlError> {
        let subscription =
            (!subscription.is_empty()).then(|| self.subscription_id(tenant, "subscription_id", subscription));
        let sink = (!sink.is_empty()).then(|| self.sink_id(tenant, "sink_id", sink));
        Ok(RouteFilter { subscription: subscription.transpose()?, sink: sink.transpose()? })
    }

    /// Attempts with one of `outcomes`, or with any if there is none.
    ///
    /// # Errors
    /// If the log cannot be read here.
    pub async fn list_attempts(
        &self,
        tenant: Tenant,
        request: ActivityRequest,
        route: RouteFilter,
        event_id: Option<&str>,
        outcomes: &[AttemptOutcome],
    ) -> Result<Listed<AttemptRecord, u64>, ControlError> {
        self.read_activity(
            tenant,
            request,
            AttemptFilter::new(route.subscription, route.sink, event_id, outcomes),
        )
        .await
    }

    /// # Errors
    /// If the log cannot be read here.
    pub async fn list_errors(
        &self,
        tenant: Tenant,
        request: ActivityRequest,
        route: RouteFilter,
    ) -> Result<Listed<ErrorRecord, u64>, ControlError> {
        self.read_activity(tenant, request, |error: &ErrorRecord| route.takes(error.subscription, error.sink))
            .await
    }

    /// Changes of the object with this id or name, and those that were made with it, if it is a key.
    ///
    /// # Errors
    /// If the log cannot be read here.
    pub async fn list_audit_records(
        &self,
        tenant: Tenant,
        request: ActivityRequest,
        name: Option<&str>,
    ) -> Result<Listed<AuditRecord, u64>, ControlError> {
        let key = name.and_then(|name| name.parse().ok());
        self.read_activity(tenant, request, |change: &AuditRecord| {
            let was_named =
                |name: &str| change.before.iter().chain(&change.after).any(|object| object["name"] == name);
            name.is_none_or(|name| name == change.name || was_named(name)) || key == Some(change.actor.key)
        })
        .await
    }

    async fn read_activity<R: ActivityRecord>(
        &self,
        tenant: Tenant,
        request: ActivityRequest,
        filter: impl RecordFilter<R>,
    ) -> Result<Listed<R, u64>, ControlError> {
        let ActivityRequest { from, before, page: ListRequest { after, limit } } = request;
        let query = ActivityQuery { account: tenant.account(), from, before, end: after.map(Offset), limit };
        let reader = ActivityReader { catalog: &self.catalog, directory: self.directory() };
        match reader.list(query, filter).await {
            Ok(page) => Ok(Listed { items: page.records, next: page.next.map(|next| next.0) }),
            Err(ActivityError::Route(elsewhere)) => Err(elsewhere.into()),
            Err(ActivityError::Read(damage)) => {
                Err(ControlError::Damaged { damage, consequence: Unreadable::RecordsUnreadable })
            }
        }
    }

    /// # Errors
    /// If a field is empty, the account has no such subscription, or its logs cannot be read here.
    pub async fn event_status(
        &self,
        tenant: Tenant,
        subscription: &str,
        source: &str,
        id: &str,
    ) -> Result<EventStatus, ControlError> {
        for (field, text) in [("event_source", source), ("event_id", id)] {
            if text.is_empty() {
                return Err(FieldViolation::required(field).into());
            }
        }
        let stored =
            self.stored_subscription(tenant, self.subscription_id(tenant, "subscription_id", subscription)?)?;
        self.queries().event_status(&stored, EventIdHash::of(source, id)).await.map_err(unreadable)
    }
}
