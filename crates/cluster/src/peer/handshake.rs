//! The peer handshake. Both ends exchange identities, and an unexpected peer is rejected with a reason.

use std::{io, sync::Arc};

use fanfare_codec::{Malformed, Reader, Writer};
use fanfare_environment::MajorityClock;
use fanfare_log::{ClusterMember, Identity};
use fanfare_raft::TrafficClass;
use parking_lot::RwLock;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::{
    initial_members::{BootstrapState, InitialMembers},
    roster::Roster,
};

/// The first bytes on a connection, which distinguish this protocol from others.
const MAGIC: [u8; 8] = *b"\x89fanfare";
/// The version of the handshake and of all messages that follow it.
const VERSION: u16 = 3;
const GREETING_BYTES: usize = 8 + 2 + 1;
const HELLO_BYTES: usize = IDENTITY_BYTES + 8 + 8;
const IDENTITY_BYTES: usize = 16 + 8 + 16;
/// Sent instead of a traffic class to request the node's bootstrap state.
const STATE_REQUEST: u8 = 0xff;
/// Sent instead of a traffic class by an empty node to request the id that was assigned to it.
const ASSIGNMENT: u8 = 0xfe;
/// Sent instead of a traffic class by a member that has a query.
const QUERY: u8 = 0xfd;
/// The maximum length of an address or of the initial member list.
const TEXT_BYTES_MAX: usize = 4096;

const ACCEPTED: u8 = 0xf0;
const REJECTED: u8 = 0xf1;
const REASON_BYTES_MAX: usize = 512;

/// The state that this node needs to perform handshakes.
#[derive(Clone)]
pub(super) struct Handshake {
    pub(super) state: Arc<RwLock<BootstrapState>>,
    /// `None` if the transport was created with a fixed identity.
    pub(super) initial_members: Option<Arc<InitialMembers>>,
    pub(super) roster: Arc<RwLock<Roster>>,
    pub(super) clock: Arc<MajorityClock>,
}

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionPurpose {
    /// `peer` will send messages of traffic class `class`.
    Peer { peer: Identity, class: TrafficClass },
    /// A member will send one query.
    Query,
    /// A one-off request that was handled during the handshake.
    StateRequest,
}

/// An error from establishing a peer connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the address is not a Fanfare peer port, or the node runs an incompatible version")]
    Foreign,
    /// This node has no identity yet. That is expected while it bootstraps or waits to be registered as a replacement.
    #[error("the node has not joined a cluster yet")]
    NotJoined,
    /// One node rejected the other for this reason.
    #[error("{0}")]
    Rejected(String),
}

impl From<Malformed> for HandshakeError {
    fn from(_: Malformed) -> Self {
        Self::Foreign
    }
}

/// The identification sent by the dialling node.
struct Hello {
    from: Identity,
    /// The id of the node that the sender expects to reach.
    to: u64,
    unix_ms: u64,
}

impl Handshake {
    /// Returns this node's identity, if it has one.
    pub(super) fn own(&self) -> Option<Identity> {
        match *self.state.read() {
            BootstrapState::Empty => None,
            BootstrapState::Member(own) | BootstrapState::Bootstrapped(own) => Some(own),
        }
    }

    /// Requests the bootstrap state of node `to` over `stream`. The identity in the response has no incarnation. It has
    /// no cluster id either if that node has bootstrapped a cluster that this node does not belong to.
    pub(super) async fn request_state(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        to: u64,
    ) -> Result<BootstrapState, HandshakeError> {
        let initial_members =
            self.initial_members.as_ref().map(|initial_members| initial_members.text()).unwrap_or_default();
        let length = u16::try_from(initial_members.len()).map_err(|_| HandshakeError::Foreign)?;
        let mut request = Writer::new();
        request
            .bytes(&MAGIC)
            .u16(VERSION)
            .u8(STATE_REQUEST)
            .u64(to)
            .bytes(&self.own().map(|own| own.cluster).unwrap_or_default())
            .u16(length)
            .bytes(initial_members.as_bytes());
        stream.write_all(&request.finish()).await?;
        stream.flush().await?;
        read_acceptance(stream).await?;
        let mut response = [0; 1 + IDENTITY_BYTES];
        stream.read_exact(&mut response).await?;
        let mut fields = Reader::new(&response, "state response");
        match (fields.u8()?, take_identity(&mut fields)?) {
            (0, _) => Ok(BootstrapState::Empty),
            (1, theirs) => Ok(BootstrapState::Member(theirs)),
            (2, theirs) => Ok(BootstrapState::Bootstrapped(theirs)),
            _ => Err(HandshakeError::Foreign),
        }
    }

