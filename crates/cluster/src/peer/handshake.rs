//! The first words on a connection: both ends say who they are, and refuse a stranger with the reason.

use std::{io, sync::Arc};

use fanfare_codec::{Malformed, Reader, Writer};
use fanfare_environment::MajorityClock;
use fanfare_log::{ClusterMember, Identity};
use fanfare_raft::TrafficClass;
use parking_lot::RwLock;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::{
    founders::{FounderStanding, Founders},
    roster::Roster,
};

/// Sent first, so that anything else that connects is told apart.
const MAGIC: [u8; 8] = *b"\x89fanfare";
/// Format of the handshake and of all that follows on the connection.
const VERSION: u16 = 2;
const GREETING_BYTES: usize = 8 + 2 + 1;
const HELLO_BYTES: usize = IDENTITY_BYTES + 8 + 8;
const IDENTITY_BYTES: usize = 16 + 8 + 16;
/// In the place of a traffic class: the question how far the node belongs to a cluster.
const INQUIRY: u8 = 0xff;
/// In the place of a traffic class: the question of an empty node for the place that it is expected in.
const PLACE: u8 = 0xfe;
/// Longest list of first nodes, and longest address.
const TEXT_BYTES_MAX: usize = 4096;

const ACCEPTED: u8 = 0xf0;
const REFUSED: u8 = 0xf1;
const REASON_BYTES_MAX: usize = 512;

/// Introduces this node.
#[derive(Clone)]
pub(super) struct Handshake {
    pub(super) standing: Arc<RwLock<FounderStanding>>,
    /// None of a node that was told its identity.
    pub(super) founders: Option<Arc<Founders>>,
    pub(super) roster: Arc<RwLock<Roster>>,
    pub(super) clock: Arc<MajorityClock>,
}

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionPurpose {
    /// Node `node` is going to send messages of this class.
    Peer { node: u64, class: TrafficClass },
    /// An inquiry, which is answered.
    Inquiry,
}

/// The reason why there is no connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("there is no peer port of a Fanfare node, or one of an incompatible version")]
    Foreign,
    /// For the operators of both nodes.
    #[error("{0}")]
    Refused(String),
}

impl From<Malformed> for HandshakeError {
    fn from(_: Malformed) -> Self {
        Self::Foreign
    }
}

/// Introduction of the dialling end.
struct Hello {
    from: Identity,
    /// The node that it means to speak to.
    to: u64,
    unix_ms: u64,
}

impl Handshake {
    /// The identity of this node, if it has one.
    pub(super) fn own(&self) -> Option<Identity> {
        match *self.standing.read() {
            FounderStanding::Empty => None,
            FounderStanding::Member(own) | FounderStanding::Founded(own) => Some(own),
        }
    }

    /// Asks founder `to`, at the other end of `stream`, how far it belongs to a cluster.
    pub(super) async fn inquire(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        to: u64,
    ) -> Result<FounderStanding, HandshakeError> {
        let founders = self.founders.as_ref().map(|founders| founders.text()).unwrap_or_default();
        let length = u16::try_from(founders.len()).map_err(|_| HandshakeError::Foreign)?;
        let mut question = Writer::new();
        question.bytes(&MAGIC).u16(VERSION).u8(INQUIRY).u64(to).u16(length).bytes(founders.as_bytes());
        stream.write_all(&question.finish()).await?;
        stream.flush().await?;
        read_acceptance(stream).await?;
        let mut answer = [0; 1 + IDENTITY_BYTES];
        stream.read_exact(&mut answer).await?;
        let mut fields = Reader::new(&answer, "answer to an inquiry");
        match (fields.u8()?, take_identity(&mut fields)?) {
            (0, _) => Ok(FounderStanding::Empty),
            (1, theirs) => Ok(FounderStanding::Member(theirs)),
            (2, theirs) => Ok(FounderStanding::Founded(theirs)),
            _ => Err(HandshakeError::Foreign),
        }
    }

