//! `fanfare receiver`, which runs the dev receiver on its own, for use with a separately started node.

use std::net::SocketAddr;

use anyhow::Context;
use tokio::net::TcpListener;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    console::clock,
    receiver::{DevReceiver, ReceivedEvent},
};
use crate::process::{shutdown::StopSignals, terminal};

/// Run a test webhook receiver that prints events and can simulate failures
///
/// Point a sink at http://HOST:PORT/webhook. To change how the receiver responds, send a POST request to
/// /control/fail?status=503, /control/hang or /control/ok.
#[derive(Debug, clap::Args)]
pub(crate) struct ReceiverCommand {
    /// Address to listen on
    #[arg(long, default_value = "127.0.0.1:7079")]
    listen: SocketAddr,
}

/// Runs until it is interrupted.
pub(crate) async fn run(command: ReceiverCommand) -> anyhow::Result<()> {
    let address = command.listen;
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("cannot listen on {address}; choose another address with --listen"))?;
    let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
    let mut receiver = DevReceiver::start(listener, &tasks, stop.clone());
    let mut signals = StopSignals::install_with_hangup();
    terminal::print_stderr(&format!("waiting for events on http://{}/webhook", receiver.address()));
    let shown = tokio::select! {
        shown = show_all(&mut receiver) => shown,
        () = signals.requested() => Ok(()),
    };
    stop.cancel();
    tasks.close();
    tasks.wait().await;
    shown
}

async fn show_all(receiver: &mut DevReceiver) -> anyhow::Result<()> {
    while let Some(received) = receiver.next().await {
        let ReceivedEvent { id, event_type, status, duplicate, .. } = received;
        let again = if duplicate { "  (duplicate)" } else { "" };
        terminal::print(&format!("{}  {event_type}  {id}  HTTP {status}{again}", clock()))?;
    }
    Ok(())
}
