//! Fanfare's storage layer: logs of opaque frames, crash recovery, and one flusher per data directory.
//!
//! This crate is independent of Raft and of the event format. It provides three guarantees. A frame survives any crash
//! once its `on_durable` callback has received `Ok`. A read returns exactly the frame that was appended. Corruption in
//! data that is recorded as synced is reported and never silently truncated.
//!
//! ```text
//! <dir>/LOCK            held while the store is open
//! <dir>/identity        cluster, node, incarnation; written last during initialization
//! <dir>/journal         votes, purge points, truncations, sync marks, clean shutdowns
//! <dir>/ballast         zeros; deleted at startup if the disk is full
//! <dir>/logs/<name>/    <number>.seg: header, then frames; <number>.idx and <number>.keys: rebuildable indexes
//! <dir>/pool/           preallocated spare segment files
//! <dir>/files/          small files that are replaced atomically
//! <dir>/quarantine/     the files of damaged logs, preserved unmodified
//! ```
mod background;
mod codec;
mod error;
mod flusher;
mod frame;
mod fs;
mod journal;
mod log;
mod repair;
mod secondary_index;
mod segment;
mod store;
mod written;

pub use error::{Fatal, OpenError, ReadError};
pub use flusher::queue::{OnCapacity, OnDurable, OnReleased};
pub use frame::{Frame, FrameHeader, NewFrame, Payload, Position};
pub use fs::{DirectoryLock, DiskFileSystem, File, FileSystem, MemoryFileSystem, memory};
pub use log::{Log, state::Bounds};
pub use repair::{DamageReport, DamagedRange, LastFrame, RepairHints};
pub use secondary_index::{FrameStart, IndexKey, IndexKeys, KeyedFrames, Peek};
pub use segment::{SegmentSpan, roll::RollPolicy};
pub use store::{ClusterMember, Identity, OnFatal, Store, options::StoreOptions};
