//! Shutdown signals.

use std::{future::Future, process};

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::process::{hangup::hangups, stderr};

/// Handlers for SIGINT and SIGTERM. A signal that arrives between two waits is not lost.
pub(crate) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` if SIGHUP does not trigger a shutdown.
    hangup: Option<Signal>,
}

impl StopSignals {
    /// Installs the handlers.
    ///
    /// # Panics
    /// If they cannot be installed, which would make a graceful shutdown impossible.
    pub(crate) fn install() -> Self {
        let install = |kind| signal(kind).expect("signal handlers can be installed");
        let (interrupt, terminate) = (install(SignalKind::interrupt()), install(SignalKind::terminate()));
        Self { interrupt, terminate, hangup: None }
    }

    /// Like [`Self::install`], but also shuts down on SIGHUP, which is sent when the terminal closes.
    pub(crate) fn install_with_hangup() -> Self {
        Self { hangup: Some(hangups()), ..Self::install() }
    }

    /// Waits for the next signal.
    pub(crate) async fn requested(&mut self) {
        let signal = self.next().await;
        tracing::info!("{signal}: stopping; send a second signal to exit immediately");
    }

    /// Runs `stop` to completion, unless a second signal exits the process first. That is safe because acknowledged
    /// events are on disk and in-flight deliveries are retried.
    pub(crate) async fn stop(mut self, stop: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = stop => {}
            signal = self.next() => {
                tracing::warn!(
                    "{signal} again: exiting immediately; acknowledged events are safe, and in-flight \
                         deliveries are retried after a restart"
                );
                stderr::flush();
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

/// Waits for the signal. Never completes if `signal` is `None`.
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
    /// Returns 128 plus the signal number, following the shell convention.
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
