//! `fanfare deadletter`: manages events that a subscription could not deliver.

mod redrive;

use clap::{Args, Subcommand};
use fanfare_proto::v1;

use crate::{age::ago, failure::Failure, names, output::OutputRecord, page::Limit, session::Session};

#[derive(Debug, Subcommand)]
pub enum DeadLetterCommand {
    /// List dead letters, oldest first
    List(DeadLetterListArguments),
    /// Show a dead letter and its event
    Get {
        /// Dead letter ID
        id: String,
    },
    /// Deliver a subscription's dead letters again; they arrive after newer events, in order per key
    Redrive(redrive::RedriveArguments),
    /// Permanently delete a subscription's dead letters
    Purge(redrive::RedriveArguments),
    /// List running and recent redrives and purges
    Redrives(ListArguments),
    /// Cancel a redrive or purge, keeping the remaining dead letters
    Cancel {
        /// Redrive or purge ID
        id: String,
    },
}

#[derive(Args, Debug)]
pub struct ListArguments {
    /// Filter by subscription name or ID
    #[arg(long, default_value = "", hide_default_value = true)]
    subscription: String,
    #[command(flatten)]
    limit: Limit,
}

#[derive(Args, Debug)]
pub struct DeadLetterListArguments {
    #[command(flatten)]
    list: ListArguments,
    /// List the newest dead letters first
    #[arg(long)]
    newest: bool,
    #[command(flatten)]
    filter: redrive::FilterArguments,
}

impl OutputRecord for v1::DeadLetter {
    const COLUMNS: &'static [&'static str] =
        &["ID", "WHEN", "SUBSCRIPTION", "REASON", "ATTEMPTS", "TYPE", "EVENT"];

    fn row(&self) -> Vec<String> {
        let event = self.event.as_ref().and_then(|stored| stored.event.as_ref());
        vec![
            self.id.clone(),
            ago(self.time.as_ref()),
            self.subscription_id.clone(),
            self.reason.clone(),
            self.attempts.to_string(),
            event.map(|event| event.r#type.clone()).unwrap_or_default(),
            event.map(|event| event.id.clone()).unwrap_or_default(),
        ]
    }
}

pub(crate) async fn run(command: DeadLetterCommand, session: &Session) -> Result<(), Failure> {
    match command {
        DeadLetterCommand::List(arguments) => list(&arguments, session).await,
        DeadLetterCommand::Get { id } => get(id, session).await,
        DeadLetterCommand::Redrive(arguments) => redrive::redrive(arguments, session).await,
        DeadLetterCommand::Purge(arguments) => redrive::purge(arguments, session).await,
        DeadLetterCommand::Redrives(arguments) => redrive::list(&arguments, session).await,
        DeadLetterCommand::Cancel { id } => redrive::cancel(id, session).await,
    }
}

async fn list(arguments: &DeadLetterListArguments, session: &Session) -> Result<(), Failure> {
    let DeadLetterListArguments { list, newest, filter } = arguments;
    let order = if *newest { v1::DeadLetterOrder::NewestFirst } else { v1::DeadLetterOrder::OldestFirst };
    // The table does not show event data, so fetch it only for JSON output.
    let view = if session.output.is_json() { v1::DeadLetterView::Full } else { v1::DeadLetterView::Basic };
    let client = session.connect().await?;
    let listed = list.limit.collect(async |page_size, page_token| {
        let request = client.request(v1::ListDeadLettersRequest {
            subscription_id: list.subscription.clone(),
            page_size,
            page_token,
            filter: Some(filter.message(Vec::new())),
            order: order.into(),
            view: view.into(),
        });
        let page = client.dead_letters().list_dead_letters(request).await?.into_inner();
        Ok((page.dead_letters, page.next_page_token))
    });
    let dead_letters = listed.await.map_err(|status| Failure::from_status("list dead letters", &status))?;
    names::list(&dead_letters, &client, session.output).await
}

async fn get(id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("get dead letter {id}");
    let request = v1::GetDeadLetterRequest { id };
    let found = session
        .call(&attempted, async |client| client.dead_letters().get_dead_letter(client.request(request)).await)
        .await?;
    session.output.record(&found.dead_letter.ok_or_else(|| Failure::incomplete(&attempted))?)
}
