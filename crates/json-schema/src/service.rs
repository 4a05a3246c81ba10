//! The node's interface to schemas. It runs everything in the sandbox, except for the linear fast path.

use std::{collections::HashMap, sync::Arc, time::Duration};

use fanfare_environment::Environment;
use fanfare_model::{AccountId, Compatibility, Data};
use fanfare_sandbox::{Busy, Failure, Program, ProgramKind, Sandbox, Source};
use futures_util::future::join_all;
use parking_lot::Mutex;

use crate::{
    cache::{Cache, address},
    compatibility::{IncompatibleVersions, Requirement},
    error::{DataError, SchemaError, ValidationError},
    projection::{Projection, Projector},
    validator::CompiledSchema,
};

/// The programs that a sandbox must support in order to serve a [`SchemaService`].
pub const PROGRAMS: &[ProgramKind] =
    &[ProgramKind::of::<CompiledSchema>(), ProgramKind::of::<Projector>(), ProgramKind::of::<Comparison>()];

/// The number of bytes to process before yielding to other tasks.
const BYTES_PER_TURN: usize = 128 << 10;
/// The size that even the smallest document or event counts as.
const ITEM_BYTES_MIN: usize = 256;

/// Checks schemas and validates event data on behalf of accounts. Cheap to clone.
#[derive(Clone)]
pub struct SchemaService {
    sandbox: Sandbox,
    cache: Arc<Mutex<Cache>>,
}

impl SchemaService {
    /// Creates a service. The sandbox must support [`PROGRAMS`].
    #[must_use]
    pub fn new(sandbox: Sandbox) -> Self {
        Self { sandbox, cache: Arc::default() }
    }

    /// Creates a service without worker processes or limits, for tests and the simulation.
    #[must_use]
    pub fn in_process(environment: Environment) -> Self {
        Self::new(Sandbox::in_process(PROGRAMS, environment))
    }

    /// Checks that a document is a supported schema. The caller must limit its size.
    pub async fn check(&self, account: AccountId, document: &str) -> Result<Result<(), SchemaError>, Busy> {
        match self.sandbox.compile::<CompiledSchema>(account, &Source::new(document.into())).await {
            Ok(()) => Ok(Ok(())),
            Err(Failure::InvalidSource(error)) => Ok(Err(error)),
            Err(Failure::CostlySource(limit) | Failure::CostlyInput(limit)) => {
                Ok(Err(SchemaError::TooCostly(limit)))
            }
            Err(Failure::Busy(busy)) => Err(busy),
        }
    }

    /// Checks that the document `new` is compatible with `old` under `rule`. A comparison that exceeds a limit is
    /// undecided, which counts as incompatible.
    pub async fn compare(
        &self,
        account: AccountId,
        rule: Compatibility,
        old: Arc<str>,
        new: &str,
    ) -> Result<Result<(), IncompatibleVersions>, Busy> {
        if rule == Compatibility::None {
            return Ok(Ok(()));
        }
        self.require(account, Requirement::Rule(rule), old, new).await
    }

    /// Checks that [`Self::project`] can convert all data of the document `new` to the document `pinned`.
    pub async fn compare_pinned(
        &self,
        account: AccountId,
        pinned: Arc<str>,
        new: &str,
    ) -> Result<Result<(), IncompatibleVersions>, Busy> {
        self.require(account, Requirement::Pin, pinned, new).await
    }

    async fn require(
        &self,
        account: AccountId,
        requirement: Requirement,
        old: Arc<str>,
        new: &str,
    ) -> Result<Result<(), IncompatibleVersions>, Busy> {
        let input =
            serde_json::to_vec(&(requirement, new)).expect("a rule and a string can be encoded as JSON");
        match self.sandbox.run::<Comparison>(account, &Source::new(old), &[&input]).await.remove(0) {
            Ok(result) => Ok(result),
            Err(Failure::Busy(busy)) => Err(busy),
            Err(_) => Ok(Err(IncompatibleVersions::undecided(requirement))),
        }
    }

