//! `fanfare receiver`: the receiver of dev mode alone, for brokers that run elsewhere.

use std::net::SocketAddr;

use anyhow::Context;
use tokio::net::TcpListener;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    console::clock,
    receiver::{DevReceiver, ReceivedEvent},
};
use crate::process::{shutdown::StopSignals, terminal};

/// Start the receiver of `fanfare dev` alone: it prints the events that sinks send to it, and fails when it is told to
///
/// Sinks send to http://HOST:PORT/webhook. POST /control/fail?status=503, /control/hang and /control/ok say how it answers
/// from then on.
#[derive(Debug, clap::Args)]
pub(crate) struct ReceiverCommand {
    /// Address to listen on.
    #[arg(long, default_value = "127.0.0.1:7079")]
    listen: SocketAddr,
}

/// Runs until interrupted.
///
/// # Errors
/// If the address cannot be listened on, or standard output fails.
pub(crate) async fn run(command: ReceiverCommand) -> anyhow::Result<()> {
    let address = command.listen;
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("listen on {address}; choose another address with --listen"))?;
    let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
    let mut receiver = DevReceiver::start(listener, &tasks, stop.clone());
    let mut signals = StopSignals::install_with_hangup();
    terminal::say(&format!("waiting for events on http://{}/webhook", receiver.address()));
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
        let again = if duplicate { "  (again: at least once)" } else { "" };
        terminal::print(&format!("{}  {event_type}  {id}  answered {status}{again}", clock()))?;
    }
    Ok(())
}
