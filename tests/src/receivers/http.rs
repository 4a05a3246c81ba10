//! The subset of HTTP/1 that is needed to receive the node's webhooks.

use anyhow::{Context, bail, ensure};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::ledger::EventName;

const HEAD_END: &[u8] = b"\r\n\r\n";
const REQUEST_BYTES_MAX: usize = 8 << 20;

pub(super) struct Connection {
    stream: TcpStream,
    /// Bytes that have been received but not parsed yet.
    buffer: Vec<u8>,
}

pub(super) struct Request {
    pub(super) path: String,
    pub(super) body: Vec<u8>,
}

impl Connection {
    pub(super) fn new(stream: TcpStream) -> Self {
        Self { stream, buffer: Vec::new() }
    }

    /// Reads the next request, or returns `None` if the peer closed the connection.
    pub(super) async fn read(&mut self) -> anyhow::Result<Option<Request>> {
        let head_bytes = loop {
            if let Some(end) = self.buffer.windows(HEAD_END.len()).position(|window| window == HEAD_END) {
                break end + HEAD_END.len();
            }
            if !self.receive().await? {
                return Ok(None);
            }
        };
        let head = String::from_utf8(self.buffer.drain(..head_bytes).collect())?;
        let path = head.split(' ').nth(1).context("a path")?.to_owned();
        let lines = head.lines().filter_map(|line| line.split_once(':'));
        let length = lines.clone().find(|(name, _)| name.eq_ignore_ascii_case("content-length"));
        let length = length.map_or(Ok(0), |(_, value)| value.trim().parse::<usize>())?;
        while self.buffer.len() < length {
            ensure!(self.receive().await?, "the request ended early");
        }
        Ok(Some(Request { path, body: self.buffer.drain(..length).collect() }))
    }

    /// Reads more data. Returns `false` at the end of the stream.
    async fn receive(&mut self) -> anyhow::Result<bool> {
        ensure!(self.buffer.len() <= REQUEST_BYTES_MAX, "the request is too large");
        Ok(self.stream.read_buf(&mut self.buffer).await? > 0)
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        Ok(self.stream.write_all(bytes).await?)
    }

    /// Sends a response without a body. Each line in `headers` must end with CRLF.
    pub(super) async fn status(&mut self, status: u16, headers: &str) -> anyhow::Result<()> {
        self.write(format!("HTTP/1.1 {status} Said\r\n{headers}content-length: 0\r\n\r\n").as_bytes()).await
    }

    /// Discards input until the peer closes the connection.
    pub(super) async fn wait_for_end(&mut self) -> anyhow::Result<()> {
        while self.receive().await? {
            self.buffer.clear();
        }
        Ok(())
    }

    /// Makes the connection close with a TCP reset when it is dropped.
    pub(super) fn reset(&self) -> anyhow::Result<()> {
        Ok(self.stream.set_zero_linger()?)
    }
}

/// Returns the names of the events in a body, which is either one event or an array of events.
pub(super) fn events(body: &[u8]) -> anyhow::Result<Vec<EventName>> {
    let name = |event: &serde_json::Value| event["id"].as_str().context("an id")?.parse();
    match serde_json::from_slice(body)? {
        serde_json::Value::Array(events) => events.iter().map(name).collect(),
        event @ serde_json::Value::Object(_) => Ok(vec![name(&event)?]),
        other => bail!("expected an event or an array of events, got {other}"),
    }
}
