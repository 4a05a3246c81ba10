//! Queries for state that exists only in another node's memory.
//!
//! Each query has its own connection, so it never delays replication and works without a quorum. The request is a topic
//! and a body, and the response is a body. A body is prefixed with its length.

use std::{collections::BTreeMap, io, sync::Arc};

use parking_lot::RwLock;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::Semaphore,
};

/// The limit on this node's concurrent queries, which leaves most of a peer's connection slots free.
const QUERIES_MAX: usize = 16;
const BODY_BYTES_MAX: u32 = 16 << 20;

/// The subject of a query, which selects its handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum QueryTopic {
    /// The state of the node's replicas.
    Replicas = 0,
    /// The delivery failures in the partitions that the node leads.
    DeliveryFailures = 1,
}

type Handler = Arc<dyn Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync>;

/// The handlers for incoming queries, and the permits for outgoing ones.
pub(super) struct PeerQueries {
    /// Keyed by topic number.
    pub(super) handlers: RwLock<BTreeMap<u8, Handler>>,
    pub(super) permits: Semaphore,
}

impl PeerQueries {
    pub(super) fn new() -> Self {
        Self { handlers: RwLock::default(), permits: Semaphore::new(QUERIES_MAX) }
    }

    /// Reads one query and responds to it. Writes nothing if no handler accepts it.
    pub(super) async fn respond(&self, stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<()> {
        let topic = stream.read_u8().await?;
        let request = read_body(stream).await?;
        let handler = self.handlers.read().get(&topic).cloned();
        let Some(response) = handler.and_then(|handler| handler(&request)) else { return Ok(()) };
        write_body(stream, &response).await
    }
}

/// Sends one query and returns the response.
pub(super) async fn send(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    topic: QueryTopic,
    request: &[u8],
) -> io::Result<Vec<u8>> {
    stream.write_u8(topic as u8).await?;
    write_body(stream, request).await?;
    read_body(stream).await
}

async fn write_body(stream: &mut (impl AsyncWrite + Unpin), body: &[u8]) -> io::Result<()> {
    let length = u32::try_from(body.len()).map_err(io::Error::other)?;
    stream.write_u32_le(length).await?;
    stream.write_all(body).await?;
    stream.flush().await
}

async fn read_body(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = stream.read_u32_le().await?;
    if length > BODY_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the query body is too long"));
    }
    let mut body = vec![0; length as usize];
    stream.read_exact(&mut body).await?;
    Ok(body)
}
