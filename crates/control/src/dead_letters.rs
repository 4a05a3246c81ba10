//! Dead letters: events that could not be delivered, with the reason.

use std::collections::BTreeSet;

use fanfare_catalog::Tenant;
use fanfare_delivery::{DeadLetter, DeadLetterError, DeadLetterFilter};
use fanfare_model::Timestamp;
use fanfare_partition::Reason;
use fanfare_query::{DeadLetterOrder, DeadLetterQuery};

use crate::{
    control::{Control, check_name},
    error::{ControlError, FieldViolation, Unreadable},
    list::{ListRequest, Listed},
};

/// An unvalidated dead letter filter from a request. Empty lists and unset times match everything.
#[derive(Clone, Debug, Default)]
pub struct DeadLetterFilterSettings {
    pub ids: Vec<String>,
    pub reasons: Vec<String>,
    pub from: Option<Timestamp>,
    pub before: Option<Timestamp>,
}

/// A request to list dead letters.
#[derive(Clone, Debug, Default)]
pub struct DeadLetterSettings {
    /// `None` matches all subscriptions.
    pub subscription_id: Option<String>,
    pub filter: DeadLetterFilterSettings,
    pub order: DeadLetterOrder,
}

impl Control {
    /// Lists the account's matching dead letters, including those of deleted subscriptions. Page keys are opaque. A
    /// page may be short or empty even if more pages follow.
    ///
    /// # Errors
    /// Fails if a field is invalid, or if this node cannot read some dead letters.
    pub async fn list_dead_letters(
        &self,
        tenant: Tenant,
        wanted: DeadLetterSettings,
        request: ListRequest<String>,
    ) -> Result<Listed<DeadLetter, String>, ControlError> {
        let subscription = wanted.subscription_id.as_deref();
        let subscription =
            subscription.map(|id| self.subscription_id(tenant, "subscription_id", id)).transpose()?;
        let (filter, order) = (wanted.filter.parse()?, wanted.order);
        let ListRequest { after, limit } = request;
        let query = DeadLetterQuery { subscription, filter, order, limit, after };
        let page = self.queries().list_dead_letters(tenant.account(), query).await.map_err(unreadable)?;
        Ok(Listed { items: page.dead_letters, next: page.next })
    }

    /// # Errors
    /// Fails if the dead letter does not exist, or if some dead letters cannot be read.
    pub async fn dead_letter(&self, tenant: Tenant, id: &str) -> Result<DeadLetter, ControlError> {
        if id.is_empty() {
            return Err(FieldViolation::required("id").into());
        }
        check_name("id", id)?;
        let dead_letter = self.queries().dead_letter(tenant.account(), id).await.map_err(unreadable)?;
        dead_letter.ok_or_else(|| ControlError::DeadLetterUnknown { id: id.to_owned() })
    }
}

impl DeadLetterFilterSettings {
    pub(crate) fn parse(&self) -> Result<DeadLetterFilter, FieldViolation> {
        if self.ids.len() > DeadLetterFilter::IDS_MAX {
            let problem =
                format!("contains {} IDs, but the limit is {}", self.ids.len(), DeadLetterFilter::IDS_MAX);
            return Err(FieldViolation::new("filter.ids", problem));
        }
        let ids = self.ids.iter().enumerate().map(|(index, id)| {
            let number = u128::from_str_radix(id, 16).ok().filter(|_| id.len() == 32);
            number.ok_or_else(|| {
                FieldViolation::new(format!("filter.ids[{index}]"), "is not a valid dead letter ID")
            })
        });
        let reasons = self.reasons.iter().enumerate().map(|(index, name)| {
            let reason = (0..=u8::MAX).filter_map(Reason::from_number).find(|reason| reason.name() == name);
            let problem = || "is not a valid reason: list the dead letters to see their reasons";
            reason.ok_or_else(|| FieldViolation::new(format!("filter.reasons[{index}]"), problem()))
        });
        Ok(DeadLetterFilter {
            ids: ids.collect::<Result<BTreeSet<_>, _>>()?,
            reasons: reasons.collect::<Result<BTreeSet<_>, _>>()?,
            from: self.from,
            before: self.before,
        })
    }
}

pub(crate) fn unreadable(error: DeadLetterError) -> ControlError {
    match error {
        DeadLetterError::Route(elsewhere) => elsewhere.into(),
        DeadLetterError::Read(damage) => {
            ControlError::Damaged { damage, consequence: Unreadable::DeadLettersUnreadable }
        }
    }
}
