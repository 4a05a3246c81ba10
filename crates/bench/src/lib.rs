//! The load generator behind `fanfare bench`. It uses only the public API, and every run is limited in both duration and
//! number of events.

mod catch_up;
mod deliver;
mod delivery_run;
mod event_pool;
mod fixture;
mod latency;
mod ledger;
mod load;
mod pacer;
mod payload;
mod producer;
mod publish;
mod receiver;
mod report;
mod tenants;

use std::{
    io::{self, Write},
    pin::pin,
    time::Duration,
};

use clap::Subcommand;
use fanfare_client::Options;
use indicatif::ProgressBar;

pub use self::{
    payload::SCHEMA as PAYLOAD_SCHEMA,
    report::{Error, Outcome, Report},
};

/// The available benchmarks.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Measure publish throughput and commit latency
    Publish(publish::BenchPublishArguments),
    /// Measure delivery throughput and end-to-end latency, using a built-in webhook receiver
    Deliver(deliver::BenchDeliverArguments),
    /// Measure how a subscription that is catching up on a backlog affects other subscriptions
    CatchUp(catch_up::BenchCatchUpArguments),
    /// Measure throughput with many accounts and subscriptions (requires an operator key)
    Tenants(tenants::BenchTenantsArguments),
}

/// Runs a benchmark against the node in `options`, then deletes the resources that it created. Writes progress to stderr.
///
/// # Errors
/// If the run cannot be set up or is interrupted. A run that completes but loses events reports that in its [`Outcome`].
pub async fn run(command: BenchCommand, options: &Options) -> Result<Outcome, Error> {
    match command {
        BenchCommand::Publish(arguments) => Box::pin(publish::run(arguments, options)).await,
        BenchCommand::Deliver(arguments) => Box::pin(deliver::run(arguments, options)).await,
        BenchCommand::Tenants(arguments) => Box::pin(tenants::run(arguments, options)).await,
        BenchCommand::CatchUp(arguments) => Box::pin(catch_up::run(arguments, options)).await,
    }
}

/// Returns a parser for a flag whose value is a duration within the given inclusive bounds.
fn duration_within(min_seconds: u64, max_seconds: u64) -> impl Fn(&str) -> Result<Duration, String> + Clone {
    move |text| {
        let duration = text.parse::<jiff::SignedDuration>().and_then(Duration::try_from).ok();
        let bounds = Duration::from_secs(min_seconds)..=Duration::from_secs(max_seconds);
        duration.filter(|duration| bounds.contains(duration)).ok_or_else(|| {
            format!("expected a duration from {min_seconds}s to {max_seconds}s, such as 30s or 5m")
        })
    }
}

/// Writes a status line to stderr, ignoring write errors.
fn print_status(line: &str) {
    drop(writeln!(io::stderr(), "{line}"));
}

/// Awaits `work`. If stderr is a terminal, shows `position` out of `total` as a progress bar in the meantime.
async fn with_progress<T>(total: u64, position: impl Fn() -> u64, work: impl Future<Output = T>) -> T {
    let (bar, mut work) = (ProgressBar::new(total), pin!(work));
    loop {
        match tokio::time::timeout(Duration::from_millis(200), &mut work).await {
            Ok(output) => return output,
            Err(_) => bar.set_position(position()),
        }
    }
}
