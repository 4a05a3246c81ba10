//! The command-line client. It uses only the public API.
//!
//! Data goes to stdout and everything else to stderr. The `fanfare` binary runs [`Command`] alongside its own commands.

pub mod context;

mod command;
mod failure;
mod output;
mod session;
mod terminal;

mod context_command;

mod bench;
mod listen;
mod publish;
mod trigger;

mod account;
mod activity;
mod cluster;
mod dead_letter;
mod event;
mod event_type;
mod health;
mod key;
mod schema;
mod sink;
mod status;
mod subscription;

mod age;
mod names;
mod page;
mod signature;
mod start;
mod usage;

pub use account::AccountCommand;
pub use command::{Command, run};
pub use session::GlobalOptions;
pub use terminal::Format;
pub use usage::report_usage;
