//! The interface that a kind of job implements.

use std::{sync::Arc, time::Duration};

use serde::{Serialize, de::DeserializeOwned};
use sha2::{Digest, Sha256};

/// Something that is compiled once and then applied to many inputs, inside a worker.
///
/// Both steps may loop, recurse or allocate without bound. They must have no side effects, because they can be repeated.
pub trait Program: Sized + Send + 'static {
    /// A name that is unique among the kinds of programs.
    const NAME: &'static str;
    /// The CPU time limit for one input.
    const CPU_TIME_MAX: Duration = Duration::from_secs(1);

    type Error: Serialize + DeserializeOwned + Clone + Send + 'static;
    type Output: Serialize + DeserializeOwned + Send + 'static;

    fn compile(source: &str) -> Result<Self, Self::Error>;

    fn run(&self, input: &[u8]) -> Self::Output;
}

/// A compiled program that maps an input to its JSON-encoded output.
pub(crate) type Compiled = Box<dyn Fn(&[u8]) -> Vec<u8> + Send>;

/// A [`Program`] type that workers can run.
#[derive(Clone, Copy)]
pub struct ProgramKind {
    pub(crate) name: &'static str,
    /// Returns the compiled program or its JSON-encoded error.
    pub(crate) compile: fn(&str) -> Result<Compiled, Vec<u8>>,
}

impl ProgramKind {
    #[must_use]
    pub const fn of<P: Program>() -> Self {
        Self { name: P::NAME, compile: compile::<P> }
    }
}

fn compile<P: Program>(source: &str) -> Result<Compiled, Vec<u8>> {
    let program = P::compile(source).map_err(|error| to_json(&error))?;
    Ok(Box::new(move |input| to_json(&program.run(input))))
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("a program's outputs and errors can be encoded as JSON")
}

/// The text of a program. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Source {
    pub(crate) text: Arc<str>,
    /// Accounts share compiled programs, so the hash must be collision resistant.
    digest: [u8; 32],
}

impl Source {
    /// Hashes the text. Keep the result if the program runs often.
    #[must_use]
    pub fn new(text: Arc<str>) -> Self {
        Self { digest: Sha256::digest(text.as_bytes()).into(), text }
    }

    pub(crate) fn id<P: Program>(&self) -> ProgramId {
        ProgramId { name: P::NAME, digest: self.digest }
    }
}

/// The identity of a compiled program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ProgramId {
    name: &'static str,
    digest: [u8; 32],
}
