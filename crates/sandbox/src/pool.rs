//! The workers of a node, and one turn of a job on them. Everything here blocks.

use std::{
    collections::HashMap,
    io,
    time::{Duration, Instant},
};

use fanfare_model::AccountId;
use parking_lot::Mutex;

use crate::{
    failure::{Crash, Limit},
    interpreter::Interpreter,
    program::{Program, ProgramId, Source},
    protocol::{Request, Response},
};

/// The total size of its sources at which a worker is replaced. A compiled schema is 10 to 30 times the size of its
/// source.
const SOURCE_BYTES_MAX: usize = 4 << 20;
/// The size that even the smallest source counts as.
const SOURCE_BYTES_MIN: usize = 1 << 10;
/// How long a turn may keep retrying inputs one at a time.
const RETRY_TIME_MAX: Duration = Duration::from_secs(1);

/// The node's side of a worker.
pub(crate) trait Connection: Send {
    /// Sends a request and waits for the response.
    fn call(&mut self, request: &Request<'_>, cpu_time_max: Duration) -> Result<Response, Crash>;
}

/// A worker without limits inside this process.
impl Connection for Interpreter {
    fn call(&mut self, request: &Request<'_>, _: Duration) -> Result<Response, Crash> {
        Ok(self.execute(request, || false)?)
    }
}

pub(crate) type StartWorker = Box<dyn Fn() -> io::Result<Box<dyn Connection>> + Send + Sync>;

/// The work for one turn.
pub(crate) struct Job {
    pub(crate) owner: AccountId,
    pub(crate) source: Source,
    pub(crate) compile_time_max: Duration,
    pub(crate) inputs: Vec<Vec<u8>>,
}

/// The result of one turn.
pub(crate) enum Turn<P: Program> {
    /// The outputs for the first inputs. If `exceeded` is set, the next input exceeded that limit.
    Ran {
        outputs: Vec<P::Output>,
        exceeded: Option<Limit>,
    },
    InvalidSource(P::Error),
    CostlySource(Limit),
}

impl<P: Program> Turn<P> {
    pub(crate) fn exceeded(&self) -> Option<Limit> {
        match self {
            Self::Ran { exceeded, .. } => *exceeded,
            Self::InvalidSource(_) => None,
            Self::CostlySource(limit) => Some(*limit),
        }
    }
}

/// Starts workers on demand and keeps the idle ones. The caller limits the number of concurrent turns.
pub(crate) struct Pool {
    start: StartWorker,
    /// Least recently used first.
    idle: Mutex<Vec<Worker>>,
}

impl Pool {
    pub(crate) fn new(start: StartWorker) -> Self {
        Self { start, idle: Mutex::default() }
    }

    /// Runs the job for one time slice. `idle_max` is the number of workers that other turns are not using.
    ///
    /// # Errors
    /// Fails if a new worker does not start or is lost.
    pub(crate) fn run<P: Program>(&self, job: &Job, idle_max: usize) -> io::Result<Turn<P>> {
        let mut worker = match self.take_idle(job.owner, job.source.id::<P>(), idle_max) {
            Some(worker) => worker,
            None => self.start_worker(job.owner)?,
        };
        if let Ok(turn) = worker.run_batch(job) {
            self.release(worker, job.owner);
            return Ok(turn);
        }
        drop(worker);
        // The cause may be any input, or the memory that other programs used. Only a new worker can isolate it.
        let mut worker = self.start_worker(job.owner)?;
        let turn = worker.run_singly(job)?;
        if turn.exceeded().is_none() {
            self.release(worker, job.owner);
        }
        Ok(turn)
    }

    /// Prefers a worker that the same account used last, so that an account that crashes workers rarely discards the
    /// compiled programs of others. Returns `None` if the caller should start a worker.
    fn take_idle(&self, owner: AccountId, program: ProgramId, idle_max: usize) -> Option<Worker> {
        let mut idle = self.idle.lock();
        let is_full = idle.len() >= idle_max;
        let usable = idle.iter().enumerate().filter(|(_, worker)| is_full || worker.owner == owner);
        let (index, _) =
            usable.min_by_key(|(_, worker)| (!worker.slots.contains_key(&program), worker.owner != owner))?;
        Some(idle.remove(index))
    }

    fn start_worker(&self, owner: AccountId) -> io::Result<Worker> {
        Ok(Worker { connection: (self.start)()?, owner, slots: HashMap::new(), source_bytes: 0 })
    }

    fn release(&self, worker: Worker, owner: AccountId) {
        if worker.source_bytes < SOURCE_BYTES_MAX {
            self.idle.lock().push(Worker { owner, ..worker });
        }
    }
}

struct Worker {
    connection: Box<dyn Connection>,
    /// The account that used the worker last.
    owner: AccountId,
    slots: HashMap<ProgramId, u32>,
    source_bytes: usize,
}

impl Worker {
    fn run_batch<P: Program>(&mut self, job: &Job) -> Result<Turn<P>, Crash> {
        Ok(match self.compile::<P>(job)? {
            Ok(slot) => Turn::Ran { outputs: self.run::<P>(slot, &job.inputs)?, exceeded: None },
            Err(error) => Turn::InvalidSource(error),
        })
    }

    /// Sends one input per request, and stops at the first that exceeds a limit.
    fn run_singly<P: Program>(&mut self, job: &Job) -> io::Result<Turn<P>> {
        let slot = match self.compile::<P>(job) {
            Ok(Ok(slot)) => slot,
            Ok(Err(error)) => return Ok(Turn::InvalidSource(error)),
            Err(Crash::Exceeded(limit)) => return Ok(Turn::CostlySource(limit)),
            Err(Crash::Lost(error)) => return Err(error),
        };
        let (mut outputs, started) = (Vec::new(), Instant::now());
        for input in job.inputs.chunks(1) {
            match self.run::<P>(slot, input) {
                Ok(output) => outputs.extend(output),
                Err(Crash::Exceeded(limit)) => return Ok(Turn::Ran { outputs, exceeded: Some(limit) }),
                Err(Crash::Lost(error)) => return Err(error),
            }
            if started.elapsed() > RETRY_TIME_MAX {
                break;
            }
        }
        Ok(Turn::Ran { outputs, exceeded: None })
    }

    /// Returns the program's slot, compiling it if necessary.
    fn compile<P: Program>(&mut self, job: &Job) -> Result<Result<u32, P::Error>, Crash> {
        let id = job.source.id::<P>();
        if let Some(&slot) = self.slots.get(&id) {
            return Ok(Ok(slot));
        }
        let request = Request::Compile { name: P::NAME, source: &job.source.text };
        if let Some(error) = self.connection.call(&request, job.compile_time_max)?.first() {
            return Ok(Err(serde_json::from_slice(error)?));
        }
        let slot =
            u32::try_from(self.slots.len()).expect("a worker is replaced after a few thousand programs");
        self.slots.insert(id, slot);
        self.source_bytes += job.source.text.len().max(SOURCE_BYTES_MIN);
        Ok(Ok(slot))
    }

    fn run<P: Program>(&mut self, slot: u32, inputs: &[Vec<u8>]) -> Result<Vec<P::Output>, Crash> {
        let request = Request::Run { slot, inputs: inputs.iter().map(Vec::as_slice).collect() };
        let outputs = self.connection.call(&request, P::CPU_TIME_MAX)?;
        outputs.iter().map(|output| Ok(serde_json::from_slice(output)?)).collect()
    }
}
