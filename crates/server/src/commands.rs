//! The command line, and the commands that run a node or work on its data directory. Client commands are in
//! `fanfare-cli`.

pub(crate) mod accept_loss;
pub(crate) mod account;
pub(crate) mod command_line;
mod examples;
pub(crate) mod init;
pub(crate) mod serve;
