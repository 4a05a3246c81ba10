//! A reserve of file descriptors that lets the log open files after the rest of the process has exhausted the limit.

use std::{fs, io, path::Path, thread, time::Duration};

use parking_lot::Mutex;

use crate::error::is_files_exhausted;

/// More descriptors than a segment roll, a checkpoint and a journal rewrite need concurrently.
const RESERVE_MAX: usize = 16;
/// How long to wait for a descriptor after the reserve is exhausted.
const WAIT_MAX: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(10);

/// Placeholder files that keep descriptors reserved. The limit is per process, so all logs share one reserve.
static RESERVE: Mutex<Vec<fs::File>> = Mutex::new(Vec::new());

/// Retries `open` while descriptors are exhausted, first by releasing reserved ones and then by waiting up to
/// `WAIT_MAX` for other code to close some.
pub(super) fn with_reserve<T>(open: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let mut waited = Duration::ZERO;
    loop {
        match open() {
            Err(error) if is_files_exhausted(&error) => {
                if RESERVE.lock().pop().is_some() {
                    continue;
                }
                if waited >= WAIT_MAX {
                    return Err(error);
                }
                waited += PAUSE;
                #[expect(
                    clippy::disallowed_methods,
                    reason = "there is no notification when a descriptor is closed"
                )]
                thread::sleep(PAUSE);
            }
            opened => {
                if opened.is_ok() && waited.is_zero() {
                    fill();
                }
                return opened;
            }
        }
    }
}

/// Refills the reserve as far as descriptors are available.
fn fill() {
    let mut reserve = RESERVE.lock();
    while reserve.len() < RESERVE_MAX
        && let Ok(spare) = fs::File::open(Path::new("/dev/null"))
    {
        reserve.push(spare);
    }
}
