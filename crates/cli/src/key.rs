//! `fanfare key`: API keys of an account.

use clap::{Args, Subcommand, ValueEnum};
use fanfare_client::Client;
use fanfare_proto::v1;
use jiff::Timestamp;

use crate::{
    age::{millis_until, relative},
    failure::Failure,
    output::OutputRecord,
    page::Limit,
    session::Session,
    terminal::say,
};

#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Make a key and show it, once
    Create(CreateKeyArguments),
    /// Show one key, without its secret
    Get { id: String },
    /// List the keys of an account, with the last ones that ended
    List {
        /// Id of the account: an admin's key may name a subaccount, an operator's any [default: the key's own]
        #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
        account: String,
        #[command(flatten)]
        limit: Limit,
    },
    /// Replace a key by a new one of the same rights; the old one stays valid for a while
    Rotate {
        /// The key's id
        id: String,
        /// How long the old key stays valid; 0 ends it at once
        #[arg(long, value_name = "HOURS", default_value_t = 24, value_parser = clap::value_parser!(u16).range(..=720))]
        expire_after_hours: u16,
    },
    /// End a key at once, and its open streams within 5 s
    Revoke { id: String },
}

#[derive(Args, Debug)]
pub struct CreateKeyArguments {
    /// Rights of the key
    #[arg(long, value_enum)]
    role: RoleArgument,
    /// Id of the account that gets it: an admin's key may name a subaccount, an operator's any [default: the key's own]
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    account: String,
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    description: String,
    /// Make the account's auth token, as Twilio has it: webhooks that sign as their account are signed with it
    #[arg(long)]
    signs_webhooks: bool,
    /// End the key after so many days [default: never]
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u16).range(1..))]
    expire_after_days: Option<u16>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum RoleArgument {
    /// An admin who also makes accounts, and has the keys of every account
    Operator,
    /// Everything in its own account, its keys included
    Admin,
    /// Publishes events
    Publisher,
    /// Reads events, the catalog, deliveries and dead letters
    Reader,
}

impl From<RoleArgument> for v1::Role {
    fn from(role: RoleArgument) -> Self {
        match role {
            RoleArgument::Operator => Self::Operator,
            RoleArgument::Admin => Self::Admin,
            RoleArgument::Publisher => Self::Publisher,
            RoleArgument::Reader => Self::Reader,
        }
    }
}

fn role_name(key: &v1::ApiKey) -> &'static str {
    match key.role() {
        v1::Role::Operator => "operator",
        v1::Role::Admin => "admin",
        v1::Role::Publisher => "publisher",
        v1::Role::Reader => "reader",
        v1::Role::Unspecified => "unknown",
    }
}

impl OutputRecord for v1::ApiKey {
    const COLUMNS: &'static [&'static str] = &["ID", "ROLE", "STATE", "CREATED", "DESCRIPTION"];

    fn row(&self) -> Vec<String> {
        let now = Timestamp::now();
        let created = millis_until(self.create_time.as_ref(), now).map(relative).unwrap_or_default();
        vec![self.id.clone(), role_name(self).to_owned(), state(self, now), created, self.description.clone()]
    }
}

/// Rest of the key's life.
fn state(key: &v1::ApiKey, now: Timestamp) -> String {
    if let Some(revoked) = millis_until(key.revoke_time.as_ref(), now) {
        return format!("revoked {}", relative(revoked));
    }
    match millis_until(key.expire_time.as_ref(), now) {
        None => "live".to_owned(),
        Some(left) if left > 0 => format!("live, expires {}", relative(left)),
        Some(past) => format!("expired {}", relative(past)),
    }
}

pub(crate) async fn run(command: KeyCommand, session: &Session) -> Result<(), Failure> {
    match command {
        KeyCommand::Create(arguments) => create(arguments, session).await,
        KeyCommand::Get { id } => get(id, session).await,
        KeyCommand::List { account, limit } => list(&account, &limit, session).await,
        KeyCommand::Rotate { id, expire_after_hours } => rotate(id, expire_after_hours, session).await,
        KeyCommand::Revoke { id } => revoke(id, session).await,
    }
}

