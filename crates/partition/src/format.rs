//! How events are stored in the log.
//!
//! A [`batch`] holds events of one account, and an [`entry`] holds the batches that were proposed together. After a
//! repair, a [`filler`] replaces each lost entry. [`index_keys`] derives an entry's keys for the secondary index.

pub(crate) mod batch;
pub(crate) mod entry;
pub(crate) mod filler;
pub(crate) mod index_keys;
