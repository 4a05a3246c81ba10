//! Reads HTTP request bodies within a size limit, decompressing them if necessary.

use std::{
    error::Error,
    io::{self, Write},
};

use axum::body::Body;
use bytes::Bytes;
use flate2::write::MultiGzDecoder;
use http::{HeaderMap, header, request::Parts};
use http_body_util::{BodyExt, LengthLimitError, Limited};

use crate::problem::{Condition, Problem};

/// Decompression yields to other tasks after this much input. The size of the output does not bound the work, because
/// each empty block takes only ten bits and rebuilds the Huffman tables. One step produces at most about 1 MiB.
const DECOMPRESSION_STEP_BYTES: usize = 1 << 10;

/// A request extension that reserves more of the listener's memory budget until the response is ready.
#[derive(Clone)]
pub(crate) struct ReserveMemory(
    pub(crate) std::sync::Arc<dyn Fn(usize) -> Result<(), Problem> + Send + Sync>,
);

/// An extension of streaming requests that returns memory from [`ReserveMemory`] before the stream ends.
#[derive(Clone)]
pub(crate) struct ReleaseMemory(pub(crate) std::sync::Arc<dyn Fn(usize) + Send + Sync>);

/// Returns the request's media type in lower case, without parameters. It is empty if there is no `Content-Type`.
pub(crate) fn media_type(headers: &HeaderMap) -> String {
    let content_type =
        headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// Returns true if the request's content type is gRPC with protobuf messages.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE).map(http::HeaderValue::as_bytes).unwrap_or_default();
    let media_type = content_type.split(|byte| *byte == b';').next().unwrap_or_default();
    matches!(media_type, b"application/grpc" | b"application/grpc+proto")
}

/// Reads the whole body. `bytes_max` limits both the bytes received and the bytes after decompression.
///
/// # Errors
/// If the body is too large, arrives too slowly, or is not encoded as `Content-Encoding` says. The only supported
/// encoding is gzip.
pub(crate) async fn read(request: &Parts, body: Body, bytes_max: usize) -> Result<Bytes, Problem> {
    let encodings = request.headers.get_all(header::CONTENT_ENCODING).iter();
    let is_gzip = match Vec::from_iter(encodings.map(|name| name.as_bytes().to_ascii_lowercase())).as_slice()
    {
        [] => false,
        [name] if name == b"identity" => false,
        [name] if name == b"gzip" || name == b"x-gzip" => true,
        _ => return Err(Problem::unsupported("Content-Encoding", "must be gzip, or be omitted")),
    };
    let received = Limited::new(body, bytes_max).collect().await;
    let received = received.map_err(|error| receive_failed(&*error, bytes_max))?.to_bytes();
    if is_gzip { decompress(&received, bytes_max, request.extensions.get()).await } else { Ok(received) }
}

/// Decompresses gzip data of up to `bytes_max` bytes, reserving memory as the output grows.
pub(crate) async fn decompress(
    compressed: &[u8],
    bytes_max: usize,
    reserve: Option<&ReserveMemory>,
) -> Result<Bytes, Problem> {
    let mut reserved_bytes = 0;
    let mut grow_to = |size_bytes: usize| -> Result<(), Problem> {
        if size_bytes > bytes_max {
            return Err(too_large(bytes_max));
        }
        let added = size_bytes - std::mem::replace(&mut reserved_bytes, size_bytes);
        reserve.map_or(Ok(()), |reserve| reserve.0(added))
    };
    let mut decoder = MultiGzDecoder::new(Vec::<u8>::new());
    for step in compressed.chunks(DECOMPRESSION_STEP_BYTES) {
        decoder.write_all(step).map_err(not_gzip)?;
        grow_to(decoder.get_ref().len())?;
        tokio::task::yield_now().await;
    }
    let body = decoder.finish().map_err(not_gzip)?;
    grow_to(body.len())?;
    Ok(body.into())
}

fn not_gzip(error: io::Error) -> Problem {
    Problem::request(Condition::RequestMalformed, "body", format!("the body is not valid gzip: {error}"))
}

fn receive_failed(error: &(dyn Error + 'static), bytes_max: usize) -> Problem {
    if error.is::<LengthLimitError>() {
        return too_large(bytes_max);
    }
    Problem::find(error).unwrap_or_else(|| {
        Problem::request(
            Condition::RequestMalformed,
            "body",
            "the request body is incomplete: send the request again",
        )
    })
}

pub(crate) fn too_large(bytes_max: usize) -> Problem {
    let message =
        format!("the body is larger than {bytes_max} bytes when uncompressed: send a smaller request");
    Problem::request(Condition::RequestTooLarge, "body", message)
}
