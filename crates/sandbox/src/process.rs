//! Worker processes: the node's handle to one, and the loop that runs inside it.
//!
//! They exchange length-prefixed messages over a Unix socket, which is the worker's standard input.

use std::{
    io::{self, Read, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::{
            net::UnixStream,
            process::{CommandExt, ExitStatusExt},
        },
    },
    process::{self, Child, Command, ExitStatus, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use cpu_time::ProcessTime;
use fanfare_codec::{Reader, Writer};
use fanfare_environment::{Environment, Next};
use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};

use crate::{
    failure::{Crash, Limit},
    interpreter::Interpreter,
    pool::Connection,
    program::ProgramKind,
    protocol::{Request, Response, decode_list, encode_list},
};

/// How long a worker keeps starting inputs before it responds, so that other accounts get a turn.
const TIME_SLICE: Duration = Duration::from_millis(20);
/// How long the node waits for a worker that neither responds nor uses up its CPU time, such as a stopped process.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const WATCHDOG_INTERVAL: Duration = Duration::from_millis(50);
const STACK_BYTES_MAX: u64 = 8 << 20;
/// The exit code of a worker that ran out of CPU time. The `timeout` command uses the same one.
const EXIT_CPU_TIME: i32 = 124;

/// A running worker process, which is killed on drop.
pub(crate) struct Process {
    child: Child,
    socket: UnixStream,
}

impl Process {
    /// Starts `command`, which must call [`serve`], and waits until it is ready.
    pub(crate) fn start(mut command: Command) -> io::Result<Self> {
        let (socket, remote) = UnixStream::pair()?;
        socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        socket.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
        // A separate process group keeps Ctrl-C away from the worker, because the node needs it while draining.
        command.stdin(OwnedFd::from(remote)).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        let mut process = Self { child: command.spawn()?, socket };
        // Close this process's copy of the worker's end. Otherwise a read would not fail when the worker exits.
        drop(command);
        match receive(&mut process.socket) {
            Ok(_) => Ok(process),
            Err(_) => Err(io::Error::other(format!("the worker failed to start ({})", process.kill()?))),
        }
    }

    /// Kills the process and returns its exit status. A process that is already exiting keeps its own status.
    fn kill(&mut self) -> io::Result<ExitStatus> {
        self.child.kill()?;
        self.child.wait()
    }

    fn crash(&mut self, error: &io::Error) -> Crash {
        let faults = [Signal::ABORT, Signal::SEGV, Signal::BUS].map(|signal| Some(signal.as_raw()));
        match self.kill() {
            Ok(status) if status.code() == Some(EXIT_CPU_TIME) => Crash::Exceeded(Limit::CpuTime),
            Ok(status) if faults.contains(&status.signal()) => Crash::Exceeded(Limit::Memory),
            Ok(status) => Crash::Lost(io::Error::other(format!("{error} ({status})"))),
            Err(error) => Crash::Lost(error),
        }
    }
}

impl Connection for Process {
    fn call(&mut self, request: &Request<'_>, cpu_time_max: Duration) -> Result<Response, Crash> {
        let mut message = Writer::new();
        request.encode(message.u64(u64::try_from(cpu_time_max.as_millis()).unwrap_or(u64::MAX)));
        let response = send(&mut self.socket, message.as_slice()).and_then(|()| receive(&mut self.socket));
        let response = response.map_err(|error| self.crash(&error))?;
        let values = decode_list(&mut Reader::new(&response, "sandbox response"))?;
        Ok(values.into_iter().map(<[u8]>::to_vec).collect())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            tracing::warn!(%error, "failed to stop a sandbox worker");
        }
    }
}

/// Turns this process into a worker for the programs in `kinds`. Call it on the main thread, whose stack it limits.
/// Returns when the node closes the connection or exits.
///
/// `memory_bytes` limits the heap, including address space that the allocator only reserves. It is enforced only on
/// Linux.
///
/// # Errors
/// Fails if a limit cannot be set, or if standard input is not a connection to a node.
pub fn serve(kinds: &'static [ProgramKind], memory_bytes: u64) -> io::Result<()> {
    lower_limit(Resource::Core, 0)?;
    lower_limit(Resource::Stack, STACK_BYTES_MAX)?;
    if cfg!(target_os = "linux") {
        lower_limit(Resource::Data, memory_bytes)?;
    }
    // A core dump handler such as systemd-coredump runs regardless of the core size limit.
    #[cfg(target_os = "linux")]
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)?;
    let watchdog = Watchdog::default();
    Environment::system().start_worker("watchdog", Box::new(watchdog.clone()))?;
    let mut socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut interpreter = Interpreter::new(kinds);
    send(&mut socket, &[])?;
    loop {
        let message = match receive(&mut socket) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            message => message?,
        };
        let mut reader = Reader::new(&message, "sandbox request");
        let cpu_time_max = Duration::from_millis(reader.u64().map_err(io::Error::other)?);
        let request = Request::decode(&mut reader).map_err(io::Error::other)?;
        let started = Instant::now();
        let outputs =
            watchdog.limit(cpu_time_max, || interpreter.execute(&request, || started.elapsed() > TIME_SLICE));
        let mut response = Writer::new();
        encode_list(&mut response, &outputs.map_err(io::Error::other)?);
        send(&mut socket, response.as_slice())?;
    }
}

fn lower_limit(resource: Resource, max: u64) -> io::Result<()> {
    let max = Some(getrlimit(resource).maximum.map_or(max, |hard| hard.min(max)));
    Ok(setrlimit(resource, Rlimit { current: max, maximum: max })?)
}

/// A thread that exits the process when a request runs out of CPU time. `RLIMIT_CPU` counts only whole seconds.
#[derive(Clone, Default)]
struct Watchdog {
    /// The process's CPU time at which the current request expires.
    deadline: Arc<Mutex<Option<Duration>>>,
}

impl Watchdog {
    fn limit<T>(&self, cpu_time_max: Duration, work: impl FnOnce() -> T) -> T {
        *self.deadline.lock() = Some(ProcessTime::now().as_duration() + cpu_time_max);
        let result = work();
        *self.deadline.lock() = None;
        result
    }
}

impl fanfare_environment::Worker for Watchdog {
    fn run_round(&mut self) -> Next {
        if self.deadline.lock().is_some_and(|deadline| ProcessTime::now().as_duration() > deadline) {
            process::exit(EXIT_CPU_TIME);
        }
        Next::Within(WATCHDOG_INTERVAL)
    }
}

fn send(socket: &mut UnixStream, message: &[u8]) -> io::Result<()> {
    socket.write_all(Writer::with_capacity(size_of::<u32>() + message.len()).byte_string(message).as_slice())
}

fn receive(socket: &mut UnixStream) -> io::Result<Vec<u8>> {
    let mut length = [0; size_of::<u32>()];
    socket.read_exact(&mut length)?;
    let mut message = vec![0; u32::from_le_bytes(length) as usize];
    socket.read_exact(&mut message)?;
    Ok(message)
}
