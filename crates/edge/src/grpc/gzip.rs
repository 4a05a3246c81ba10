//! Decompresses gzip-compressed request messages before they reach a service.
//!
//! tonic can do this too, but its buffers would not count against the listener's memory budget. A few kilobytes on each
//! open stream could then occupy megabytes.

use axum::{
    BoxError,
    body::{Body, BodyDataStream},
    extract::{Request, State},
    middleware::Next,
    response::Response,
};
use bytes::{Buf, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http::HeaderValue;
use tonic::Status;

use crate::{
    body::{ReleaseMemory, ReserveMemory, decompress, too_large},
    problem::Problem,
};

const ENCODING: &str = "grpc-encoding";
/// The length of the prefix of a message: a compression flag and a 32-bit length.
const PREFIX_BYTES: usize = 5;
const COMPRESSED: u8 = 1;

/// The middleware. `bytes_max` limits each message, both before and after decompression.
pub(super) async fn accept(State(bytes_max): State<usize>, request: Request, next: Next) -> Response {
    let Some(encoding) = request.headers().get(ENCODING) else { return next.run(request).await };
    let request = if encoding == "gzip" { decompressed(request, bytes_max) } else { request };
    let mut response = next.run(request).await;
    response.headers_mut().insert("grpc-accept-encoding", HeaderValue::from_static("gzip,identity"));
    response
}

fn decompressed(request: Request, bytes_max: usize) -> Request {
    let (mut parts, body) = request.into_parts();
    parts.headers.remove(ENCODING);
    let messages = Messages {
        chunks: body.into_data_stream(),
        buffer: BytesMut::new(),
        bytes_max,
        reserve: parts.extensions.remove(),
        release: parts.extensions.remove(),
        reserved_bytes: 0,
        retained_bytes: 0,
    };
    let messages = stream::try_unfold(messages, async |mut messages| {
        Ok::<_, BoxError>(messages.next().await?.map(|message| (message, messages)))
    });
    Request::from_parts(parts, Body::from_stream(messages))
}

/// Reads the messages of a request body.
struct Messages {
    chunks: BodyDataStream,
    /// The bytes that have arrived but have not been returned.
    buffer: BytesMut,
    bytes_max: usize,
    reserve: Option<ReserveMemory>,
    release: Option<ReleaseMemory>,
    /// The memory reserved for the previous message.
    reserved_bytes: usize,
    /// The size of the largest earlier message. It stays reserved, because tonic's buffer never shrinks.
    retained_bytes: usize,
}

impl Messages {
    /// Returns the next message, uncompressed and with its prefix.
    async fn next(&mut self) -> Result<Option<Bytes>, BoxError> {
        if let Some(release) = &self.release {
            let previous_bytes = std::mem::take(&mut self.reserved_bytes);
            release.0(previous_bytes.min(self.retained_bytes));
            self.retained_bytes = previous_bytes.max(self.retained_bytes);
        }
        loop {
            if let Some(message) = self.take_message().await.map_err(Status::from)? {
                return Ok(Some(message));
            }
            match self.chunks.next().await {
                Some(chunk) => self.buffer.extend_from_slice(&chunk?),
                // Pass an incomplete message on, so that the service reports it.
                None => return Ok(Some(self.buffer.split().freeze()).filter(|rest| !rest.is_empty())),
            }
        }
    }

    /// Removes the first message from the buffer, if all of it has arrived.
    async fn take_message(&mut self) -> Result<Option<Bytes>, Problem> {
        let Some(mut prefix) = self.buffer.get(..PREFIX_BYTES) else { return Ok(None) };
        let (flag, length) = (prefix.get_u8(), prefix.get_u32() as usize);
        if length > self.bytes_max {
            return Err(too_large(self.bytes_max));
        }
        if self.buffer.len() < PREFIX_BYTES + length {
            return Ok(None);
        }
        let message = self.buffer.split_to(PREFIX_BYTES + length).freeze();
        if self.buffer.is_empty() {
            // An idle stream must not keep the allocation of its largest message.
            self.buffer = BytesMut::new();
        }
        if flag != COMPRESSED {
            return Ok(Some(message));
        }
        let content = decompress(&message[PREFIX_BYTES..], self.bytes_max, self.reserve.as_ref()).await?;
        self.reserved_bytes = content.len();
        let length = u32::try_from(content.len()).map_err(|_| too_large(self.bytes_max))?;
        Ok(Some([&[0][..], &length.to_be_bytes(), &content].concat().into()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use http_body_util::BodyExt;

    use super::*;
    use crate::tests::compression::framed;

    const BYTES_MAX: usize = 200_000;

    fn request(bytes: &[u8], chunk_bytes: usize) -> Request {
        let chunks: Vec<_> =
            bytes.chunks(chunk_bytes).map(|chunk| Ok::<_, BoxError>(chunk.to_vec())).collect();
        Request::new(Body::from_stream(stream::iter(chunks)))
    }

    #[tokio::test]
    async fn compressed_and_plain_messages_can_alternate_regardless_of_chunks() {
        let contents = [&b"first"[..], b"second", b"", &[7; 1000]];
        let mut sent = [true, false, true, true]
            .into_iter()
            .zip(contents)
            .flat_map(|(gzip, content)| framed(gzip, content))
            .collect::<Vec<_>>();
        let mut expected = [false; 4]
            .into_iter()
            .zip(contents)
            .flat_map(|(gzip, content)| framed(gzip, content))
            .collect::<Vec<_>>();
        // An incomplete prefix.
        sent.push(1);
        expected.push(1);
        for chunk_bytes in 1..=sent.len() {
            let body = decompressed(request(&sent, chunk_bytes), BYTES_MAX).into_body();
            assert_eq!(body.collect().await.unwrap().to_bytes(), expected);
        }
    }

    #[tokio::test]
    async fn a_stream_holds_memory_for_its_current_and_its_largest_message() {
        let used = Arc::new(AtomicUsize::new(0));
        let (reserved, released) = (used.clone(), used.clone());
        let mut request = request(&framed(true, &vec![0; BYTES_MAX]).repeat(3), usize::MAX);
        request.extensions_mut().insert(ReserveMemory(Arc::new(move |bytes| {
            reserved.fetch_add(bytes, Ordering::Relaxed);
            Ok(())
        })));
        request.extensions_mut().insert(ReleaseMemory(Arc::new(move |bytes| {
            released.fetch_sub(bytes, Ordering::Relaxed);
        })));
        let mut body = decompressed(request, BYTES_MAX).into_body();
        for expected in [BYTES_MAX, 2 * BYTES_MAX, 2 * BYTES_MAX] {
            body.frame().await.unwrap().unwrap();
            assert_eq!(used.load(Ordering::Relaxed), expected);
        }
        assert!(body.frame().await.is_none());
        assert_eq!(used.load(Ordering::Relaxed), BYTES_MAX);
    }
}
