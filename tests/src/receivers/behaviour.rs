//! Receiver behaviors and the responses that they produce.

use std::time::Duration;

use tokio::time::sleep;

use super::http::Connection;
use crate::{
    ledger::{EventName, Outcome},
    rng::SharedRng,
};

/// The key whose events [`Behaviour::Rejects`] always rejects.
const REJECTED_KEY: u32 = 0;
/// The delay between the fragments of a fragmented response.
const DRIP: Duration = Duration::from_millis(2);
const LARGE_RESPONSE_BYTES: usize = 1 << 20;

/// How a receiver handles requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behaviour {
    AcceptsAll,
    /// Responds after 10 to 100 ms.
    Slow,
    /// Responds with a 1 MiB body.
    LargeResponse,
    /// Responds with 503 to half of the requests.
    Unavailable,
    /// Never responds to 3% of the requests.
    Hangs,
    /// Responds in fragments, using each kind of HTTP/1 message framing.
    Drips,
    /// Resets the connection for 20% of the requests, half of them after accepting the events.
    Resets,
    /// Accepts everything, but responds with 500 to 30% of the requests.
    Lies,
    /// Receives batches, and responds with 503 to 20% of them.
    AcceptsBatches,
    /// Accepts `per_second` events per second, and responds to the rest with 429 and `Retry-After: 1`.
    Throttles {
        per_second: u32,
    },
    /// Permanently rejects one key, and responds with 410 to everything for one second in every ten.
    Rejects,
}

impl Behaviour {
    /// Returns `true` if this receiver never accepts `event`.
    #[must_use]
    pub fn always_rejects(self, event: EventName) -> bool {
        self == Self::Rejects && event.key == REJECTED_KEY
    }

    pub(super) fn reply(self, events: &[EventName], at: Duration, rng: &SharedRng) -> Reply {
        match self {
            Self::Slow => Reply::Late { after: Duration::from_millis(10 + rng.below(91)) },
            Self::LargeResponse => Reply::Large,
            Self::Unavailable if rng.chance(50) => Reply::Fail { status: 503 },
            Self::Hangs if rng.chance(3) => Reply::Hang,
            Self::Drips => Reply::Drip { variant: rng.below(4) },
            Self::Resets if rng.chance(20) => Reply::Reset { accepts: rng.chance(50) },
            Self::Lies if rng.chance(30) => Reply::Lie,
            Self::AcceptsBatches if rng.chance(20) => Reply::Fail { status: 503 },
            Self::Rejects if at.as_secs() % 10 == 9 => Reply::Fail { status: 410 },
            Self::Rejects if events.iter().any(|event| self.always_rejects(*event)) => Reply::Reject,
            _ => Reply::Accept,
        }
    }
}

/// The reply to one request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reply {
    Accept,
    Late { after: Duration },
    Large,
    Drip { variant: u64 },
    Lie,
    Fail { status: u16 },
    Reject,
    Throttle,
    Hang,
    Reset { accepts: bool },
}

impl Reply {
    pub(super) fn outcome(self) -> Outcome {
        match self {
            Self::Accept | Self::Late { .. } | Self::Large | Self::Drip { .. } => Outcome::Accepted,
            Self::Lie | Self::Reset { accepts: true } => Outcome::AcceptedUnconfirmed,
            Self::Reject => Outcome::Rejected,
            Self::Fail { .. } | Self::Throttle | Self::Hang | Self::Reset { accepts: false } => {
                Outcome::Failed
            }
        }
    }

    /// Sends the response. Returns `true` if the connection can be reused.
    pub(super) async fn send(self, connection: &mut Connection, rng: &SharedRng) -> anyhow::Result<bool> {
        match self {
            Self::Accept => connection.status(200, "").await?,
            Self::Late { after } => {
                sleep(after).await;
                connection.status(200, "").await?;
            }
            Self::Large => {
                let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {LARGE_RESPONSE_BYTES}\r\n\r\n");
                connection.write(head.as_bytes()).await?;
                connection.write(&vec![b'x'; LARGE_RESPONSE_BYTES]).await?;
            }
            Self::Drip { variant } => return drip(connection, variant, rng).await,
            Self::Lie => connection.status(500, "").await?,
            Self::Fail { status } => connection.status(status, "").await?,
            Self::Reject => connection.status(422, "").await?,
            Self::Throttle => connection.status(429, "retry-after: 1\r\n").await?,
            Self::Hang => {
                connection.wait_for_end().await?;
                return Ok(false);
            }
            Self::Reset { .. } => {
                connection.reset()?;
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Sends a success response in fragments. Returns `true` if the connection can be reused.
async fn drip(connection: &mut Connection, variant: u64, rng: &SharedRng) -> anyhow::Result<bool> {
    let (response, keep_alive) = match variant {
        0 => (
            "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nlink: </a>\r\n\r\n\
             HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok",
            true,
        ),
        1 => (
            "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\ntrailer: x-sum\r\n\r\n\
             2\r\nok\r\n3;of=3\r\nay!\r\n0\r\nx-sum: 5\r\n\r\n",
            true,
        ),
        2 => ("HTTP/1.0 200 OK\r\nserver: old\r\n\r\nuntil the end", false),
        _ => ("HTTP/1.1 204 No Content\r\nx-empty:\r\n\r\n", true),
    };
    let mut rest = response.as_bytes();
    while !rest.is_empty() {
        let piece = rest.len().min(usize::try_from(1 + rng.below(40))?);
        connection.write(&rest[..piece]).await?;
        rest = &rest[piece..];
        sleep(DRIP).await;
    }
    Ok(keep_alive)
}
