//! An account's activity logs: attempts, errors and audit records. Records outlive the objects they refer to.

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

/// A filter by subscription and sink. `None` matches any.
#[derive(Clone, Copy, Debug)]
pub struct RouteFilter {
    subscription: Option<SubscriptionId>,
    sink: Option<SinkId>,
}

impl RouteFilter {
    fn matches(self, subscription: SubscriptionId, sink: SinkId) -> bool {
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

    /// Lists attempts that have one of `outcomes`, or all attempts if `outcomes` is empty.
    ///
    /// # Errors
    /// Fails if this node cannot read the log.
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
    /// Fails if this node cannot read the log.
    pub async fn list_errors(
        &self,
        tenant: Tenant,
        request: ActivityRequest,
        route: RouteFilter,
    ) -> Result<Listed<ErrorRecord, u64>, ControlError> {
        self.read_activity(tenant, request, |error: &ErrorRecord| {
            route.matches(error.subscription, error.sink)
        })
        .await
    }

    /// Lists changes to the object with the given ID or name. For an API key, also lists the changes made with that
    /// key.
    ///
    /// # Errors
    /// Fails if this node cannot read the log.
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
    /// Fails if a field is empty, the subscription does not exist, or this node cannot read the logs.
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
