//! Process-wide concerns: signals, resource limits, logging, terminal output and child processes.

pub(crate) mod descriptors;
pub(crate) mod disk_watch;
pub(crate) mod hangup;
pub(crate) mod sandbox;
pub(crate) mod shutdown;
pub(crate) mod stderr;
pub(crate) mod telemetry;
pub(crate) mod terminal;

use std::sync::LazyLock;

/// Returns the version, followed by the commit if `FANFARE_COMMIT` was set at build time.
pub(crate) fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| {
        let version = env!("CARGO_PKG_VERSION");
        option_env!("FANFARE_COMMIT")
            .filter(|commit| !commit.is_empty())
            .map_or_else(|| version.to_owned(), |commit| format!("{version} ({commit})"))
    });
    &VERSION
}
