//! Resolves the "ID or name" fields of requests.
//!
//! Sink and subscription IDs are returned without checking that the object exists, because statistics, dead letters and
//! activity records outlive it. A name refers only to an existing object.

use std::str::FromStr;

use fanfare_catalog::{ChangeError, ObjectKind, Role, Tenant, is_valid_name};
use fanfare_model::{AccountId, SinkId, SubscriptionId};

use crate::{
    accounts::reaches,
    control::{Control, check_name},
    error::{ControlError, FieldViolation},
};

impl Control {
    /// Resolves a sink ID or name. `field` is the request field that holds `text`.
    ///
    /// # Errors
    /// Fails if `text` is malformed, or if no sink in the tenant's account has that name.
    pub fn sink_id(&self, tenant: Tenant, field: &'static str, text: &str) -> Result<SinkId, ControlError> {
        let account = self.account(tenant)?;
        let names = account.sinks.values().map(|sink| (sink.id, sink.name.as_deref()));
        resolve(ObjectKind::Sink, field, text, names)
    }

    /// Resolves a subscription ID or name. `field` is the request field that holds `text`.
    ///
    /// # Errors
    /// Fails if `text` is malformed, or if no subscription in the tenant's account has that name.
    pub fn subscription_id(
        &self,
        tenant: Tenant,
        field: &'static str,
        text: &str,
    ) -> Result<SubscriptionId, ControlError> {
        let account = self.account(tenant)?;
        let names = account.subscriptions.values().map(|stored| (stored.id, stored.name.as_deref()));
        resolve(ObjectKind::Subscription, field, text, names)
    }

    /// Resolves an account ID or name. An account that the tenant may not access is reported as missing.
    ///
    /// A name matches the tenant's own account, its subaccounts and, for operators, all top-level accounts. It never
    /// matches another account's subaccount: its owner chooses that name, and could use it to capture an operator's
    /// request.
    pub(crate) fn account_id(
        &self,
        tenant: Tenant,
        field: &'static str,
        text: &str,
    ) -> Result<AccountId, ControlError> {
        if text.is_empty() {
            return Err(FieldViolation::required(field).into());
        }
        check_name(field, text)?;
        let view = self.catalog.view();
        let missing = || not_found(ObjectKind::Account, text);
        if let Ok(id) = text.parse() {
            return (view.account(id).is_some() && reaches(&view, tenant, id))
                .then_some(id)
                .ok_or_else(missing);
        }
        let own = tenant.account();
        let mut matches = view.accounts.values().map(|stored| &stored.account).filter(|account| {
            let is_top_level = tenant.role() == Role::Operator && account.parent.is_none();
            account.name == text
                && (account.id == own || account.parent == Some(own) || is_top_level)
                && reaches(&view, tenant, account.id)
        });
        let first = matches.next().ok_or_else(missing)?.id;
        match matches.next() {
            None => Ok(first),
            Some(second) => {
                let problem =
                    format!("is ambiguous: {first} and {} are both named {text:?}. Use the ID", second.id);
                Err(FieldViolation::new(field, problem).into())
            }
        }
    }
}

fn resolve<'a, I: FromStr>(
    kind: ObjectKind,
    field: &'static str,
    text: &str,
    mut names: impl Iterator<Item = (I, Option<&'a str>)>,
) -> Result<I, ControlError> {
    if text.is_empty() {
        return Err(FieldViolation::required(field).into());
    }
    if is_valid_name(text) {
        return names
            .find(|(_, name)| *name == Some(text))
            .map(|(id, _)| id)
            .ok_or_else(|| not_found(kind, text));
    }
    check_name(field, text)?;
    text.parse()
        .map_err(|_| FieldViolation::new(field, format!("{text:?} is not a valid {kind} ID or name")).into())
}

fn not_found(kind: ObjectKind, name: &str) -> ControlError {
    ChangeError::NotFound { kind, name: name.to_owned() }.into()
}
