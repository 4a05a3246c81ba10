//! Index keys and the function that computes them.

use crate::frame::Frame;

/// A hash of a value in a frame. Looking up the key returns the frames that may contain the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IndexKey(pub u64);

impl IndexKey {
    /// A key that matches every lookup. Used for frames whose contents the log's owner could not parse.
    pub const ANY: Self = Self(u64::MAX);
}

/// A versioned function that computes a frame's keys. It must be pure, because index files are reused for as long as
/// the version is unchanged.
#[derive(Clone, Copy, Debug)]
pub struct IndexKeys {
    pub version: u32,
    pub keys_of: fn(&Frame, &mut Vec<IndexKey>),
}
