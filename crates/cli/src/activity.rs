//! `fanfare attempts`, `errors` and `audit`: lists an account's activity logs, newest first.

use std::time::Duration;

use anstyle::AnsiColor;
use clap::Args;
use fanfare_proto::v1::{self, AttemptOutcome};
use serde_json::{Map, Value};

use crate::{
    age::{ago, parse_time},
    failure::Failure,
    names,
    output::OutputRecord,
    page::Limit,
    session::Session,
};

#[derive(Args, Debug)]
pub struct AttemptArguments {
    #[command(flatten)]
    list: RouteArguments,
    /// Filter by event ID
    #[arg(long, value_name = "ID")]
    event: Option<String>,
    /// Show only failed attempts
    #[arg(long)]
    failed: bool,
}

#[derive(Args, Debug)]
pub struct RouteArguments {
    /// Filter by subscription name or ID
    #[arg(long)]
    subscription: Option<String>,
    /// Filter by sink name or ID
    #[arg(long)]
    sink: Option<String>,
    #[command(flatten)]
    range: RangeArguments,
}

#[derive(Args, Debug)]
pub struct AuditArguments {
    /// Filter by the ID of a resource, or the name of an event type; a key ID also matches the changes made with that key
    name: Option<String>,
    #[command(flatten)]
    range: RangeArguments,
}

#[derive(Args, Debug)]
struct RangeArguments {
    /// Start of the time range: an age such as 1h, or an RFC 3339 time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<prost_types::Timestamp>,
    /// End of the time range (exclusive), in the same format
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<prost_types::Timestamp>,
    #[command(flatten)]
    limit: Limit,
}

impl RangeArguments {
    fn times(&self) -> v1::TimeRange {
        v1::TimeRange { start_time: self.since, end_time: self.until }
    }
}

pub(crate) async fn attempts(arguments: AttemptArguments, session: &Session) -> Result<(), Failure> {
    let AttemptArguments { list, event, failed } = arguments;
    let failures = [
        AttemptOutcome::Retry,
        AttemptOutcome::Throttled,
        AttemptOutcome::Rejected,
        AttemptOutcome::SinkDown,
    ];
    let wanted = v1::ListAttemptsRequest {
        times: Some(list.range.times()),
        subscription_id: list.subscription.unwrap_or_default(),
        sink_id: list.sink.unwrap_or_default(),
        event_id: event.unwrap_or_default(),
        outcomes: if failed { failures.map(i32::from).into() } else { Vec::new() },
        ..Default::default()
    };
    let client = session.connect().await?;
    let listed = list.range.limit.collect(async |page_size, page_token| {
        let request = client.request(v1::ListAttemptsRequest { page_size, page_token, ..wanted.clone() });
        let page = client.activity().list_attempts(request).await?.into_inner();
        Ok((page.attempts, page.next_page_token))
    });
    let attempts = listed.await.map_err(|status| Failure::from_status("list attempts", &status))?;
    names::list(&attempts, &client, session.output).await
}

pub(crate) async fn errors(arguments: RouteArguments, session: &Session) -> Result<(), Failure> {
    let client = session.connect().await?;
    let listed = arguments.range.limit.collect(async |page_size, page_token| {
        let request = v1::ListErrorsRequest {
            page_size,
            page_token,
            times: Some(arguments.range.times()),
            subscription_id: arguments.subscription.clone().unwrap_or_default(),
            sink_id: arguments.sink.clone().unwrap_or_default(),
        };
        let page = client.activity().list_errors(client.request(request)).await?.into_inner();
        Ok((page.errors, page.next_page_token))
    });
    let errors = listed.await.map_err(|status| Failure::from_status("list errors", &status))?;
    names::list(&errors, &client, session.output).await
}

pub(crate) async fn audit(arguments: AuditArguments, session: &Session) -> Result<(), Failure> {
    let client = session.connect().await?;
    let listed = arguments.range.limit.collect(async |page_size, page_token| {
        let (times, name) = (Some(arguments.range.times()), arguments.name.clone().unwrap_or_default());
        let request = client.request(v1::ListAuditRecordsRequest { page_size, page_token, times, name });
        let page = client.activity().list_audit_records(request).await?.into_inner();
        Ok((page.records, page.next_page_token))
    });
    session.output.list(&listed.await.map_err(|status| Failure::from_status("list audit records", &status))?)
}

impl OutputRecord for v1::Attempt {
    const COLUMNS: &'static [&'static str] =
        &["WHEN", "SUBSCRIPTION", "EVENT", "OUTCOME", "DURATION", "OMITTED", "FAILURE"];

    fn row(&self) -> Vec<String> {
        let outcome = self.outcome().as_str_name().trim_start_matches("ATTEMPT_OUTCOME_").to_lowercase();
        vec![
            ago(self.time.as_ref()),
            self.subscription_id.clone(),
            self.event_id.clone(),
            outcome,
            format!("{:.1} ms", duration_ms(self)),
            self.omitted.to_string(),
            self.failure.clone(),
        ]
    }

    fn highlight(&self) -> Option<(&'static str, AnsiColor)> {
        Some((
            "OUTCOME",
            if self.outcome() == AttemptOutcome::Delivered { AnsiColor::Green } else { AnsiColor::Red },
        ))
    }
}

fn duration_ms(attempt: &v1::Attempt) -> f64 {
    Duration::try_from(attempt.duration.unwrap_or_default()).unwrap_or_default().as_micros() as f64 / 1000.0
}

impl OutputRecord for v1::ErrorRecord {
    const COLUMNS: &'static [&'static str] = &["WHEN", "LEVEL", "CODE", "COUNT", "SUBSCRIPTION", "MESSAGE"];

    fn row(&self) -> Vec<String> {
        vec![
            ago(self.time.as_ref()),
            if self.warning { "warning" } else { "error" }.to_owned(),
            self.code.to_string(),
            self.count.to_string(),
            self.subscription_id.clone(),
            self.message.clone(),
        ]
    }
}

impl OutputRecord for v1::AuditRecord {
    const COLUMNS: &'static [&'static str] = &["WHEN", "KEY", "KIND", "NAME", "CHANGE"];

    fn row(&self) -> Vec<String> {
        let mut change = match (object(&self.before), object(&self.after)) {
            (None, Some(ref after)) if let Some(Value::String(action)) = after.get("requested") => {
                format!("{action} requested")
            }
            (None, _) => "created".to_owned(),
            (_, None) => "deleted".to_owned(),
            (Some(before), Some(after)) => difference(&before, &after).join(", "),
        };
        if self.omitted > 0 {
            change += &format!(" (preceded by {} unrecorded changes)", self.omitted);
        }
        vec![ago(self.time.as_ref()), self.key_id.clone(), self.kind.clone(), self.name.clone(), change]
    }
}

fn object(json: &str) -> Option<Map<String, Value>> {
    serde_json::from_str(json).ok()
}

/// Describes each changed field, including the fields of nested objects.
fn difference(before: &Map<String, Value>, after: &Map<String, Value>) -> Vec<String> {
    let names = before.keys().chain(after.keys().filter(|name| !before.contains_key(*name)));
    let changes =
        names.flat_map(|name| match [before, after].map(|side| side.get(name).unwrap_or(&Value::Null)) {
            [Value::Object(old), Value::Object(new)] => difference(old, new),
            [old, new] => Vec::from_iter((old != new).then(|| format!("{name}: {old} -> {new}"))),
        });
    changes.collect()
}
