//! Sends a snapshot in chunks, waiting for each to be acknowledged before sending the next.

use std::time::Duration;

use bytes::Bytes;
use openraft::raft::SnapshotResponse;

use crate::{
    engine::entry::{Snapshot, Types, Vote},
    transport::{
        peer::{Peer, PeerError, TrafficClass},
        rpc::{Chunk, ChunkResponse, SnapshotHeader},
    },
};

const CHUNK_BYTES_MAX: usize = 1 << 20;
/// Maximum snapshot size. The receiver buffers the whole snapshot in memory.
pub(crate) const SNAPSHOT_BYTES_MAX: u64 = 512 << 20;
pub(super) const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the last chunk, which is acknowledged only after the snapshot is installed and durable.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The transfer fails after this many consecutive chunks make no progress. openraft then retries it.
const STALLED_CHUNKS_MAX: u32 = 8;

/// A snapshot transfer to one replica.
pub(super) struct SnapshotTransfer {
    header: SnapshotHeader,
    data: Bytes,
    /// The number of bytes that the receiver has acknowledged.
    acknowledged: u64,
}

impl SnapshotTransfer {
    /// Resumes the last transfer if it has the same snapshot and vote, and otherwise starts a new one.
    pub(super) fn resume<'t>(
        last: &'t mut Option<Self>,
        peer: &Peer,
        vote: Vote,
        snapshot: Snapshot,
    ) -> &'t mut Self {
        let Snapshot { meta, snapshot: data } = snapshot;
        let (total_bytes, checksum) = (data.len() as u64, crc32fast::hash(&data));
        let same = last.take().filter(|last| {
            let header = &last.header;
            (header.total_bytes, header.checksum) == (total_bytes, checksum)
                && header.vote == vote
                && header.meta == meta
        });
        last.insert(same.unwrap_or_else(|| {
            let transfer = peer.requests.sequence();
            let header = SnapshotHeader { transfer, vote, meta, total_bytes, checksum };
            Self { header, data, acknowledged: 0 }
        }))
    }

    /// Sends until the receiver has installed the snapshot.
    pub(super) async fn run(&mut self, peer: &Peer) -> Result<SnapshotResponse<Types>, PeerError> {
        let total = self.header.total_bytes;
        if total > SNAPSHOT_BYTES_MAX {
            let reason = format!("snapshot of {total} bytes is larger than {SNAPSHOT_BYTES_MAX}");
            tracing::error!(group = %peer.group, to = %peer.to, reason, "failed to send snapshot; the replica cannot catch up");
            return Err(PeerError::Unreachable { reason });
        }
        let mut stalled = 0;
        loop {
            let before = self.acknowledged;
            let error = match self.send_chunk(peer).await {
                Ok(ChunkResponse::Installed { vote }) => return Ok(SnapshotResponse::new(vote)),
                Ok(ChunkResponse::Received { next }) if next < total => {
                    // The receiver's position is authoritative, even if it moves backwards.
                    self.acknowledged = next;
                    None
                }
                Ok(ChunkResponse::Received { .. } | ChunkResponse::Restart) => {
                    self.acknowledged = 0;
                    None
                }
                // The chunk or its response was lost. Resending is safe, because the receiver ignores duplicates.
                Err(error @ (PeerError::Timeout | PeerError::Broken)) => Some(error),
                Err(error) => return Err(error),
            };
            stalled = if self.acknowledged > before { 0 } else { stalled + 1 };
            if stalled == STALLED_CHUNKS_MAX {
                return Err(error.unwrap_or(PeerError::Timeout));
            }
        }
    }

    async fn send_chunk(&self, peer: &Peer) -> Result<ChunkResponse, PeerError> {
        let from = usize::try_from(self.acknowledged).expect("the snapshot is in memory");
        let end = self.data.len().min(from + CHUNK_BYTES_MAX);
        assert!(from < end || self.data.is_empty(), "a chunk carries data");
        let data = self.data.slice(from..end);
        let chunk = Chunk {
            header: self.header.clone(),
            offset: self.acknowledged,
            checksum: crc32fast::hash(&data),
            data,
        };
        let timeout = if end == self.data.len() { INSTALL_TIMEOUT } else { CHUNK_TIMEOUT };
        let response = peer.call(TrafficClass::Snapshot, chunk.encode(), timeout).await?;
        ChunkResponse::decode(response)
            .map_err(|malformed| PeerError::Rejected { reason: malformed.to_string() })
    }
}

#[cfg(test)]
mod tests;