    async fn serve_state_request(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> Result<(), HandshakeError> {
        let (to, mut their_cluster) = (stream.read_u64_le().await?, [0; 16]);
        stream.read_exact(&mut their_cluster).await?;
        let theirs = read_text(stream).await?;
        let state = *self.state.read();
        let own = self
            .initial_members
            .as_ref()
            .map(|initial_members| (initial_members.number(), initial_members.text()));
        let checked = match (state, own) {
            // A replacement node responds on behalf of the initial member that it replaced. Otherwise the last initial
            // member could never be replaced.
            (BootstrapState::Bootstrapped(own), _)
                if own.node != to && InitialMembers::is_initial_member(own.node) =>
            {
                Err(wrong_address(own.node, to))
            }
            (BootstrapState::Bootstrapped(_), _) | (_, None) => Ok(()),
            (_, Some((_, list))) if list != theirs => Err(HandshakeError::Rejected(format!(
                "the initial member lists differ ({list} versus {theirs}): set the same cluster.initial_peers \
                 on all nodes"
            ))),
            (_, Some((Some(number), _))) if number != to => Err(wrong_address(number, to)),
            (_, Some(_)) => Ok(()),
        };
        let mut response = Writer::new();
        if !put_rejection(&mut response, &checked) {
            // Without TLS, the cluster id and an incarnation are enough to pose as a member. Only initial members that
            // are still joining need to learn the cluster id.
            let (kind, cluster, node) = match state {
                BootstrapState::Empty => (0, [0; 16], 0),
                BootstrapState::Member(own) => (1, own.cluster, own.node),
                BootstrapState::Bootstrapped(own) if own.cluster == their_cluster => {
                    (2, own.cluster, own.node)
                }
                BootstrapState::Bootstrapped(own) => (2, [0; 16], own.node),
            };
            put_identity(response.u8(ACCEPTED).u8(kind), Identity { cluster, node, incarnation: [0; 16] });
        }
        stream.write_all(&response.finish()).await?;
        stream.flush().await?;
        checked
    }

    /// Sends an empty node its cluster id and node id, if an operator has registered it as a replacement.
    async fn serve_assignment(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> Result<(), HandshakeError> {
        let address = read_text(stream).await?;
        let assigned = self.roster.read().assigned_id(&address);
        let found = match (*self.state.read(), assigned) {
            (BootstrapState::Bootstrapped(own), Some(node)) => Ok((own.cluster, node)),
            _ => Err(HandshakeError::Rejected(format!("no replacement node is registered at {address}"))),
        };
        let mut response = Writer::new();
        if !put_rejection(&mut response, &found)
            && let Ok((cluster, node)) = &found
        {
            response.u8(ACCEPTED).bytes(cluster).u64(*node);
        }
        stream.write_all(&response.finish()).await?;
        stream.flush().await?;
        Ok(())
    }

    /// Performs the client side of the handshake with node `to`.
    pub(super) async fn dial(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        to: u64,
        class: TrafficClass,
    ) -> Result<(), HandshakeError> {
        let kind = match class {
            TrafficClass::Control => 0,
            TrafficClass::Append => 1,
            TrafficClass::Snapshot => 2,
            TrafficClass::Forward => 3,
        };
        self.introduce(stream, to, kind).await
    }

    /// Like [`Self::dial`], but for a connection that carries one query.
    pub(super) async fn dial_for_query(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        to: u64,
    ) -> Result<(), HandshakeError> {
        self.introduce(stream, to, QUERY).await
    }

    async fn introduce(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        to: u64,
        kind: u8,
    ) -> Result<(), HandshakeError> {
        let own = self.own().ok_or(HandshakeError::NotJoined)?;
        let hello = Hello { from: own, to, unix_ms: self.clock.own_unix_ms() };
        stream.write_all(&hello.encode(kind)).await?;
        stream.flush().await?;
        read_acceptance(stream).await?;
        let mut response = [0; IDENTITY_BYTES + 8];
        stream.read_exact(&mut response).await?;
        let mut fields = Reader::new(&response, "handshake");
        let (found, unix_ms) = (take_identity(&mut fields)?, fields.u64()?);
        check(own, found, to)?;
        self.clock.record_peer_time(to, unix_ms);
        Ok(())
    }

    /// Performs the server side of the handshake and returns the purpose of the connection.
    pub(super) async fn accept(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> Result<ConnectionPurpose, HandshakeError> {
        let mut bytes = [0; GREETING_BYTES];
        stream.read_exact(&mut bytes).await?;
        let class = match decode_greeting(&bytes)? {
            Greeting::Peer(class) => Some(class),
            Greeting::Query => None,
            Greeting::StateRequest => {
                self.serve_state_request(stream).await?;
                return Ok(ConnectionPurpose::StateRequest);
            }
            Greeting::Assignment => {
                self.serve_assignment(stream).await?;
                return Ok(ConnectionPurpose::StateRequest);
            }
        };
        let mut bytes = [0; HELLO_BYTES];
        stream.read_exact(&mut bytes).await?;
        let hello = Hello::decode(&bytes)?;
        let own = self.own().ok_or(HandshakeError::NotJoined);
        let checked = own.and_then(|own| {
            if self.roster.read().is_replaced(hello.to) {
                let (old, new) = (hello.to, own.node);
                return Err(HandshakeError::Rejected(format!("node {old} was replaced by node {new}")));
            }
            if hello.to != own.node {
                return Err(wrong_address(own.node, hello.to));
            }
            check(own, hello.from, hello.from.node)?;
            self.roster
                .read()
                .check(hello.from)
                .map_err(|error| HandshakeError::Rejected(error.to_string()))?;
            Ok(own)
        });
        let mut response = Writer::new();
        if !put_rejection(&mut response, &checked)
            && let Ok(own) = &checked
        {
            put_identity(response.u8(ACCEPTED), *own).u64(self.clock.own_unix_ms());
        }
        stream.write_all(&response.finish()).await?;
        stream.flush().await?;
        checked?;
        // A node that was admitted only because the roster is stale must not influence the cluster's time.
        if self.roster.read().is_known(hello.from.node) {
            self.clock.record_peer_time(hello.from.node, hello.unix_ms);
        }
        Ok(class
            .map_or(ConnectionPurpose::Query, |class| ConnectionPurpose::Peer { peer: hello.from, class }))
    }
}

/// Writes a rejection if `checked` is an error, and returns whether it did.
fn put_rejection<T>(response: &mut Writer, checked: &Result<T, HandshakeError>) -> bool {
    let Err(rejection) = checked else { return false };
    let reason = rejection.to_string();
    let end = reason.floor_char_boundary(REASON_BYTES_MAX);
    let length = u16::try_from(end).expect("the reason was truncated to fit");
    response.u8(REJECTED).u16(length).bytes(&reason.as_bytes()[..end]);
    true
}

async fn read_acceptance(stream: &mut (impl AsyncRead + Unpin)) -> Result<(), HandshakeError> {
    match stream.read_u8().await? {
        ACCEPTED => Ok(()),
        REJECTED => {
            let length = usize::from(stream.read_u16_le().await?).min(REASON_BYTES_MAX);
            let mut reason = vec![0; length];
            stream.read_exact(&mut reason).await?;
            let reason = String::from_utf8_lossy(&reason);
            Err(HandshakeError::Rejected(reason.chars().filter(|symbol| !symbol.is_control()).collect()))
        }
        _ => Err(HandshakeError::Foreign),
    }
}

/// Requests the cluster id and node id assigned to this empty node, which listens at `own`.
pub(super) async fn request_assignment(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    own: &str,
) -> Result<ClusterMember, HandshakeError> {
    let length = u16::try_from(own.len()).map_err(|_| HandshakeError::Foreign)?;
    let mut request = Writer::new();
    request.bytes(&MAGIC).u16(VERSION).u8(ASSIGNMENT).u16(length).bytes(own.as_bytes());
    stream.write_all(&request.finish()).await?;
    stream.flush().await?;
    read_acceptance(stream).await?;
    let mut response = [0; 16 + 8];
    stream.read_exact(&mut response).await?;
    let mut fields = Reader::new(&response, "node assignment");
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

fn wrong_address(own: u64, intended: u64) -> HandshakeError {
    HandshakeError::Rejected(format!(
        "this address belongs to node {own}, not node {intended}: correct the peer addresses"
    ))
}

fn check(own: Identity, found: Identity, expected: u64) -> Result<(), HandshakeError> {
    let rejected = |reason: String| Err(HandshakeError::Rejected(reason));
    if found.cluster != own.cluster {
        return rejected(format!(
            "node {} and node {} belong to different clusters: check their data directories and peer addresses",
            own.node, found.node
        ));
    }
    if found.node != expected {
        return rejected(format!("expected node {expected} at this address, but found node {}", found.node));
    }
    if found.node == own.node {
        return rejected(format!(
            "two nodes have id {expected}: one of them is running on a copy of the other's data directory"
        ));
    }
    Ok(())
}

/// The connection type, as declared in the greeting.
enum Greeting {
    /// A [`Hello`] follows, and then messages of this class.
    Peer(TrafficClass),
    /// A [`Hello`] follows, and then one query.
    Query,
    StateRequest,
    Assignment,
}

fn decode_greeting(bytes: &[u8]) -> Result<Greeting, Malformed> {
    const FORMAT: &str = "handshake";
    let mut fields = Reader::new(bytes, FORMAT);
    if (fields.array()?, fields.u16()?) != (MAGIC, VERSION) {
        return Err(Malformed(FORMAT));
    }
    match fields.u8()? {
        0 => Ok(Greeting::Peer(TrafficClass::Control)),
        1 => Ok(Greeting::Peer(TrafficClass::Append)),
        2 => Ok(Greeting::Peer(TrafficClass::Snapshot)),
        3 => Ok(Greeting::Peer(TrafficClass::Forward)),
        QUERY => Ok(Greeting::Query),
        STATE_REQUEST => Ok(Greeting::StateRequest),
        ASSIGNMENT => Ok(Greeting::Assignment),
        _ => Err(Malformed(FORMAT)),
    }
}

impl Hello {
    fn encode(&self, kind: u8) -> Vec<u8> {
        let mut out = Writer::with_capacity(GREETING_BYTES + HELLO_BYTES);
        put_identity(out.bytes(&MAGIC).u16(VERSION).u8(kind), self.from).u64(self.to).u64(self.unix_ms);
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
