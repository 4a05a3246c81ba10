//! The part of a worker that executes requests. It does no I/O and enforces no limits.

use fanfare_codec::Malformed;

use crate::{
    program::{Compiled, ProgramKind},
    protocol::{Request, Response},
};

/// The programs that one worker has compiled. They are freed only by replacing the worker.
pub(crate) struct Interpreter {
    kinds: &'static [ProgramKind],
    slots: Vec<Compiled>,
}

impl Interpreter {
    pub(crate) fn new(kinds: &'static [ProgramKind]) -> Self {
        Self { kinds, slots: Vec::new() }
    }

    /// Executes a request. Skips the remaining inputs once `should_yield` returns true.
    pub(crate) fn execute(
        &mut self,
        request: &Request<'_>,
        should_yield: impl Fn() -> bool,
    ) -> Result<Response, Malformed> {
        let mut response = Response::new();
        match request {
            Request::Compile { name, source } => {
                let kind =
                    self.kinds.iter().find(|kind| kind.name == *name).ok_or(Malformed("program name"))?;
                match (kind.compile)(source) {
                    Ok(program) => self.slots.push(program),
                    Err(error) => response.push(error),
                }
            }
            Request::Run { slot, inputs } => {
                let program = self.slots.get(*slot as usize).ok_or(Malformed("program slot"))?;
                for input in inputs {
                    response.push(program(input));
                    if should_yield() {
                        break;
                    }
                }
            }
        }
        Ok(response)
    }
}
