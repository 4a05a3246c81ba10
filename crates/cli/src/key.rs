//! `fanfare key`: manages an account's API keys.

use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand, ValueEnum};
use fanfare_client::Client;
use fanfare_proto::v1;
use jiff::Timestamp;

use crate::{
    age::{millis_until, parse_duration, parse_proto_duration, relative},
    failure::Failure,
    output::OutputRecord,
    page::Limit,
    session::Session,
    terminal::print_status,
};

#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Create an API key; its secret is shown only once
    Create(CreateKeyArguments),
    /// Show an API key, without its secret
    Get {
        /// Key ID
        id: String,
    },
    /// List an account's API keys, including recently revoked and expired ones
    List {
        /// Name or ID of the account; admins can choose a subaccount, and operators any account [default: your account]
        #[arg(long, default_value = "", hide_default_value = true)]
        account: String,
        #[command(flatten)]
        limit: Limit,
    },
    /// Replace an API key with a new one that has the same role
    Rotate {
        /// Key ID
        id: String,
        /// How long the old key stays valid, at most 30d; 0 revokes it immediately
        #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_proto_duration)]
        expire_after: prost_types::Duration,
    },
    /// Revoke an API key; its open streams close within 5 seconds
    Revoke {
        /// Key ID
        id: String,
    },
}

#[derive(Args, Debug)]
pub struct CreateKeyArguments {
    /// What the key is allowed to do
    #[arg(long, value_enum)]
    role: RoleArgument,
    /// Name or ID of the account; admins can choose a subaccount, and operators any account [default: your account]
    #[arg(long, default_value = "", hide_default_value = true)]
    account: String,
    /// Free-form description
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    description: String,
    /// Use the key as the account's Twilio-style auth token, which signs webhooks that have --sign-as-account
    #[arg(long)]
    signs_webhooks: bool,
    /// How long the key stays valid, such as 90d [default: forever]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    expire_after: Option<Duration>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum RoleArgument {
    /// Manage the cluster, all accounts and their API keys, in addition to what an admin can do
    Operator,
    /// Manage everything in its own account, including API keys
    Admin,
    /// Publish events
    Publisher,
    /// Read events, configuration, delivery logs and dead letters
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

/// Describes whether the key is active, and when it expires.
fn state(key: &v1::ApiKey, now: Timestamp) -> String {
    if let Some(revoked) = millis_until(key.revoke_time.as_ref(), now) {
        return format!("revoked {}", relative(revoked));
    }
    match millis_until(key.expire_time.as_ref(), now) {
        None => "active".to_owned(),
        Some(left) if left > 0 => format!("active, expires {}", relative(left)),
        Some(past) => format!("expired {}", relative(past)),
    }
}

pub(crate) async fn run(command: KeyCommand, session: &Session) -> Result<(), Failure> {
    match command {
        KeyCommand::Create(arguments) => create(arguments, session).await,
        KeyCommand::Get { id } => get(id, session).await,
        KeyCommand::List { account, limit } => list(&account, &limit, session).await,
        KeyCommand::Rotate { id, expire_after } => rotate(id, expire_after, session).await,
        KeyCommand::Revoke { id } => revoke(id, session).await,
    }
}

async fn create(arguments: CreateKeyArguments, session: &Session) -> Result<(), Failure> {
    let CreateKeyArguments { role, account, description, signs_webhooks, expire_after } = arguments;
    let attempted = "create key";
    let expire_time = expire_after.map(|lifetime| (SystemTime::now() + lifetime).into());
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
        .call_with_retry(attempted, async |client| {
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
        print_status("the key was created, but the response with its secret was lost");
        print_status(&format!("next: fanfare key rotate {} --expire-after 0", key.id));
    } else {
        print_status("save the secret now: it cannot be shown again");
        print_status(
            "next: send it as `Authorization: Bearer SECRET`, or pipe it to `fanfare context add NAME --addr URL`",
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

async fn rotate(id: String, expire_after: prost_types::Duration, session: &Session) -> Result<(), Failure> {
    let attempted = format!("rotate key {id}");
    let request = v1::RotateApiKeyRequest {
        id,
        expire_after: Some(expire_after),
        etag: String::new(),
        request_id: Client::request_id(),
    };
    let rotated = session
        .call_with_retry(&attempted, async |client| {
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
    fn key_state_shows_expiry_and_revocation() {
        let now = Timestamp::from_second(1_000_000).unwrap();
        let at = |seconds: i64| Some(prost_types::Timestamp { seconds: 1_000_000 + seconds, nanos: 0 });
        let table = [
            (None, None, "active"),
            (at(7200), None, "active, expires in 2h 0m"),
            (at(-60), None, "expired 1m 0s ago"),
            (at(7200), at(-5), "revoked 5s ago"),
        ];
        for (expire_time, revoke_time, expected) in table {
            let key = v1::ApiKey { expire_time, revoke_time, ..v1::ApiKey::default() };
            assert_eq!(state(&key, now), expected);
        }
    }
}
