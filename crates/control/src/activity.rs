//! An account's logs: attempts, errors, audit. Records outlive the objects that they name.

use fanfare_activity::{
    ActivityError, ActivityQuery, ActivityRecord, AttemptFilter, AttemptOutcome, AttemptRecord, ErrorRecord,
    RecordFilter,
};
use fanfare_catalog::{AuditRecord, Tenant};
use fanfare_delivery::{EventStatus, event_status};
use fanfare_model::{EventIdHash, Offset, SinkId, SubscriptionId, Timestamp};

use crate::{
    control::{Control, parse_id},
    dead_letters::unreadable,
    deliveries::DeliveryControl,
    error::{ControlError, FieldViolation, Unreadable},
    list::{ListRequest, Listed},
};

/// One page of a log, the newest first. A page may be short or empty before the end of the list.
pub struct ActivityList<'a> {
    pub control: &'a Control,
    pub tenant: Tenant,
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
    /// # Errors
    /// If a text is neither empty nor an id.
    pub fn parse(subscription: &str, sink: &str) -> Result<Self, FieldViolation> {
        Ok(Self {
            subscription: (!subscription.is_empty())
                .then(|| parse_id("subscription_id", subscription))
                .transpose()?,
            sink: (!sink.is_empty()).then(|| parse_id("sink_id", sink)).transpose()?,
        })
    }

    fn takes(self, subscription: SubscriptionId, sink: SinkId) -> bool {
        self.subscription.is_none_or(|own| own == subscription) && self.sink.is_none_or(|own| own == sink)
    }
}

impl ActivityList<'_> {
    /// Attempts with one of `outcomes`, or with any if there is none.
    ///
    /// # Errors
    /// If the log cannot be read here.
    pub async fn attempts(
        self,
        route: RouteFilter,
        event_id: Option<&str>,
        outcomes: &[AttemptOutcome],
    ) -> Result<Listed<AttemptRecord, u64>, ControlError> {
        self.read(AttemptFilter::new(route.subscription, route.sink, event_id, outcomes)).await
    }

    /// # Errors
    /// If the log cannot be read here.
    pub async fn errors(self, route: RouteFilter) -> Result<Listed<ErrorRecord, u64>, ControlError> {
        self.read(|error: &ErrorRecord| route.takes(error.subscription, error.sink)).await
    }

    /// Changes of the object with this id or name, and those that were made with it, if it is a key.
    ///
    /// # Errors
    /// If the log cannot be read here.
    pub async fn audit(self, name: Option<&str>) -> Result<Listed<AuditRecord, u64>, ControlError> {
        let key = name.and_then(|name| name.parse().ok());
        self.read(|change: &AuditRecord| {
            name.is_none_or(|name| name == change.name) || key == Some(change.actor.key)
        })
        .await
    }

    async fn read<R: ActivityRecord>(
        self,
        filter: impl RecordFilter<R>,
    ) -> Result<Listed<R, u64>, ControlError> {
        let Self { control, tenant, from, before, page: ListRequest { after, limit } } = self;
        let query = ActivityQuery { account: tenant.account(), from, before, end: after.map(Offset), limit };
        match control.delivery.activity().list(query, filter).await {
            Ok(page) => Ok(Listed { items: page.records, next: page.next.map(|next| next.0) }),
            Err(error @ ActivityError::NotKept) => Err(FieldViolation::new("log", error.to_string()).into()),
            Err(ActivityError::Route(elsewhere)) => Err(elsewhere.into()),
            Err(ActivityError::Read(damage)) => {
                Err(ControlError::Damaged { damage, consequence: Unreadable::RecordsUnreadable })
            }
        }
    }
}

impl DeliveryControl<'_> {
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
        let stored = self.control.stored_subscription(tenant, parse_id("subscription_id", subscription)?)?;
        event_status(&self.control.delivery, &stored, EventIdHash::of(source, id)).await.map_err(unreadable)
    }
}
