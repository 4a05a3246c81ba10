//! The options and the connection that all client commands share.

use std::{error::Error, fs, path::PathBuf, time::Duration};

use clap::Args;
use fanfare_client::{Client, Options};
use tonic::{Code, Response, Status};

use crate::{
    age::parse_duration,
    context::{self, NamedConnection, SavedConnection},
    failure::Failure,
    output::Output,
    terminal::Format,
};

/// The options of all client commands.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Client options")]
pub struct GlobalOptions {
    /// Saved context to use [env: FANFARE_CONTEXT] [default: the current context]
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,
    /// Node address, or a comma-separated list for a cluster [env: FANFARE_ADDR] [default: from the context, or http://127.0.0.1:7070]
    #[arg(long, global = true, value_name = "URL")]
    pub addr: Option<String>,
    /// PEM file of CA certificates to trust instead of the system roots [env: FANFARE_CA] [default: from the context]
    #[arg(long, global = true, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// API key [env: FANFARE_KEY] [default: from the context]
    #[arg(long, global = true, value_name = "KEY", hide_default_value = true)]
    pub key: Option<String>,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Table)]
    pub output: Format,
    /// How long to wait for each response
    #[arg(long, global = true, value_name = "DURATION", default_value = "30s", value_parser = parse_timeout)]
    pub request_timeout: Duration,
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = Some(parse_duration(text)?)
        .filter(|timeout| !timeout.is_zero() && *timeout <= Duration::from_hours(1));
    timeout.ok_or_else(|| "must be greater than 0 and at most 1h".to_owned())
}

/// Returns an update mask of the fields that were given on the command line, so that an update leaves the others alone.
pub(crate) fn update_mask(fields: &[(&str, bool)]) -> prost_types::FieldMask {
    let given = fields.iter().filter(|(_, is_given)| *is_given);
    prost_types::FieldMask { paths: given.map(|(path, _)| (*path).to_owned()).collect() }
}

/// The connection settings and output format that a command uses.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) connection: SavedConnection,
    pub(crate) output: Output,
    pub(crate) timeout: Duration,
}

/// The maximum number of attempts for an idempotent request.
const ATTEMPTS_MAX: u32 = 3;

/// Returns true if the connection closed before the response arrived.
fn is_lost(status: &Status) -> bool {
    status.source().is_some() && matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled)
}

impl Session {
    /// Resolves the connection settings from the options, the environment and the saved context. Does not connect.
    pub(crate) fn open(global: &GlobalOptions, output: Output) -> Result<Self, Failure> {
        let named = NamedConnection {
            context: global.context.as_deref(),
            addr: global.addr.as_deref(),
            ca: global.ca.as_deref(),
            key: global.key.as_deref(),
        };
        let connection =
            context::resolve(named, context::environment).map_err(|error| Failure::from_context(&error))?;
        Ok(Self { connection, output, timeout: global.request_timeout })
    }

    /// Sends one request on a new connection. `attempted` describes the action in error messages.
    pub(crate) async fn call<R>(
        &self,
        attempted: &str,
        send: impl AsyncFnOnce(Client) -> Result<Response<R>, Status>,
    ) -> Result<R, Failure> {
        let result = send(self.connect().await?).await;
        result.map(Response::into_inner).map_err(|status| Failure::from_status(attempted, &status))
    }

    /// Sends a request like [`Self::call`], but retries if the connection closes before the response arrives. The
    /// request must be idempotent.
    pub(crate) async fn call_with_retry<R>(
        &self,
        attempted: &str,
        send: impl AsyncFn(Client) -> Result<Response<R>, Status>,
    ) -> Result<R, Failure> {
        let mut retries_left = ATTEMPTS_MAX - 1;
        loop {
            match send(self.connect().await?).await {
                Err(status) if is_lost(&status) && retries_left > 0 => retries_left -= 1,
                result => {
                    return result
                        .map(Response::into_inner)
                        .map_err(|status| Failure::from_status(attempted, &status));
                }
            }
        }
    }

    pub(crate) async fn connect(&self) -> Result<Client, Failure> {
        Client::connect(self.options()?).await.map_err(Failure::from_connect)
    }

    /// Returns the client options, after reading the CA file if there is one.
    pub(crate) fn options(&self) -> Result<Options, Failure> {
        let SavedConnection { addr, ca, key, .. } = &self.connection;
        let ca_pem = ca.as_ref().map(|path| {
            fs::read_to_string(path).map_err(|error| {
                let message = format!("cannot read CA file {}: {error}", path.display());
                Failure::usage(message, "pass a PEM file with --ca or FANFARE_CA")
            })
        });
        Ok(Options {
            addr: addr.clone(),
            ca_pem: ca_pem.transpose()?,
            key: key.clone(),
            timeout: self.timeout,
        })
    }
}
