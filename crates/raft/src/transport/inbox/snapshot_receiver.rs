//! Receives snapshots. One task per sender collects the chunks and installs the snapshot once it is complete.

use std::{sync::Arc, time::Duration};

use bytes::BytesMut;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time,
};

use super::{IncomingRequest, RejectionReason};
use crate::{
    engine::entry::{Snapshot, Types, Vote},
    storage::apply::Adapter,
    transport::{
        network::SNAPSHOT_BYTES_MAX,
        rpc::{self, Chunk, ChunkResponse, Request, SequenceId, SnapshotHeader},
    },
};

/// A partial transfer is discarded after being idle for this long.
const IDLE: Duration = Duration::from_secs(30);

/// Processes the snapshots from one sender.
pub(super) struct SnapshotReceiver {
    raft: openraft::Raft<Types, Adapter>,
    queue: mpsc::Receiver<IncomingRequest>,
    transfers: Arc<Semaphore>,
    current: Option<ReceivedSnapshot>,
    /// The last installed transfer, remembered in order to recognize duplicate chunks.
    installed: Option<(SequenceId, Vote)>,
}

/// A partially received snapshot. It has no effect until it is complete.
struct ReceivedSnapshot {
    header: SnapshotHeader,
    data: BytesMut,
    _slot: OwnedSemaphorePermit,
}

impl SnapshotReceiver {
    pub(super) fn new(
        raft: openraft::Raft<Types, Adapter>,
        queue: mpsc::Receiver<IncomingRequest>,
        transfers: Arc<Semaphore>,
    ) -> Self {
        Self { raft, queue, transfers, current: None, installed: None }
    }

    pub(super) async fn run(mut self) {
        while let Ok(Some(request)) = time::timeout(IDLE, self.queue.recv()).await {
            let chunk = match Request::decode(rpc::joined(&request.message.body)) {
                Ok(Request::SnapshotChunk(chunk)) => chunk,
                Ok(_) => {
                    request.reject("wrong traffic class for this request").await;
                    continue;
                }
                Err(malformed) => {
                    request.reject(malformed.0).await;
                    continue;
                }
            };
            match self.take(chunk).await {
                Ok(response) => request.respond(response.encode()).await,
                Err(reason) => request.reject(reason.0).await,
            }
        }
    }

    async fn take(&mut self, chunk: Chunk) -> Result<ChunkResponse, RejectionReason> {
        let transfer = chunk.header.transfer;
        if let Some((installed, vote)) = self.installed
            && installed == transfer
        {
            return Ok(ChunkResponse::Installed { vote });
        }
        match &self.current {
            Some(current) if current.header == chunk.header => (),
            Some(current) if !transfer.replaces(current.header.transfer) => {
                return Err(RejectionReason("the transfer has been superseded"));
            }
            Some(_) | None if chunk.offset > 0 => return Ok(ChunkResponse::Restart),
            Some(_) | None => self.begin(chunk.header.clone())?,
        }
        let current = self.current.as_mut().expect("the transfer was started above");
        current.add(&chunk);
        let received = current.data.len() as u64;
        if received < chunk.header.total_bytes {
            return Ok(ChunkResponse::Received { next: received });
        }
        self.install().await
    }

    fn begin(&mut self, header: SnapshotHeader) -> Result<(), RejectionReason> {
        if header.total_bytes > SNAPSHOT_BYTES_MAX {
            return Err(RejectionReason("the snapshot is too large"));
        }
        // Release the previous transfer's slot first.
        self.current = None;
        let slot = self.transfers.clone().try_acquire_owned();
        let slot = slot.map_err(|_| RejectionReason("this node is already receiving too many snapshots"))?;
        // Grow the buffer as data arrives instead of trusting the sender's total.
        self.current = Some(ReceivedSnapshot { header, data: BytesMut::new(), _slot: slot });
        Ok(())
    }

    async fn install(&mut self) -> Result<ChunkResponse, RejectionReason> {
        let received = self.current.take().expect("a complete snapshot must be installed");
        let ReceivedSnapshot { header, data, _slot } = received;
        assert_eq!(data.len() as u64, header.total_bytes, "a snapshot is installed whole");
        // Verify before installing, because the install discards the current state.
        if crc32fast::hash(&data) != header.checksum {
            return Ok(ChunkResponse::Restart);
        }
        let snapshot = Snapshot { meta: header.meta, snapshot: data.freeze() };
        let installed = self.raft.install_full_snapshot(header.vote, snapshot).await;
        let vote = installed.map_err(|_| RejectionReason("the group has stopped"))?.vote;
        // The snapshot is now durable. A duplicate of the last chunk must not restart the transfer.
        self.installed = Some((header.transfer, vote));
        Ok(ChunkResponse::Installed { vote })
    }
}

impl ReceivedSnapshot {
    /// Appends the chunk if it is intact and next in sequence. Otherwise ignores it, and the response shows the sender
    /// where to resume.
    fn add(&mut self, chunk: &Chunk) {
        let is_next = chunk.offset == self.data.len() as u64;
        if is_next && crc32fast::hash(&chunk.data) == chunk.checksum {
            self.data.extend_from_slice(&chunk.data);
        }
    }
}
