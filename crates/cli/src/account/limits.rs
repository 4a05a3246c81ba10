//! `fanfare account limits`: shows or changes an account's quotas.

use std::{num::ParseIntError, str::FromStr};

use clap::Args;
use fanfare_proto::v1;
use prost_types::FieldMask;

use crate::{failure::Failure, session::Session};

/// Limits that are not given stay unchanged. The value `default` resets a limit.
#[derive(Args, Debug)]
pub struct LimitsArguments {
    /// Account name or ID [default: the defaults for all accounts]
    id: Option<String>,
    /// Apply the given limits to the totals of the account and its subaccounts
    #[arg(long, requires = "id", conflicts_with = "max_subaccounts")]
    family: bool,
    /// Maximum number of sinks
    #[arg(long, value_name = "COUNT|default")]
    max_sinks: Option<NewLimit>,
    /// Maximum number of subscriptions
    #[arg(long, value_name = "COUNT|default")]
    max_subscriptions: Option<NewLimit>,
    /// Maximum number of event types
    #[arg(long, value_name = "COUNT|default")]
    max_event_types: Option<NewLimit>,
    /// Maximum number of schemas
    #[arg(long, value_name = "COUNT|default")]
    max_schemas: Option<NewLimit>,
    /// Maximum total size of all schema versions
    #[arg(long, value_name = "BYTES|default")]
    max_schema_bytes: Option<NewLimit>,
    /// Maximum number of events published per second [default: unlimited]
    #[arg(long, value_name = "COUNT|default")]
    max_events_per_second: Option<NewLimit>,
    /// Maximum number of bytes published per second [default: unlimited]
    #[arg(long, value_name = "BYTES|default")]
    max_bytes_per_second: Option<NewLimit>,
    /// Maximum size of all retained events, at least 128 MiB [default: unlimited]
    #[arg(long, value_name = "BYTES|default")]
    max_retained_bytes: Option<NewLimit>,
    /// Maximum number of subaccounts
    #[arg(long, value_name = "COUNT|default")]
    max_subaccounts: Option<NewLimit>,
}

/// A new value for a limit. `None` resets it to the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NewLimit(Option<u64>);

impl FromStr for NewLimit {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        if text == "default" { Ok(Self(None)) } else { text.parse().map(|limit| Self(Some(limit))) }
    }
}

pub(super) async fn run(arguments: LimitsArguments, session: &Session) -> Result<(), Failure> {
    let request = request(arguments);
    let is_change = request.update_mask.as_ref().is_some_and(|mask| !mask.paths.is_empty());
    if is_change {
        let updated = session.call("change limits", async |client| {
            client.accounts().update_account_limits(client.request(request)).await
        });
        return session.output.record(&updated.await?);
    }
    let request = v1::GetAccountLimitsRequest { account_id: request.account_id };
    let found = session.call("get limits", async |client| {
        client.accounts().get_account_limits(client.request(request)).await
    });
    session.output.record(&found.await?)
}

/// Returns the update that the arguments describe. Its mask is empty if they change nothing.
fn request(arguments: LimitsArguments) -> v1::UpdateAccountLimitsRequest {
    let mut paths = Vec::new();
    let scope = if arguments.family { "family" } else { "own" };
    let mut limit = |path: &str, new: Option<NewLimit>| {
        let NewLimit(limit) = new?;
        paths.push(format!("{scope}.{path}"));
        limit
    };
    let limits = v1::AccountLimits {
        sinks_max: limit("sinks_max", arguments.max_sinks),
        subscriptions_max: limit("subscriptions_max", arguments.max_subscriptions),
        event_types_max: limit("event_types_max", arguments.max_event_types),
        schemas_max: limit("schemas_max", arguments.max_schemas),
        schema_documents_bytes_max: limit("schema_documents_bytes_max", arguments.max_schema_bytes),
        events_per_second_max: limit("events_per_second_max", arguments.max_events_per_second),
        bytes_per_second_max: limit("bytes_per_second_max", arguments.max_bytes_per_second),
        retained_bytes_max: limit("retained_bytes_max", arguments.max_retained_bytes),
        subaccounts_max: limit("subaccounts_max", arguments.max_subaccounts),
    };
    let (own, family) = if arguments.family { (None, Some(limits)) } else { (Some(limits), None) };
    v1::UpdateAccountLimitsRequest {
        account_id: arguments.id.unwrap_or_default(),
        settings: Some(v1::LimitSettings { limits: None, own, family }),
        update_mask: Some(FieldMask { paths }),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        arguments: LimitsArguments,
    }

    #[test]
    fn only_given_limits_change_and_default_resets_a_limit() {
        let read = |line: &[&str]| {
            let line = Line::try_parse_from([&["limits"], line].concat());
            line.map(|line| request(line.arguments))
        };
        let changed = read(&["AC1", "--max-sinks", "500", "--max-schemas", "default"]).unwrap();
        assert_eq!(changed.update_mask.unwrap().paths, ["own.sinks_max", "own.schemas_max"]);
        let limits = changed.settings.unwrap().own.unwrap();
        assert_eq!(
            (changed.account_id.as_str(), limits.sinks_max, limits.schemas_max),
            ("AC1", Some(500), None)
        );
        assert!(read(&[]).unwrap().update_mask.unwrap().paths.is_empty());
        let family = read(&["AC1", "--family", "--max-sinks", "5"]).unwrap();
        assert_eq!(family.update_mask.unwrap().paths, ["family.sinks_max"]);
        assert_eq!(family.settings.unwrap().family.unwrap().sinks_max, Some(5));
        assert!(read(&["--family", "--max-sinks", "5"]).is_err());
        assert!(read(&["--max-sinks", "many"]).is_err());
    }
}
