//! Writes to the standard streams without panicking if they are closed.

use std::io::{self, Write};

use crate::process::stderr;

/// Writes `text` and a newline to standard error, after any queued log lines. Ignores errors.
pub(crate) fn print_stderr(text: &str) {
    stderr::write(&format!("{text}\n"));
}

/// Writes `text` and a newline to standard output. Returns [`io::ErrorKind::BrokenPipe`] if the reader has exited.
pub(crate) fn print(text: &str) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    writeln!(stdout, "{text}")?;
    stdout.flush()
}

/// Returns true if `error` is a broken pipe.
pub(crate) fn is_closed_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}
