//! The async handle that divides jobs into turns and shares the workers among accounts.

use std::{
    iter,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fanfare_environment::Environment;
use fanfare_fairness::FairLimiter;
use fanfare_model::AccountId;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::{
    failure::{Busy, Failure},
    interpreter::Interpreter,
    pool::{Job, Pool, StartWorker, Turn},
    process::Process,
    program::{Program, ProgramKind, Source},
    throttle::Throttle,
};

/// How long a call may wait for workers. A turn that has started by then still finishes.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The size after which no more inputs are added to a turn.
const TURN_BYTES_MAX: usize = 1 << 20;
/// The CPU time limit for compiling a new source.
const COMPILE_TIME_MAX: Duration = Duration::from_secs(1);
/// The limit for compiling a source in order to run it. It is higher, so that an accepted source also works on a
/// slower node.
const RECOMPILE_TIME_MAX: Duration = Duration::from_secs(3);

/// The size of a sandbox.
#[derive(Clone, Copy, Debug)]
pub struct SandboxOptions {
    /// The maximum number of workers.
    pub workers: usize,
    /// The maximum number of workers that a top-level account and its subaccounts can use concurrently.
    pub account_workers_max: usize,
}

/// A pool of workers that run programs. Cheap to clone.
#[derive(Clone)]
pub struct Sandbox(Arc<Shared>);

struct Shared {
    workers: usize,
    pool: Pool,
    turns: FairLimiter<AccountId>,
    throttle: Mutex<Throttle>,
    /// Whether the last turn failed for lack of a worker. Only the first such failure is logged.
    is_unavailable: AtomicBool,
    environment: Environment,
}

impl Sandbox {
    /// Creates a sandbox that starts worker processes on demand. The process that `command` starts must call
    /// [`serve`](crate::serve).
    pub fn with_processes(
        command: impl Fn() -> Command + Send + Sync + 'static,
        options: SandboxOptions,
        environment: Environment,
    ) -> Self {
        Self::new(Box::new(move || Ok(Box::new(Process::start(command())?))), options, environment)
    }

    /// Creates a sandbox that runs programs inside this process, without any limits. Use it only for tests and the
    /// simulation.
    #[must_use]
    pub fn in_process(kinds: &'static [ProgramKind], environment: Environment) -> Self {
        let options = SandboxOptions { workers: 4, account_workers_max: 2 };
        Self::new(Box::new(move || Ok(Box::new(Interpreter::new(kinds)))), options, environment)
    }

    pub(crate) fn new(start: StartWorker, options: SandboxOptions, environment: Environment) -> Self {
        Self(Arc::new(Shared {
            workers: options.workers,
            pool: Pool::new(start),
            turns: FairLimiter::with_family_max(options.workers, options.account_workers_max),
            throttle: Mutex::default(),
            is_unavailable: AtomicBool::new(false),
            environment,
        }))
    }

    /// Checks that a new source compiles within the limits.
    pub async fn compile<P: Program>(
        &self,
        account: AccountId,
        source: &Source,
    ) -> Result<(), Failure<P::Error>> {
        let deadline = Instant::now() + WAIT_MAX;
        self.take_turn::<P>(account, source, &[], COMPILE_TIME_MAX, deadline).await.map(drop)
    }

    /// Runs a program on each input, and returns one result per input, in order. An input that exceeds a limit does not
    /// affect the results of the others. Inputs that did not start within five seconds fail with [`Failure::Busy`].
    pub async fn run<P: Program>(
        &self,
        account: AccountId,
        source: &Source,
        inputs: &[&[u8]],
    ) -> Vec<Result<P::Output, Failure<P::Error>>> {
        let deadline = Instant::now() + WAIT_MAX;
        let mut results = Vec::with_capacity(inputs.len());
        while results.len() < inputs.len() {
            let remaining = &inputs[results.len()..];
            match self.take_turn::<P>(account, source, remaining, RECOMPILE_TIME_MAX, deadline).await {
                Ok(finished) => results.extend(finished),
                Err(failure) => results.extend(iter::repeat_n(failure, remaining.len()).map(Err)),
            }
        }
        results
    }

    /// Waits for a worker and returns the results for the first inputs. An error applies to all inputs.
    async fn take_turn<P: Program>(
        &self,
        owner: AccountId,
        source: &Source,
        inputs: &[&[u8]],
        compile_time_max: Duration,
        deadline: Instant,
    ) -> Result<Vec<Result<P::Output, Failure<P::Error>>>, Failure<P::Error>> {
        let permit = timeout_at(deadline, self.0.turns.acquire(owner)).await;
        let permit =
            permit.ok().filter(|_| Instant::now() < deadline).ok_or(Failure::Busy(Busy::Overloaded))?;
        self.0.throttle.lock().check(&(owner, source.id::<P>()), Instant::now()).map_err(Failure::Busy)?;
        let job = Job { owner, source: source.clone(), compile_time_max, inputs: first_inputs(inputs) };
        let shared = self.0.clone();
        // The closure owns the permit and records any crash, so that a caller cannot avoid either by disconnecting.
        let turn = self.0.environment.run_blocking(move || {
            let _permit = permit;
            shared.run::<P>(&job)
        });
        match turn.await.map_err(Failure::Busy)? {
            Turn::Ran { outputs, exceeded } => {
                let culprit = exceeded.map(|limit| Err(Failure::CostlyInput(limit)));
                Ok(outputs.into_iter().map(Ok).chain(culprit).collect())
            }
            Turn::InvalidSource(error) => Err(Failure::InvalidSource(error)),
            Turn::CostlySource(limit) => Err(Failure::CostlySource(limit)),
        }
    }
}

impl Shared {
    fn run<P: Program>(&self, job: &Job) -> Result<Turn<P>, Busy> {
        let other_turns = self.turns.used() - 1;
        let turn = self.pool.run::<P>(job, self.workers - other_turns);
        let was_unavailable = self.is_unavailable.swap(turn.is_err(), Ordering::Relaxed);
        let turn = turn.map_err(|error| {
            if !was_unavailable {
                tracing::error!(%error, "no sandbox worker is available; requests that need one must be retried");
            }
            Busy::Unavailable
        })?;
        if let Some(limit) = turn.exceeded() {
            tracing::warn!(account = %job.owner, job = P::NAME, "a sandbox worker exceeded {limit}; replacing it");
            self.throttle.lock().record_crash((job.owner, job.source.id::<P>()), Instant::now());
        }
        Ok(turn)
    }
}

/// Copies the inputs for one turn.
fn first_inputs(inputs: &[&[u8]]) -> Vec<Vec<u8>> {
    let mut size_bytes = 0;
    let first = inputs.iter().take_while(|input| {
        let fits = size_bytes < TURN_BYTES_MAX;
        size_bytes += input.len();
        fits
    });
    first.map(|input| input.to_vec()).collect()
}
