//! Log output and format.

use std::io::{self, IsTerminal};

use anyhow::Context;
use tracing_subscriber::EnvFilter;

use crate::{
    config::{LogFormat, TelemetryConfig},
    process::stderr,
};

/// Installs the subscriber. Logs go to standard error, because standard output is reserved for command output.
///
/// # Errors
/// If `telemetry.log` is not a valid filter, or the logging thread cannot be started.
pub(crate) fn install(telemetry: &TelemetryConfig) -> anyhow::Result<()> {
    let filter = EnvFilter::try_new(&telemetry.log).map_err(|error| {
        anyhow::anyhow!("telemetry.log = {:?}: {error}; use a log level such as info", telemetry.log)
    })?;
    let terminal = io::stderr().is_terminal();
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(stderr::start().context("cannot start the logging thread")?)
        .with_ansi(terminal)
        // Otherwise the subscriber would write its own errors directly to standard error, which can block.
        .log_internal_errors(false);
    match telemetry.log_format {
        LogFormat::Json => builder.json().init(),
        LogFormat::Auto if !terminal => builder.json().init(),
        LogFormat::Auto | LogFormat::Text => builder.init(),
    }
    Ok(())
}
