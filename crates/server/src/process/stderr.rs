//! Writes to standard error from a dedicated thread, so that a reader that stalls cannot block the node.

use std::{
    io::{self, Write},
    mem,
    sync::{Arc, OnceLock},
    time::Duration,
};

use fanfare_environment::{Environment, Next, Worker};
use parking_lot::{Condvar, Mutex};

/// The maximum size of the lines that are waiting to be written. Further lines are dropped.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// How long an exiting process waits for its last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static QUEUE: OnceLock<Arc<LineQueue>> = OnceLock::new();

/// A bounded queue of lines. Each write must consist of whole lines, and is queued or dropped as a whole.
#[derive(Default)]
pub(crate) struct LineQueue {
    state: Mutex<State>,
    /// Notified when lines are queued or have been written.
    changed: Condvar,
}

#[derive(Default)]
struct State {
    lines: Vec<u8>,
    is_writing: bool,
    dropped: u64,
}

/// Moves lines from the queue to the output.
struct LineWriter<W> {
    queue: Arc<LineQueue>,
    output: W,
    /// The number of dropped lines that have been reported in the log.
    reported: u64,
}

/// Starts the writer thread and returns its queue.
///
/// # Errors
/// If the thread cannot be started.
pub(crate) fn start() -> io::Result<Arc<LineQueue>> {
    let queue = Arc::<LineQueue>::default();
    let writer = LineWriter { queue: queue.clone(), output: io::stderr(), reported: 0 };
    Environment::system().start_worker("stderr", Box::new(writer))?;
    Ok(QUEUE.get_or_init(|| queue).clone())
}

/// Writes `lines`, through the queue if it has been started, and waits briefly until they are written. Ignores errors.
pub(crate) fn write(lines: &str) {
    match QUEUE.get() {
        Some(queue) => queue.push(lines.as_bytes()),
        None => drop(io::stderr().write_all(lines.as_bytes())),
    }
    flush();
}

/// Waits until the queued lines are written. Returns false if that takes too long. Call this before the process exits.
pub(crate) fn flush() -> bool {
    QUEUE.get().is_none_or(|queue| queue.wait_until_written(FLUSH_TIMEOUT))
}

/// Returns the number of lines that were dropped because the queue was full.
pub(crate) fn dropped_lines() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.state.lock().dropped)
}

impl LineQueue {
    fn push(&self, line: &[u8]) {
        let mut state = self.state.lock();
        if state.lines.len() + line.len() > QUEUE_BYTES_MAX {
            state.dropped += 1;
            return;
        }
        state.lines.extend_from_slice(line);
        self.changed.notify_all();
    }

    fn wait_until_written(&self, timeout: Duration) -> bool {
        let is_pending = |state: &mut State| state.is_writing || !state.lines.is_empty();
        !self.changed.wait_while_for(&mut self.state.lock(), is_pending, timeout).timed_out()
    }
}

impl Write for &LineQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<W: Write + Send + 'static> Worker for LineWriter<W> {
    fn run_round(&mut self) -> Next {
        let LineQueue { state, changed } = &*self.queue;
        let (lines, dropped) = {
            let mut state = state.lock();
            changed.wait_while(&mut state, |state| state.lines.is_empty());
            state.is_writing = true;
            (mem::take(&mut state.lines), state.dropped)
        };
        if dropped > self.reported {
            let lines = dropped - mem::replace(&mut self.reported, dropped);
            tracing::warn!(lines, "dropped log lines because standard error was not read fast enough");
        }
        // There is nowhere to report a failure.
        drop(self.output.write_all(&lines));
        state.lock().is_writing = false;
        changed.notify_all();
        Next::Now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_dropped_and_counted_while_the_output_is_stalled() {
        let queue = Arc::<LineQueue>::default();
        let line = [b'x'; 1 << 10];
        for _ in 0..QUEUE_BYTES_MAX / line.len() + 3 {
            (&*queue).write_all(&line).unwrap();
        }
        assert!(!queue.wait_until_written(Duration::ZERO));
        assert_eq!(queue.state.lock().dropped, 3);

        let mut writer = LineWriter { queue: queue.clone(), output: Vec::new(), reported: 0 };
        writer.run_round();
        assert_eq!((writer.output.len(), writer.reported), (QUEUE_BYTES_MAX, 3));
        queue.push(b"last\n");
        writer.run_round();
        assert!(writer.output.ends_with(b"xlast\n") && queue.wait_until_written(Duration::ZERO));
    }
}
