//! `fanfare account limits`: the most that one account may have.

use std::{num::ParseIntError, str::FromStr};

use clap::Args;
use fanfare_proto::v1;
use prost_types::FieldMask;

use crate::{failure::Failure, session::Session};

/// A limit that is not given stays; `default` takes it back.
#[derive(Args, Debug)]
pub struct LimitsArguments {
    /// The account [default: every account that has no limits of its own]
    id: Option<String>,
    /// Most sinks
    #[arg(long, value_name = "COUNT|default")]
    sinks_max: Option<NewLimit>,
    /// Most subscriptions
    #[arg(long, value_name = "COUNT|default")]
    subscriptions_max: Option<NewLimit>,
    /// Most event types
    #[arg(long, value_name = "COUNT|default")]
    event_types_max: Option<NewLimit>,
    /// Most schemas
    #[arg(long, value_name = "COUNT|default")]
    schemas_max: Option<NewLimit>,
    /// Most bytes of the documents of all versions of all schemas
    #[arg(long, value_name = "BYTES|default")]
    schema_documents_bytes_max: Option<NewLimit>,
    /// Most events published in a second [default: no limit]
    #[arg(long, value_name = "COUNT|default")]
    events_per_second_max: Option<NewLimit>,
    /// Most bytes of events published in a second [default: no limit]
    #[arg(long, value_name = "BYTES|default")]
    bytes_per_second_max: Option<NewLimit>,
    /// Most bytes of events within their retention, at least 128 MiB [default: no limit]
    #[arg(long, value_name = "BYTES|default")]
    retained_bytes_max: Option<NewLimit>,
    /// Most subaccounts
    #[arg(long, value_name = "COUNT|default")]
    subaccounts_max: Option<NewLimit>,
}

/// None is the default: that of every account, or that of a new cluster.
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

/// The change that the arguments ask for; its mask is empty if they ask for none.
fn request(arguments: LimitsArguments) -> v1::UpdateAccountLimitsRequest {
    let mut paths = Vec::new();
    let mut limit = |path: &str, new: Option<NewLimit>| {
        let NewLimit(limit) = new?;
        paths.push(path.to_owned());
        limit
    };
    let limits = v1::AccountLimits {
        sinks_max: limit("sinks_max", arguments.sinks_max),
        subscriptions_max: limit("subscriptions_max", arguments.subscriptions_max),
        event_types_max: limit("event_types_max", arguments.event_types_max),
        schemas_max: limit("schemas_max", arguments.schemas_max),
        schema_documents_bytes_max: limit("schema_documents_bytes_max", arguments.schema_documents_bytes_max),
        events_per_second_max: limit("events_per_second_max", arguments.events_per_second_max),
        bytes_per_second_max: limit("bytes_per_second_max", arguments.bytes_per_second_max),
        retained_bytes_max: limit("retained_bytes_max", arguments.retained_bytes_max),
        subaccounts_max: limit("subaccounts_max", arguments.subaccounts_max),
    };
    v1::UpdateAccountLimitsRequest {
        account_id: arguments.id.unwrap_or_default(),
        limits: Some(limits),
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
    fn only_limits_that_are_given_change_and_the_default_is_one_of_them() {
        let read = |line: &[&str]| {
            let line = Line::try_parse_from([&["limits"], line].concat());
            line.map(|line| request(line.arguments))
        };
        let changed = read(&["AC1", "--sinks-max", "500", "--schemas-max", "default"]).unwrap();
        assert_eq!(changed.update_mask.unwrap().paths, ["sinks_max", "schemas_max"]);
        let limits = changed.limits.unwrap();
        assert_eq!(
            (changed.account_id.as_str(), limits.sinks_max, limits.schemas_max),
            ("AC1", Some(500), None)
        );
        assert!(read(&[]).unwrap().update_mask.unwrap().paths.is_empty());
        assert!(read(&["--sinks-max", "many"]).is_err());
    }
}
