//! The policy for starting a new segment.

/// When to start a new segment. A log rolls when the next frame would exceed `segment_bytes`, or is at least `age_ms`
/// newer than the segment's oldest frame that contains events.
#[derive(Clone, Copy, Debug)]
pub struct RollPolicy {
    pub segment_bytes: u64,
    pub age_ms: u64,
}
