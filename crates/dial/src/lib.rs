//! Connects to a host despite slow name servers and unreachable addresses. Sinks and peers both use this crate, and
//! supply their own DNS lookups and sockets.

mod race;
mod resolver;

pub use self::{race::race, resolver::Resolver};