async fn create(arguments: CreateKeyArguments, session: &Session) -> Result<(), Failure> {
    let CreateKeyArguments { role, account, description, signs_webhooks, expire_after_days } = arguments;
    let attempted = "create key";
    let expire_time = expire_after_days.map(|days| prost_types::Timestamp {
        seconds: Timestamp::now().as_second() + i64::from(days) * 86_400,
        nanos: 0,
    });
    let role = v1::Role::from(role).into();
    let key = v1::ApiKey {
        description,
        role,
        expire_time,
        signs_webhooks,
        account_id: account,
        ..v1::ApiKey::default()
    };
    let request = v1::CreateApiKeyRequest { api_key: Some(key), request_id: Client::request_id() };
    let created = session
        .call_again(attempted, async |client| {
            client.api_keys().create_api_key(client.request(request.clone())).await
        })
        .await?;
    session.output.record(&created)?;
    explain_secret(&created.api_key.unwrap_or_default(), &created.secret);
    Ok(())
}

/// Explains what to do with a new key. A retried request returns no secret, because the node stores only a hash.
fn explain_secret(key: &v1::ApiKey, secret: &str) {
    if secret.is_empty() {
        say("the key was made, but the answer that had it was lost");
        say(&format!("next: fanfare key rotate {} --expire-after-hours 0", key.id));
    } else {
        say("keep the key: it is not shown again");
        say(
            "next: send it as `authorization: Bearer KEY`, or save it with `fanfare context add NAME --addr URL --key-file -`",
        );
    }
}

async fn get(id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("get key {id}");
    let request = v1::GetApiKeyRequest { id };
    let found = session
        .call(&attempted, async |client| client.api_keys().get_api_key(client.request(request)).await)
        .await?;
    session.output.record(&found.api_key.ok_or_else(|| Failure::incomplete(&attempted))?)
}

async fn list(account: &str, limit: &Limit, session: &Session) -> Result<(), Failure> {
    let client = session.connect().await?;
    let listed = limit.collect(async |page_size, page_token| {
        let account_id = account.to_owned();
        let request = client.request(v1::ListApiKeysRequest { account_id, page_size, page_token });
        let page = client.api_keys().list_api_keys(request).await?.into_inner();
        Ok((page.api_keys, page.next_page_token))
    });
    let keys = listed.await.map_err(|status| Failure::from_status("list keys", &status))?;
    session.output.list(&keys)
}

async fn rotate(id: String, expire_after_hours: u16, session: &Session) -> Result<(), Failure> {
    let attempted = format!("rotate key {id}");
    let request = v1::RotateApiKeyRequest {
        id,
        expire_after: Some(prost_types::Duration { seconds: i64::from(expire_after_hours) * 3600, nanos: 0 }),
        etag: String::new(),
        request_id: Client::request_id(),
    };
    let rotated = session
        .call_again(&attempted, async |client| {
            client.api_keys().rotate_api_key(client.request(request.clone())).await
        })
        .await?;
    session.output.record(&rotated)?;
    explain_secret(&rotated.api_key.unwrap_or_default(), &rotated.secret);
    Ok(())
}

async fn revoke(id: String, session: &Session) -> Result<(), Failure> {
    let attempted = format!("revoke key {id}");
    let request = v1::RevokeApiKeyRequest { id: id.clone(), etag: String::new() };
    let revoked = session
        .call(&attempted, async |client| client.api_keys().revoke_api_key(client.request(request)).await)
        .await?;
    session.output.done(&revoked.api_key.unwrap_or_default(), &format!("revoked key {id}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_says_what_is_left_of_its_life() {
        let now = Timestamp::from_second(1_000_000).unwrap();
        let at = |seconds: i64| Some(prost_types::Timestamp { seconds: 1_000_000 + seconds, nanos: 0 });
        let table = [
            (None, None, "live"),
            (at(7200), None, "live, expires in 2h 0m"),
            (at(-60), None, "expired 1m 0s ago"),
            (at(7200), at(-5), "revoked 5s ago"),
        ];
        for (expire_time, revoke_time, expected) in table {
            let key = v1::ApiKey { expire_time, revoke_time, ..v1::ApiKey::default() };
            assert_eq!(state(&key, now), expected);
        }
    }
}
