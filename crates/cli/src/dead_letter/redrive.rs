//! `fanfare deadletter redrive` and `purge`: starts, follows, lists and cancels these operations.

use std::time::Duration;

use clap::Args;
use fanfare_client::Client;
use fanfare_proto::v1;
use tokio::time::sleep;

use super::ListArguments;
use crate::{
    age::{ago, parse_time},
    failure::{Exit, Failure},
    names,
    output::OutputRecord,
    session::Session,
    terminal::{print_status, progress_bar},
};

/// The polling interval for `--follow`.
const FOLLOW: Duration = Duration::from_millis(500);

#[derive(Args, Debug)]
#[command(group(clap::ArgGroup::new("letters").required(true).multiple(true).args(["ids", "all", "reasons"])))]
pub struct RedriveArguments {
    /// Subscription name or ID
    subscription: String,
    /// Dead letter IDs
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    /// Select all of the subscription's current dead letters
    #[arg(long, conflicts_with_all = ["ids", "reasons"])]
    all: bool,
    #[command(flatten)]
    filter: FilterArguments,
    /// Wait for completion and show progress
    #[arg(long)]
    follow: bool,
}

#[derive(Args, Debug, Default)]
#[group(skip)]
pub(super) struct FilterArguments {
    /// Filter by reason, such as rejected; can be repeated
    #[arg(long = "reason", value_name = "REASON")]
    reasons: Vec<String>,
    /// Start of the time range: an age such as 1h, or an RFC 3339 time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<prost_types::Timestamp>,
    /// End of the time range (exclusive), in the same format
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<prost_types::Timestamp>,
}

impl FilterArguments {
    /// Returns the filter for a request. If `ids` is empty, dead letters are not filtered by ID.
    pub(super) fn message(&self, ids: Vec<String>) -> v1::DeadLetterFilter {
        v1::DeadLetterFilter {
            ids,
            reasons: self.reasons.clone(),
            start_time: self.since,
            end_time: self.until,
        }
    }
}

impl OutputRecord for v1::Redrive {
    const COLUMNS: &'static [&'static str] =
        &["ID", "SUBSCRIPTION", "KIND", "STATE", "DONE", "KEPT", "CREATED", "LAST FAILURE"];

    fn row(&self) -> Vec<String> {
        let progress = self.progress.unwrap_or_default();
        vec![
            self.id.clone(),
            self.subscription_id.clone(),
            kind(self).to_owned(),
            state(self).to_owned(),
            progress.removed_count.to_string(),
            progress.kept_count.to_string(),
            ago(self.create_time.as_ref()),
            self.last_failure.clone(),
        ]
    }
}

fn kind(redrive: &v1::Redrive) -> &'static str {
    match redrive.kind() {
        v1::RedriveKind::Unspecified => "unknown",
        v1::RedriveKind::Deliver => "deliver",
        v1::RedriveKind::Purge => "purge",
    }
}

fn state(redrive: &v1::Redrive) -> &'static str {
    match redrive.state() {
        v1::RedriveState::Unspecified => "unknown",
        v1::RedriveState::Running => "running",
        v1::RedriveState::Done => "done",
        v1::RedriveState::Cancelled => "cancelled",
    }
}

pub(super) async fn redrive(arguments: RedriveArguments, session: &Session) -> Result<(), Failure> {
    let attempted = format!("redrive dead letters of subscription {}", arguments.subscription);
    let request = v1::RedriveDeadLettersRequest {
        subscription_id: arguments.subscription.clone(),
        filter: Some(arguments.filter.message(arguments.ids)),
        request_id: Client::request_id(),
    };
    let begun = session
        .call_with_retry(&attempted, async |client| {
            client.dead_letters().redrive_dead_letters(client.request(request.clone())).await
        })
        .await?;
    let begun = begun.redrive.ok_or_else(|| Failure::incomplete(&attempted))?;
    finish(begun, arguments.follow, session).await
}

pub(super) async fn purge(arguments: RedriveArguments, session: &Session) -> Result<(), Failure> {
    let attempted = format!("purge dead letters of subscription {}", arguments.subscription);
    let request = v1::PurgeDeadLettersRequest {
        subscription_id: arguments.subscription.clone(),
        filter: Some(arguments.filter.message(arguments.ids)),
        request_id: Client::request_id(),
    };
    let begun = session
        .call_with_retry(&attempted, async |client| {
            client.dead_letters().purge_dead_letters(client.request(request.clone())).await
        })
        .await?;
    let begun = begun.redrive.ok_or_else(|| Failure::incomplete(&attempted))?;
    finish(begun, arguments.follow, session).await
}

/// Prints the redrive. If `follows` is set, waits for it to finish first.
async fn finish(begun: v1::Redrive, follows: bool, session: &Session) -> Result<(), Failure> {
    let mut redrive = begun;
    if follows {
        let bar = progress_bar(100);
        while redrive.state() == v1::RedriveState::Running {
            let v1::RedriveProgress { removed_count, kept_count, percent } =
                redrive.progress.unwrap_or_default();
            bar.set_position(percent.into());
            bar.set_message(format!("{removed_count} done, {kept_count} kept"));
            sleep(FOLLOW).await;
            redrive = get(&redrive.id, session).await?;
        }
    } else if redrive.state() == v1::RedriveState::Running && !session.output.is_json() {
        print_status("running in the background; check its progress with `fanfare deadletter redrives`");
    }
    session.output.record(&redrive)?;
    if follows && redrive.state() == v1::RedriveState::Cancelled {
        return Err(Failure::new(
            Exit::Conflict,
            format!("redrive {} was cancelled", redrive.id),
            "run `fanfare deadletter list` to see the remaining dead letters",
        ));
    }
    Ok(())
}

async fn get(id: &str, session: &Session) -> Result<v1::Redrive, Failure> {
    let attempted = format!("get redrive {id}");
    let request = v1::GetRedriveRequest { id: id.to_owned() };
    let found = session
        .call(&attempted, async |client| client.dead_letters().get_redrive(client.request(request)).await)
        .await?;
    found.redrive.ok_or_else(|| Failure::incomplete(&attempted))
}

pub(super) async fn list(arguments: &ListArguments, session: &Session) -> Result<(), Failure> {
    let client = session.connect().await?;
    let listed = arguments.limit.collect(async |page_size, page_token| {
        let subscription_id = arguments.subscription.clone();
        let request = client.request(v1::ListRedrivesRequest { subscription_id, page_size, page_token });
        let page = client.dead_letters().list_redrives(request).await?.into_inner();
        Ok((page.redrives, page.next_page_token))
    });
    let redrives = listed.await.map_err(|status| Failure::from_status("list redrives", &status))?;
    names::list(&redrives, &client, session.output).await
}

pub(super) async fn cancel(id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("cancel redrive {id}");
    let request = v1::CancelRedriveRequest { id };
    let cancelled = session
        .call(&attempted, async |client| client.dead_letters().cancel_redrive(client.request(request)).await)
        .await?;
    session.output.record(&cancelled.redrive.ok_or_else(|| Failure::incomplete(&attempted))?)
}
