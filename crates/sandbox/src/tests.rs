//! Tests of the pool's policies against fake workers. `crates/server/tests/sandbox.rs` tests real processes.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use fanfare_environment::Environment;
use fanfare_model::AccountId;
use parking_lot::{Mutex, RwLock};
use tokio::{sync::Notify, task::JoinSet, time::advance};

use crate::{
    failure::Crash,
    interpreter::Interpreter,
    pool::Connection,
    protocol::{Request, Response},
    *,
};

/// Prepends its source to each input.
struct Prefix(String);

impl Program for Prefix {
    const NAME: &'static str = "prefix";
    type Error = String;
    type Output = String;

    fn compile(source: &str) -> Result<Self, String> {
        if source == "invalid" { Err("no good".to_owned()) } else { Ok(Self(source.to_owned())) }
    }

    fn run(&self, input: &[u8]) -> String {
        format!("{}{}", self.0, String::from_utf8_lossy(input))
    }
}

const KINDS: &[ProgramKind] = &[ProgramKind::of::<Prefix>()];

#[derive(Default)]
struct Machine {
    starts: AtomicUsize,
    /// The number of inputs in each run request.
    batches: Mutex<Vec<usize>>,
    /// Blocks the input `wait` while it is locked for writing.
    gate: RwLock<()>,
    waiting: Notify,
}

/// A worker that simulates a fault when a source or an input has a certain text.
struct FakeWorker {
    machine: Arc<Machine>,
    interpreter: Interpreter,
    is_out_of_memory: bool,
}

impl Connection for FakeWorker {
    fn call(&mut self, request: &Request<'_>, _: Duration) -> Result<Response, Crash> {
        let texts = match request {
            Request::Compile { source, .. } => vec![source.as_bytes()],
            Request::Run { inputs, .. } => {
                self.machine.batches.lock().push(inputs.len());
                inputs.clone()
            }
        };
        if self.is_out_of_memory {
            return Err(Crash::Exceeded(Limit::Memory));
        }
        for text in &texts {
            match *text {
                b"spin" => return Err(Crash::Exceeded(Limit::CpuTime)),
                b"killed" => return Err(Crash::Lost(io::Error::other("killed"))),
                b"leak" => self.is_out_of_memory = true,
                b"wait" => {
                    self.machine.waiting.notify_one();
                    drop(self.machine.gate.read());
                }
                _ => {}
            }
        }
        Ok(self.interpreter.execute(request, || texts.contains(&&b"slow"[..]))?)
    }
}

fn sandbox() -> (Sandbox, Arc<Machine>) {
    let machine = Arc::new(Machine::default());
    let shared = machine.clone();
    let start = move || -> io::Result<Box<dyn Connection>> {
        shared.starts.fetch_add(1, SeqCst);
        let interpreter = Interpreter::new(KINDS);
        Ok(Box::new(FakeWorker { machine: shared.clone(), interpreter, is_out_of_memory: false }))
    };
    let options = SandboxOptions { workers: 2, account_workers_max: 1 };
    (Sandbox::new(Box::new(start), options, Environment::system()), machine)
}

fn account(number: u8) -> AccountId {
    AccountId::from_bytes([number; 16])
}

type Outcome = Result<String, Failure<String>>;

async fn run(sandbox: &Sandbox, account: AccountId, source: &str, inputs: &[&str]) -> Vec<Outcome> {
    let inputs: Vec<_> = inputs.iter().map(|input| input.as_bytes()).collect();
    sandbox.run::<Prefix>(account, &Source::new(source.into()), &inputs).await
}

fn ok(output: &str) -> Outcome {
    Ok(output.to_owned())
}

const CULPRIT: Outcome = Err(Failure::CostlyInput(Limit::CpuTime));

#[tokio::test(start_paused = true)]
async fn batches_are_sent_whole_to_a_reused_worker() {
    let (sandbox, machine) = sandbox();
    assert_eq!(run(&sandbox, account(1), "x", &["a", "b", "c"]).await, [ok("xa"), ok("xb"), ok("xc")]);
    assert_eq!(run(&sandbox, account(1), "y", &["a", "b"]).await, [ok("ya"), ok("yb")]);
    assert_eq!(run(&sandbox, account(1), "x", &["d"]).await, [ok("xd")]);
    assert_eq!((machine.starts.load(SeqCst), machine.batches.lock().clone()), (1, vec![3, 2, 1]));
}

#[tokio::test(start_paused = true)]
async fn batch_that_outlasts_a_time_slice_continues_in_later_turns() {
    let (sandbox, machine) = sandbox();
    assert_eq!(run(&sandbox, account(1), "", &["slow", "a", "b"]).await, [ok("slow"), ok("a"), ok("b")]);
    assert_eq!(*machine.batches.lock(), [3, 2]);
}

#[tokio::test(start_paused = true)]
async fn only_the_input_that_crashes_a_worker_fails() {
    let (sandbox, _) = sandbox();
    let results = run(&sandbox, account(1), "", &["a", "spin", "b", "spin", "c"]).await;
    assert_eq!(results, [ok("a"), CULPRIT, ok("b"), CULPRIT, ok("c")]);
}