    async fn answer_inquiry(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> Result<(), HandshakeError> {
        let (to, theirs) = (stream.read_u64_le().await?, read_text(stream).await?);
        let standing = *self.standing.read();
        let own = self.founders.as_ref().map(|founders| (founders.number(), founders.text()));
        let checked = match (standing, own) {
            // A node in a lost founder's place answers for that one, or the last founder could never be replaced.
            (FounderStanding::Founded(own), _) if own.node != to && Founders::is_founder(own.node) => {
                Err(wrong_address(own.node, to))
            }
            (FounderStanding::Founded(_), _) | (_, None) => Ok(()),
            (_, Some((_, list))) if list != theirs => Err(HandshakeError::Refused(format!(
                "it lists {list} as the first nodes, and the other {theirs}: give all of them one list"
            ))),
            (_, Some((Some(number), _))) if number != to => Err(wrong_address(number, to)),
            (_, Some(_)) => Ok(()),
        };
        let mut answer = Writer::new();
        if !put_refusal(&mut answer, &checked) {
            let (kind, identity) = match standing {
                FounderStanding::Empty => (0, Identity { cluster: [0; 16], node: 0, incarnation: [0; 16] }),
                FounderStanding::Member(own) => (1, own),
                FounderStanding::Founded(own) => (2, own),
            };
            put_identity(answer.u8(ACCEPTED).u8(kind), identity);
        }
        stream.write_all(&answer.finish()).await?;
        stream.flush().await?;
        checked
    }

    /// Tells an empty node its place, if an operator has given it one.
    async fn answer_place(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> Result<(), HandshakeError> {
        let address = read_text(stream).await?;
        let place = self.roster.read().place_at(&address);
        let found = match (*self.standing.read(), place) {
            (FounderStanding::Founded(own), Some(node)) => Ok((own.cluster, node)),
            _ => Err(HandshakeError::Refused(format!("no node is expected at {address}"))),
        };
        let mut answer = Writer::new();
        if !put_refusal(&mut answer, &found)
            && let Ok((cluster, node)) = &found
        {
            answer.u8(ACCEPTED).bytes(cluster).u64(*node);
        }
        stream.write_all(&answer.finish()).await?;
        stream.flush().await?;
        Ok(())
    }

    /// Introduces this node to node `to`, at the other end of `stream`.
    pub(super) async fn dial(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        to: u64,
        class: TrafficClass,
    ) -> Result<(), HandshakeError> {
        let own = self.own().ok_or_else(no_member)?;
        let hello = Hello { from: own, to, unix_ms: self.clock.own_unix_ms() };
        stream.write_all(&hello.encode(class)).await?;
        stream.flush().await?;
        read_acceptance(stream).await?;
        let mut answer = [0; IDENTITY_BYTES + 8];
        stream.read_exact(&mut answer).await?;
        let mut fields = Reader::new(&answer, "handshake");
        let (found, unix_ms) = (take_identity(&mut fields)?, fields.u64()?);
        check(own, found, to)?;
        self.clock.hear(to, unix_ms);
        Ok(())
    }

    /// Hears who has connected and why, and answers.
    pub(super) async fn accept(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> Result<ConnectionPurpose, HandshakeError> {
        let mut bytes = [0; GREETING_BYTES];
        stream.read_exact(&mut bytes).await?;
        let class = match decode_greeting(&bytes)? {
            OpeningWords::Peer(class) => class,
            OpeningWords::Inquiry => {
                self.answer_inquiry(stream).await?;
                return Ok(ConnectionPurpose::Inquiry);
            }
            OpeningWords::Place => {
                self.answer_place(stream).await?;
                return Ok(ConnectionPurpose::Inquiry);
            }
        };
        let mut bytes = [0; HELLO_BYTES];
        stream.read_exact(&mut bytes).await?;
        let hello = Hello::decode(&bytes)?;
        let own = self.own().ok_or_else(no_member);
        let checked = own.and_then(|own| {
            if self.roster.read().is_replaced(hello.to) {
                let (old, new) = (hello.to, own.node);
                return Err(HandshakeError::Refused(format!("node {new} has taken the place of node {old}")));
            }
            if hello.to != own.node {
                return Err(wrong_address(own.node, hello.to));
            }
            check(own, hello.from, hello.from.node)?;
            if self.roster.read().is_replaced(hello.from.node) {
                return Err(replaced(hello.from.node));
            }
            Ok(own)
        });
        let mut answer = Writer::new();
        if !put_refusal(&mut answer, &checked)
            && let Ok(own) = &checked
        {
            put_identity(answer.u8(ACCEPTED), *own).u64(self.clock.own_unix_ms());
        }
        stream.write_all(&answer.finish()).await?;
        stream.flush().await?;
        checked?;
        self.clock.hear(hello.from.node, hello.unix_ms);
        Ok(ConnectionPurpose::Peer { node: hello.from.node, class })
    }
}

/// Writes the reason if there is one.
fn put_refusal<T>(answer: &mut Writer, checked: &Result<T, HandshakeError>) -> bool {
    let Err(refusal) = checked else { return false };
    let reason = refusal.to_string();
    let end = reason.floor_char_boundary(REASON_BYTES_MAX);
    let length = u16::try_from(end).expect("reasons are cut short");
    answer.u8(REFUSED).u16(length).bytes(&reason.as_bytes()[..end]);
    true
}

async fn read_acceptance(stream: &mut (impl AsyncRead + Unpin)) -> Result<(), HandshakeError> {
    match stream.read_u8().await? {
        ACCEPTED => Ok(()),
        REFUSED => {
            let length = usize::from(stream.read_u16_le().await?).min(REASON_BYTES_MAX);
            let mut reason = vec![0; length];
            stream.read_exact(&mut reason).await?;
            let reason = String::from_utf8_lossy(&reason);
            Err(HandshakeError::Refused(reason.chars().filter(|symbol| !symbol.is_control()).collect()))
        }
        _ => Err(HandshakeError::Foreign),
    }
}

/// Asks for the place of this node, which is empty and listens at `own`.
pub(super) async fn ask_place(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    own: &str,
) -> Result<ClusterMember, HandshakeError> {
    let length = u16::try_from(own.len()).map_err(|_| HandshakeError::Foreign)?;
    let mut question = Writer::new();
    question.bytes(&MAGIC).u16(VERSION).u8(PLACE).u16(length).bytes(own.as_bytes());
    stream.write_all(&question.finish()).await?;
    stream.flush().await?;
    read_acceptance(stream).await?;
    let mut answer = [0; 16 + 8];
    stream.read_exact(&mut answer).await?;
    let mut fields = Reader::new(&answer, "place in a cluster");
    Ok(ClusterMember { cluster: fields.array()?, node: fields.u64()? })
}

async fn read_text(stream: &mut (impl AsyncRead + Unpin)) -> Result<String, HandshakeError> {
    let length = usize::from(stream.read_u16_le().await?);
    if length > TEXT_BYTES_MAX {
        return Err(HandshakeError::Foreign);
    }
    let mut text = vec![0; length];
    stream.read_exact(&mut text).await?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

fn replaced(node: u64) -> HandshakeError {
    HandshakeError::Refused(format!(
        "node {node} was replaced by another and must not come back: stop it; with an empty data directory it can take the \
         place of a node that is lost"
    ))
}

fn no_member() -> HandshakeError {
    HandshakeError::Refused("the node is no member of a cluster yet".to_owned())
}

fn wrong_address(own: u64, meant: u64) -> HandshakeError {
    HandshakeError::Refused(format!(
        "this address is that of node {own}, not of node {meant}: correct the addresses of the peers"
    ))
}

fn check(own: Identity, found: Identity, expected: u64) -> Result<(), HandshakeError> {
    let refused = |reason: String| Err(HandshakeError::Refused(reason));
    if found.cluster != own.cluster {
        return refused(format!(
            "node {} and node {} belong to different clusters: one of them has a data directory, or an address, of another",
            own.node, found.node
        ));
    }
    if found.node != expected {
        return refused(format!("the address of node {expected} is that of node {}", found.node));
    }
    if found.node == own.node {
        return refused(format!(
            "there are two nodes {expected}: one of them runs on a copy of the other's data"
        ));
    }
    Ok(())
}

/// The purpose of a connection, as its first bytes tell it.
enum OpeningWords {
    /// Messages of this class follow an introduction.
    Peer(TrafficClass),
    Inquiry,
    Place,
}

fn decode_greeting(bytes: &[u8]) -> Result<OpeningWords, Malformed> {
    const FORMAT: &str = "handshake";
    let mut fields = Reader::new(bytes, FORMAT);
    if (fields.array()?, fields.u16()?) != (MAGIC, VERSION) {
        return Err(Malformed(FORMAT));
    }
    match fields.u8()? {
        0 => Ok(OpeningWords::Peer(TrafficClass::Control)),
        1 => Ok(OpeningWords::Peer(TrafficClass::Append)),
        2 => Ok(OpeningWords::Peer(TrafficClass::Snapshot)),
        3 => Ok(OpeningWords::Peer(TrafficClass::Forward)),
        INQUIRY => Ok(OpeningWords::Inquiry),
        PLACE => Ok(OpeningWords::Place),
        _ => Err(Malformed(FORMAT)),
    }
}

impl Hello {
    fn encode(&self, class: TrafficClass) -> Vec<u8> {
        let mut out = Writer::with_capacity(GREETING_BYTES + HELLO_BYTES);
        let class = match class {
            TrafficClass::Control => 0,
            TrafficClass::Append => 1,
            TrafficClass::Snapshot => 2,
            TrafficClass::Forward => 3,
        };
        put_identity(out.bytes(&MAGIC).u16(VERSION).u8(class), self.from).u64(self.to).u64(self.unix_ms);
        out.finish()
    }

    fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut fields = Reader::new(bytes, "introduction");
        let hello = Self { from: take_identity(&mut fields)?, to: fields.u64()?, unix_ms: fields.u64()? };
        fields.finish()?;
        Ok(hello)
    }
}

fn put_identity(out: &mut Writer, identity: Identity) -> &mut Writer {
    let Identity { cluster, node, incarnation } = identity;
    out.bytes(&cluster).u64(node).bytes(&incarnation)
}

fn take_identity(fields: &mut Reader<'_>) -> Result<Identity, Malformed> {
    Ok(Identity { cluster: fields.array()?, node: fields.u64()?, incarnation: fields.array()? })
}
