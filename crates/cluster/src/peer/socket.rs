//! Socket options and TLS for peer connections.

use std::{io, time::Duration};

use fanfare_dial::race;
use fanfare_tls::MutualTls;
use rustix::net::sockopt;
use rustls::pki_types::ServerName;
use tokio::{
    io::{AsyncRead, AsyncWrite, split},
    net::TcpStream,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tokio_util::either::Either;

use super::addresses::ResolvedAddress;

/// The TCP user timeout, which closes a connection whose data stays unacknowledged for this long. Without it, the
/// kernel's retransmission backoff would leave the connection unusable for minutes after a network partition heals.
const USER_TIMEOUT: Duration = Duration::from_secs(2);
/// The TCP keepalive idle time and probe interval.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// The first byte of every TLS connection (RFC 8446, section 5.1). A plaintext greeting never starts with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// The TLS settings for peer connections.
#[derive(Clone)]
pub struct PeerTls {
    pub tls: MutualTls,
    /// Whether TLS is required. If false, plaintext connections are accepted, and are used for peers without TLS. This
    /// allows a running cluster to migrate to TLS.
    pub is_strict: bool,
}

/// A connection with or without TLS.
pub(super) type PeerSocket = Either<TcpStream, TlsStream<TcpStream>>;

/// The read and write halves of a connection.
pub(super) struct SocketHalves {
    pub(super) from: Box<dyn AsyncRead + Send + Unpin>,
    pub(super) to: Box<dyn AsyncWrite + Send + Unpin>,
}

pub(super) async fn connect(address: &ResolvedAddress<'_>, tls: Option<&PeerTls>) -> io::Result<PeerSocket> {
    let plain = async || {
        let (socket, _) = race(&address.sockets, TcpStream::connect).await?;
        prepare(&socket)?;
        io::Result::Ok(socket)
    };
    let Some(PeerTls { tls, is_strict }) = tls else { return Ok(Either::Left(plain().await?)) };
    let host = address.name.rsplit_once(':').map_or(address.name, |(host, _)| host);
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
    let secured = TlsConnector::from(tls.client.clone()).connect(name, plain().await?).await;
    match secured {
        Ok(secured) => Ok(Either::Right(secured.into())),
        // A peer without TLS closes the connection when it reads a TLS handshake instead of a greeting.
        Err(error) if !is_strict && is_closed(&error) => Ok(Either::Left(plain().await?)),
        Err(error) => Err(io::Error::new(error.kind(), format!("TLS handshake failed: {error}"))),
    }
}

/// Configures an accepted socket and performs the TLS handshake if the peer starts one.
///
/// # Errors
/// Fails if the handshake fails, or if the peer uses plaintext in strict mode.
pub(super) async fn accept(socket: TcpStream, tls: Option<&PeerTls>) -> io::Result<PeerSocket> {
    prepare(&socket)?;
    let Some(PeerTls { tls, is_strict }) = tls else { return Ok(Either::Left(socket)) };
    let mut first = [0];
    socket.peek(&mut first).await?;
    if first == [TLS_HANDSHAKE] {
        let secured = TlsAcceptor::from(tls.server.clone()).accept(socket).await?;
        return Ok(Either::Right(secured.into()));
    }
    if *is_strict {
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "the peer connected without TLS, but cluster.tls.mode is strict",
        ));
    }
    Ok(Either::Left(socket))
}

pub(super) fn halves(socket: PeerSocket) -> SocketHalves {
    match socket {
        Either::Left(plain) => {
            let (from, to) = plain.into_split();
            SocketHalves { from: Box::new(from), to: Box::new(to) }
        }
        Either::Right(secured) => {
            let (from, to) = split(secured);
            SocketHalves { from: Box::new(from), to: Box::new(to) }
        }
    }
}

fn is_closed(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    )
}

fn prepare(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let timeout_ms = u32::try_from(USER_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
    sockopt::set_tcp_user_timeout(socket, timeout_ms)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, KEEP_ALIVE)?;
    sockopt::set_tcp_keepintvl(socket, KEEP_ALIVE)?;
    Ok(())
}