#[tokio::test(start_paused = true)]
async fn source_errors_apply_to_every_input() {
    let (sandbox, _) = sandbox();
    for (source, failure) in [
        ("invalid", Failure::InvalidSource("no good".to_owned())),
        ("spin", Failure::CostlySource(Limit::CpuTime)),
    ] {
        assert_eq!(run(&sandbox, account(1), source, &["a", "b"]).await, vec![Err(failure.clone()); 2]);
        assert_eq!(sandbox.compile::<Prefix>(account(1), &Source::new(source.into())).await, Err(failure));
    }
}

#[tokio::test(start_paused = true)]
async fn input_is_not_blamed_for_memory_that_another_job_used() {
    let (sandbox, machine) = sandbox();
    assert_eq!(run(&sandbox, account(1), "x", &["leak"]).await, [ok("xleak")]);
    assert_eq!(run(&sandbox, account(1), "y", &["a"]).await, [ok("ya")]);
    assert_eq!(machine.starts.load(SeqCst), 2);
}

#[tokio::test(start_paused = true)]
async fn lost_or_missing_workers_are_a_temporary_failure() {
    let unavailable = [Err(Failure::Busy(Busy::Unavailable))];
    let (sandbox, _) = sandbox();
    for _ in 0..5 {
        assert_eq!(run(&sandbox, account(1), "", &["killed"]).await, unavailable);
    }
    let options = SandboxOptions { workers: 2, account_workers_max: 1 };
    for command in ["/nonexistent", "false"] {
        let command = move || std::process::Command::new(command);
        let sandbox = Sandbox::with_processes(command, options, Environment::system());
        assert_eq!(run(&sandbox, account(1), "", &["a"]).await, unavailable);
    }
}

#[tokio::test(start_paused = true)]
async fn program_that_keeps_crashing_is_throttled_for_its_account_only() {
    let (sandbox, _) = sandbox();
    let throttled = Err(Failure::Busy(Busy::Throttled { retry_after: Duration::from_secs(10) }));
    let results = run(&sandbox, account(1), "x", &["spin"; 4]).await;
    assert_eq!(results, [CULPRIT, CULPRIT, CULPRIT, throttled.clone()]);
    assert_eq!(run(&sandbox, account(1).in_family([9; 16]), "x", &["a"]).await, [ok("xa")]);
    assert_eq!(run(&sandbox, account(1), "y", &["a"]).await, [ok("ya")]);
    assert_eq!(run(&sandbox, account(2), "x", &["a"]).await, [ok("xa")]);
    advance(Duration::from_secs(10)).await;
    assert_eq!(run(&sandbox, account(1), "x", &["a", "spin", "b"]).await, [ok("xa"), CULPRIT, throttled]);
}

#[tokio::test(start_paused = true)]
#[expect(clippy::await_holding_lock, reason = "the lock blocks a worker thread, not this task")]
async fn subaccounts_and_cancelled_calls_count_against_one_share() {
    let (sandbox, machine) = sandbox();
    let gate = machine.gate.write();
    tokio::select! {
        _ = run(&sandbox, account(1), "", &["wait"]) => panic!("the gate is closed"),
        () = machine.waiting.notified() => {}
    }
    let mut calls = JoinSet::new();
    for number in 2..6 {
        let sandbox = sandbox.clone();
        calls.spawn(async move { run(&sandbox, account(1).in_family([number; 16]), "", &["a"]).await });
    }
    tokio::task::yield_now().await;
    assert_eq!(run(&sandbox, account(2), "", &["a"]).await, [ok("a")]);
    advance(Duration::from_secs(5)).await;
    assert_eq!(calls.join_all().await, vec![[Err(Failure::Busy(Busy::Overloaded))]; 4]);
    drop(gate);
}

#[tokio::test(start_paused = true)]
#[expect(clippy::await_holding_lock, reason = "the lock blocks a worker thread, not this task")]
async fn subaccount_does_not_wait_for_the_whole_queue_of_its_sibling() {
    let (sandbox, machine) = sandbox();
    let gate = machine.gate.write();
    tokio::select! {
        _ = run(&sandbox, account(1), "", &["wait"]) => panic!("the gate is closed"),
        () = machine.waiting.notified() => {}
    }
    let mut calls = JoinSet::new();
    // The size of a batch identifies its account.
    let sibling = account(1).in_family([9; 16]);
    for (owner, size) in [(account(1), 2), (account(1), 2), (account(1), 2), (sibling, 3)] {
        let sandbox = sandbox.clone();
        calls.spawn(async move { run(&sandbox, owner, "", &["a"; 3][..size]).await });
    }
    tokio::task::yield_now().await;
    drop(gate);
    calls.join_all().await;
    assert_eq!(*machine.batches.lock(), [1, 2, 3, 2, 2]);
}

#[tokio::test(start_paused = true)]
async fn many_accounts_share_a_bounded_number_of_workers() {
    let (sandbox, machine) = sandbox();
    for number in 0..10 {
        assert_eq!(
            run(&sandbox, account(number), &number.to_string(), &[""]).await,
            [Ok(number.to_string())]
        );
    }
    assert_eq!(machine.starts.load(SeqCst), 2);
}

#[tokio::test(start_paused = true)]
async fn worker_is_replaced_after_compiling_too_much() {
    let (sandbox, machine) = sandbox();
    for letter in ["a", "b", "c", "d", "e"] {
        sandbox.compile::<Prefix>(account(1), &Source::new(letter.repeat(1 << 20).into())).await.unwrap();
    }
    assert_eq!(machine.starts.load(SeqCst), 2);
}
