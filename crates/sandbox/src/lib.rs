//! Runs tenant-supplied programs, such as JSON Schemas, in worker processes with limits on CPU time, memory and stack.
//!
//! A [`Program`] is compiled from a [`Source`] and then applied to inputs. The [`Sandbox`] sends the inputs to its
//! workers in batches, shares the workers among accounts, and finds the input that made a worker fail.
//!
//! To add a kind of job, implement [`Program`] and add its [`ProgramKind`] to the list that the binary passes to
//! [`serve`].

mod failure;
mod interpreter;
mod pool;
mod process;
mod program;
mod protocol;
mod sandbox;
mod throttle;

pub use self::{
    failure::{Busy, Failure, Limit},
    process::serve,
    program::{Program, ProgramKind, Source},
    sandbox::{Sandbox, SandboxOptions},
};

#[cfg(test)]
mod tests;
