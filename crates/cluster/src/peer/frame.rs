//! Message framing. A frame consists of a length prefix, a header and a body. The length excludes the prefix itself.

use std::io;

use fanfare_codec::{Malformed, Reader, Writer};
use fanfare_log::Payload;
use fanfare_model::{PartitionId, ReplicaId, Stream};
use fanfare_raft::{GroupId, Message, MessageKind};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The header contains the group, sender, recipient, message kind and correlation id.
const HEAD_BYTES: usize = 3 + 8 + 8 + 1 + 8;
/// Well above anything that `raft` sends: an append holds up to 2 MiB or a single larger entry, and a snapshot chunk
/// holds 1 MiB.
const BODY_BYTES_MAX: usize = 32 << 20;

/// The stream number that identifies the catalog group.
const CATALOG: u8 = 0;

const REQUEST: u8 = 0;
const RESPONSE: u8 = 1;
const REJECTION: u8 = 2;

/// Writes a message without concatenating the parts of its body.
pub(super) async fn write(to: &mut (impl AsyncWrite + Unpin), message: &Message) -> io::Result<()> {
    let Message { group, from, to: recipient, kind, correlation, body } = message;
    let length = u32::try_from(HEAD_BYTES + body.len()).map_err(|_| malformed("message is too long"))?;
    let (stream, index) = match *group {
        GroupId::Catalog => (CATALOG, 0),
        GroupId::Partition(PartitionId { stream, index }) => (stream.number(), index),
    };
    let kind = match kind {
        MessageKind::Request => REQUEST,
        MessageKind::Response => RESPONSE,
        MessageKind::Rejection => REJECTION,
    };
    let mut head = Writer::with_capacity(4 + HEAD_BYTES);
    head.u32(length).u8(stream).u16(index).u64(from.0).u64(recipient.0).u8(kind).u64(*correlation);
    to.write_all(&head.finish()).await?;
    for part in body.parts() {
        to.write_all(part).await?;
    }
    Ok(())
}

/// Reads the next message. Returns `None` if the peer closed the connection between messages.
pub(super) async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Message>> {
    let mut length = [0; 4];
    if from.read(&mut length[..1]).await? == 0 {
        return Ok(None);
    }
    from.read_exact(&mut length[1..]).await?;
    let length = u32::from_le_bytes(length) as usize;
    let body_bytes = length.checked_sub(HEAD_BYTES).filter(|bytes| *bytes <= BODY_BYTES_MAX);
    let body_bytes = body_bytes.ok_or_else(|| malformed("invalid message length"))?;
    let mut head = [0; HEAD_BYTES];
    from.read_exact(&mut head).await?;
    let mut body = vec![0; body_bytes];
    from.read_exact(&mut body).await?;
    decode(&head, body).map(Some).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

fn decode(head: &[u8], body: Vec<u8>) -> Result<Message, Malformed> {
    let mut fields = Reader::new(head, "message");
    let (number, index) = (fields.u8()?, fields.u16()?);
    let group = match Stream::ALL.into_iter().find(|stream| stream.number() == number) {
        Some(stream) => GroupId::Partition(PartitionId { stream, index }),
        None if (number, index) == (CATALOG, 0) => GroupId::Catalog,
        None => return Err(Malformed("message group")),
    };
    let (from, to) = (ReplicaId(fields.u64()?), ReplicaId(fields.u64()?));
    let kind = match fields.u8()? {
        REQUEST => MessageKind::Request,
        RESPONSE => MessageKind::Response,
        REJECTION => MessageKind::Rejection,
        _ => return Err(Malformed("message kind")),
    };
    let correlation = fields.u64()?;
    fields.finish()?;
    Ok(Message { group, from, to, kind, correlation, body: Payload::new(vec![body.into()]) })
}

fn malformed(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(group: GroupId, kind: MessageKind, parts: &[&'static [u8]]) -> Message {
        let body = Payload::new(parts.iter().map(|part| (*part).into()).collect());
        Message { group, from: ReplicaId(1), to: ReplicaId(u64::MAX), kind, correlation: 1 << 40, body }
    }

    #[tokio::test]
    async fn messages_round_trip() {
        let sent = [
            message(GroupId::Catalog, MessageKind::Request, &[b"vote"]),
            message(
                GroupId::Partition(PartitionId::events(65_535)),
                MessageKind::Response,
                &[b"of", b"", b"parts"],
            ),
            message(GroupId::Partition(PartitionId::dead_letters(2)), MessageKind::Rejection, &[]),
        ];
        let mut wire = Vec::new();
        for message in &sent {
            write(&mut wire, message).await.unwrap();
        }
        let mut from = &wire[..];
        for sent in &sent {
            let read = read(&mut from).await.unwrap().expect("another message follows");
            let header = |message: &Message| {
                (message.group, message.from, message.to, message.kind, message.correlation)
            };
            assert_eq!(header(&read), header(sent));
            assert_eq!(read.body.parts().concat(), sent.body.parts().concat());
        }
        assert!(read(&mut from).await.unwrap().is_none());
        let first_bytes = 4 + HEAD_BYTES + sent[0].body.len();
        for cut in 1..first_bytes {
            let mut from = &wire[..cut];
            assert!(read(&mut from).await.is_err(), "cut at {cut}");
        }
    }

    #[tokio::test]
    async fn invalid_lengths_and_kinds_are_rejected() {
        let mut wire = Vec::new();
        write(&mut wire, &message(GroupId::Catalog, MessageKind::Request, &[])).await.unwrap();
        for (at, byte) in [(0, 5), (3, 255), (4, 200), (5, 1), (23, 3)] {
            let mut wire = wire.clone();
            wire[at] = byte;
            assert!(read(&mut &wire[..]).await.is_err(), "byte {at}");
        }
    }
}