    /// Validates each event's data against its registered schema document. Returns one result per event, in order.
    pub async fn validate(
        &self,
        account: AccountId,
        events: &[(&Arc<str>, Data<'_>)],
    ) -> Vec<Result<(), ValidationError>> {
        self.evaluate::<CompiledSchema, ()>(account, events).await
    }

    /// Like [`Self::validate`], but also accepts data that is valid without the properties that the schema does not
    /// allow, and returns what to remove.
    pub async fn project(
        &self,
        account: AccountId,
        events: &[(&Arc<str>, Data<'_>)],
    ) -> Vec<Result<Projection, ValidationError>> {
        self.evaluate::<Projector, Projection>(account, events).await
    }

    /// Runs `P` on each event, except that data that the fast path accepts gets the default output.
    async fn evaluate<P, T>(
        &self,
        account: AccountId,
        events: &[(&Arc<str>, Data<'_>)],
    ) -> Vec<Result<T, ValidationError>>
    where
        P: Program<Error = SchemaError, Output = Result<T, DataError>>,
        T: Clone + Default,
    {
        let mut results = vec![Ok(T::default()); events.len()];
        let mut jobs = Vec::new();
        let mut budget = Budget::default();
        for group in group_by_document(events) {
            let document = events[group[0]].0;
            budget.spend(document.len()).await;
            let schema = self.cache.lock().prepare(account, document);
            let (mut indexes, mut inputs) = (Vec::new(), Vec::new());
            for index in group {
                let json = json_bytes(events[index].1);
                budget.spend(json.as_ref().map_or(0, |json| json.len())).await;
                match json {
                    Ok(json) if schema.linear.as_ref().is_some_and(|linear| linear.accepts(json)) => {}
                    Ok(json) => {
                        indexes.push(index);
                        inputs.push(json);
                    }
                    Err(error) => results[index] = Err(ValidationError::Data(error)),
                }
            }
            if !inputs.is_empty() {
                let source = schema.source;
                jobs.push(async move { (indexes, self.sandbox.run::<P>(account, &source, &inputs).await) });
            }
        }
        // The jobs wait concurrently, so that the sandbox's timeout bounds the whole call.
        for (indexes, outputs) in join_all(jobs).await {
            for (index, output) in indexes.into_iter().zip(outputs) {
                results[index] =
                    output.map_err(validation_error).and_then(|valid| valid.map_err(ValidationError::Data));
            }
        }
        results
    }
}

/// Counts the bytes that a task has processed since it last yielded.
#[derive(Default)]
struct Budget(usize);

impl Budget {
    async fn spend(&mut self, size_bytes: usize) {
        self.0 += size_bytes.max(ITEM_BYTES_MIN);
        if self.0 > BYTES_PER_TURN {
            self.0 = 0;
            tokio::task::yield_now().await;
        }
    }
}

/// Returns the indexes of the events for each document, in order of first appearance.
fn group_by_document(events: &[(&Arc<str>, Data<'_>)]) -> Vec<Vec<usize>> {
    let mut groups: Vec<Vec<usize>> = Vec::new();
    let mut group_numbers = HashMap::new();
    for (index, (document, _)) in events.iter().enumerate() {
        let number = *group_numbers.entry(address(document)).or_insert_with(|| {
            groups.push(Vec::new());
            groups.len() - 1
        });
        groups[number].push(index);
    }
    groups
}

fn json_bytes(data: Data<'_>) -> Result<&[u8], DataError> {
    match data {
        Data::Text(text) => Ok(text.as_bytes()),
        Data::Binary(bytes) => Ok(bytes),
        Data::None => Err(DataError::Missing),
        Data::Proto(_) => Err(DataError::NotJson { message: "it is a protobuf message".to_owned() }),
    }
}

fn validation_error(failure: Failure<SchemaError>) -> ValidationError {
    match failure {
        Failure::InvalidSource(error) => ValidationError::Schema(error),
        Failure::CostlySource(limit) => ValidationError::Schema(SchemaError::TooCostly(limit)),
        Failure::CostlyInput(limit) => ValidationError::Data(DataError::TooCostly(limit)),
        Failure::Busy(busy) => ValidationError::Busy(busy),
    }
}

/// The compatibility check as a program. Its source is the old document, and its input is the rule and the new one.
struct Comparison(String);

impl Program for Comparison {
    const NAME: &'static str = "compare";
    const CPU_TIME_MAX: Duration = Duration::from_secs(2);
    type Error = ();
    type Output = Result<(), IncompatibleVersions>;

    fn compile(old: &str) -> Result<Self, ()> {
        Ok(Self(old.to_owned()))
    }

    fn run(&self, input: &[u8]) -> Self::Output {
        let (requirement, new): (Requirement, String) =
            serde_json::from_slice(input).expect("`SchemaService::require` encoded the input");
        requirement.check(&self.0, &new)
    }
}
