//! `fanfare account`: manages accounts and subaccounts.

mod limits;

use clap::Subcommand;
use fanfare_client::Client;
use fanfare_proto::v1;
use jiff::Timestamp;

use self::limits::LimitsArguments;
use crate::{
    age::{millis_until, relative},
    failure::Failure,
    output::OutputRecord,
    page::Limit,
    session::Session,
    terminal::{count, print_status},
};

/// Account commands. Operators can manage any account, and admins can manage their own subaccounts.
#[derive(Debug, Subcommand)]
pub enum AccountCommand {
    /// Create an account, or a subaccount if you use an admin key
    Create {
        /// A unique name
        name: String,
        /// Name or ID of the parent account [default: none for an operator key, your account for an admin key]
        #[arg(long, value_name = "ACCOUNT", default_value = "", hide_default_value = true)]
        parent: String,
    },
    /// Delete an account with its keys, sinks, subscriptions, event types and schemas
    #[command(
        after_help = "The account's events stay in the log until they expire. Until then, they are delivered only to the parent account's subscriptions that include subaccounts."
    )]
    Delete {
        /// Account name or ID
        id: String,
        /// Confirm the deletion; without this flag, the command only shows what would be discarded
        #[arg(long)]
        yes: bool,
    },
    /// Show an account
    Get {
        /// Account name or ID
        id: String,
    },
    /// List accounts
    List(Limit),
    /// Show or change an account's limits
    Limits(LimitsArguments),
}

impl OutputRecord for v1::Account {
    const COLUMNS: &'static [&'static str] = &["ID", "NAME", "CREATED"];

    fn row(&self) -> Vec<String> {
        let created = millis_until(self.create_time.as_ref(), Timestamp::now()).map(relative);
        vec![self.id.clone(), self.name.clone(), created.unwrap_or_default()]
    }
}

pub(crate) async fn run(command: AccountCommand, session: &Session) -> Result<(), Failure> {
    match command {
        AccountCommand::Create { name, parent } => create(name, parent, session).await,
        AccountCommand::Delete { id, yes: false } => request_confirmation(id, session).await,
        AccountCommand::Delete { id, yes: true } => delete(id, session).await,
        AccountCommand::Get { id } => get(id, session).await,
        AccountCommand::List(limit) => list(&limit, session).await,
        AccountCommand::Limits(arguments) => limits::run(arguments, session).await,
    }
}

async fn create(name: String, parent_id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("create account {name}");
    let account = Some(v1::Account { name, parent_id, ..v1::Account::default() });
    let request = v1::CreateAccountRequest { account, request_id: Client::request_id() };
    let created = session
        .call_with_retry(&attempted, async |client| {
            client.accounts().create_account(client.request(request.clone())).await
        })
        .await?;
    let account = created.account.ok_or_else(|| Failure::incomplete(&attempted))?;
    session.output.record(&account)?;
    print_status(&format!("next: fanfare key create --role admin --account {}", account.id));
    Ok(())
}

/// Fails with a summary of what deleting the account would discard.
async fn request_confirmation(id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("delete account {id}");
    let request = v1::DeleteAccountRequest { id: id.clone(), discard_pending: false, dry_run: true };
    let found = session
        .call(&attempted, async |client| client.accounts().delete_account(client.request(request)).await)
        .await?;
    let contents = found.contents.ok_or_else(|| Failure::incomplete(&attempted))?;
    let message = format!(
        "deleting account {id} requires confirmation ({}, {} and {} would be discarded)",
        count(contents.sinks, "sink"),
        count(contents.subscriptions, "subscription"),
        count(contents.pending_events, "pending event")
    );
    Err(Failure::usage(message, "add --yes to delete it"))
}

async fn delete(id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("delete account {id}");
    let request = v1::DeleteAccountRequest { id: id.clone(), discard_pending: true, dry_run: false };
    let deleted = session
        .call(&attempted, async |client| client.accounts().delete_account(client.request(request)).await)
        .await?;
    let summary = format!(
        "deleted account {id}: its keys no longer work and its deliveries have stopped\n\
         its data is removed as it expires (by default, events after 4 hours, attempts and dead letters after 7 days, \
         and errors and audit records after 23 days)"
    );
    session.output.done(&deleted, &summary)
}

async fn get(id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("get account {id}");
    let request = v1::GetAccountRequest { id };
    let found = session
        .call(&attempted, async |client| client.accounts().get_account(client.request(request)).await)
        .await?;
    session.output.record(&found.account.ok_or_else(|| Failure::incomplete(&attempted))?)
}

async fn list(limit: &Limit, session: &Session) -> Result<(), Failure> {
    let client = session.connect().await?;
    let listed = limit.collect(async |page_size, page_token| {
        let request = client.request(v1::ListAccountsRequest { page_size, page_token });
        let page = client.accounts().list_accounts(request).await?.into_inner();
        Ok((page.accounts, page.next_page_token))
    });
    let accounts = listed.await.map_err(|status| Failure::from_status("list accounts", &status))?;
    session.output.list(&accounts)
}
