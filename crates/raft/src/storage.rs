//! What a replica keeps on disk, and how it restores its state.
//!
//! - [`log_storage`] stores entries and votes in the log. [`members`] records whether the group ever had other members.
//! - [`apply`] feeds committed entries to the state machine, and [`checkpoint_task`] saves it in a [`checkpoint`].
//! - At startup, [`recovery`] loads the checkpoint, and a sole voter applies the later entries through [`replay`].
//! - [`compaction`], [`repair`] and [`reset`] rewrite the files of a group that is not open. After a reset, the
//!   [`vote_floor`] stands in for the discarded log in elections.

pub(crate) mod log_storage;
pub(crate) mod members;

pub(crate) mod apply;
pub(crate) mod checkpoint;
pub(crate) mod checkpoint_task;

pub(crate) mod recovery;
pub(crate) mod replay;

pub(crate) mod compaction;
pub(crate) mod repair;
pub(crate) mod reset;
pub(crate) mod vote_floor;
