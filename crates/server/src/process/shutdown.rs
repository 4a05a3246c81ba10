//! The signals that stop the process.

use std::{future::Future, process};

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::process::hangup::hangups;

/// SIGINT and SIGTERM, caught from here on: none is missed between two waits.
pub(crate) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// None while a hangup means something else.
    hangup: Option<Signal>,
}

impl StopSignals {
    /// # Panics
    /// If the process may not install signal handlers, which leaves no way to stop it in order.
    pub(crate) fn install() -> Self {
        let install = |kind| signal(kind).expect("signal handlers can be installed");
        let (interrupt, terminate) = (install(SignalKind::interrupt()), install(SignalKind::terminate()));
        Self { interrupt, terminate, hangup: None }
    }

    /// SIGHUP, too: the terminal that the process belongs to was closed.
    ///
    /// # Panics
    /// As [`Self::install`].
    pub(crate) fn install_with_hangup() -> Self {
        Self { hangup: Some(hangups()), ..Self::install() }
    }

    /// Resolves at the next signal.
    pub(crate) async fn requested(&mut self) {
        let signal = self.next().await;
        tracing::info!("{signal}: stopping; a second signal ends the process at once");
    }

    /// Runs `stop` to its end, unless another signal ends the process: all that was acknowledged is on disk, and events
    /// whose requests were under way are delivered again.
    pub(crate) async fn stop(mut self, stop: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = stop => {}
            signal = self.next() => {
                tracing::warn!(
                    "{signal} again: ending at once; nothing acknowledged is lost, requests under way are repeated after \
                     the next start"
                );
                process::exit(signal.exit_code());
            }
        }
    }

    async fn next(&mut self) -> StopSignal {
        tokio::select! {
            _ = self.interrupt.recv() => StopSignal::Interrupt,
            _ = self.terminate.recv() => StopSignal::Terminate,
            () = received(&mut self.hangup) => StopSignal::Hangup,
        }
    }
}

/// Never ends without a signal to wait for.
async fn received(signal: &mut Option<Signal>) {
    match signal {
        Some(signal) => drop(signal.recv().await),
        None => std::future::pending().await,
    }
}

#[derive(Clone, Copy, Debug)]
enum StopSignal {
    Interrupt,
    Terminate,
    Hangup,
}

impl StopSignal {
    /// As shells tell the death by a signal.
    fn exit_code(self) -> i32 {
        match self {
            Self::Interrupt => 130,
            Self::Terminate => 143,
            Self::Hangup => 129,
        }
    }
}

impl std::fmt::Display for StopSignal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Interrupt => "SIGINT",
            Self::Terminate => "SIGTERM",
            Self::Hangup => "SIGHUP",
        })
    }
}
