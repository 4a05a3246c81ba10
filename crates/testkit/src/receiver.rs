//! An HTTP/1.1 server for tests that returns scripted responses and records every request. It listens on a free port,
//! on loopback by default.

use std::{
    convert::Infallible,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, combinators::BoxBody};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

/// A recorded request.
#[derive(Clone, Debug)]
pub struct ReceivedRequest {
    pub method: Method,
    /// Path and query.
    pub target: String,
    pub headers: HeaderMap,
    pub body: Bytes,
}

pub type TestResponse = Response<BoxBody<Bytes, Infallible>>;

/// A server that stops accepting connections when it is dropped.
pub struct Receiver {
    address: SocketAddr,
    requests: Arc<Mutex<Vec<ReceivedRequest>>>,
    connections: Arc<AtomicUsize>,
    _accepting: AbortOnDropHandle<()>,
}

impl Receiver {
    /// Starts a server that responds to each request by calling `responder`, and then records the request.
    ///
    /// # Panics
    /// Panics if no loopback port is free.
    pub async fn start(responder: impl Fn(&ReceivedRequest) -> TestResponse + Send + Sync + 'static) -> Self {
        Self::start_with_tls(None, responder).await
    }

    /// Like [`Self::start`], but uses TLS if an acceptor is given. A failed handshake only closes that connection.
    ///
    /// # Panics
    /// Panics if no loopback port is free.
    pub async fn start_with_tls(
        tls: Option<TlsAcceptor>,
        responder: impl Fn(&ReceivedRequest) -> TestResponse + Send + Sync + 'static,
    ) -> Self {
        Self::start_at(Ipv4Addr::LOCALHOST, tls, responder).await
    }

    /// Like [`Self::start_with_tls`], but listens on the given local address.
    ///
    /// # Panics
    /// Panics if the address cannot be bound.
    pub async fn start_at(
        address: Ipv4Addr,
        tls: Option<TlsAcceptor>,
        responder: impl Fn(&ReceivedRequest) -> TestResponse + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind((address, 0)).await.expect("the address has a free port");
        let address = listener.local_addr().expect("a bound listener has an address");
        let (requests, connections) = (Arc::default(), Arc::<AtomicUsize>::default());
        let tasks = TaskTracker::new();
        let handler = Arc::new(Handler { responder, requests: Arc::clone(&requests) });
        let (serving, accepted) = (tasks.clone(), connections.clone());
        let accepting = tasks.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                accepted.fetch_add(1, Ordering::SeqCst);
                serving.spawn(serve(stream, tls.clone(), handler.clone()));
            }
        });
        Self { address, requests, connections, _accepting: AbortOnDropHandle::new(accepting) }
    }

    /// Starts a server that responds to every request with `status`.
    ///
    /// # Panics
    /// Panics if no loopback port is free.
    pub async fn with_status(status: u16) -> Self {
        Self::start(move |_| response_with(status, "response")).await
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns an `http` URL for this receiver.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}/hook", self.address)
    }

    /// Returns all requests handled so far, in order of arrival.
    #[must_use]
    pub fn requests(&self) -> Vec<ReceivedRequest> {
        self.requests.lock().clone()
    }

    /// Returns the most recent request.
    ///
    /// # Panics
    /// Panics if no request has arrived.
    #[must_use]
    pub fn last_request(&self) -> ReceivedRequest {
        self.requests.lock().last().cloned().expect("a request has arrived")
    }

    /// Returns the number of connections accepted so far.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.connections.load(Ordering::SeqCst)
    }
}

struct Handler<F> {
    responder: F,
    requests: Arc<Mutex<Vec<ReceivedRequest>>>,
}

async fn serve<F>(stream: TcpStream, tls: Option<TlsAcceptor>, handler: Arc<Handler<F>>)
where
    F: Fn(&ReceivedRequest) -> TestResponse + Send + Sync + 'static,
{
    let service = service_fn(move |request| respond(request, handler.clone()));
    // Ignore connection errors. Clients can disconnect at any time, and tests only check requests and responses.
    match tls {
        None => drop(http1::Builder::new().serve_connection(TokioIo::new(stream), service).await),
        Some(tls) => {
            if let Ok(stream) = tls.accept(stream).await {
                drop(http1::Builder::new().serve_connection(TokioIo::new(stream), service).await);
            }
        }
    }
}

async fn respond<F>(
    request: Request<Incoming>,
    handler: Arc<Handler<F>>,
) -> Result<TestResponse, hyper::Error>
where
    F: Fn(&ReceivedRequest) -> TestResponse + Send + Sync + 'static,
{
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    let received =
        ReceivedRequest { method: head.method, target: head.uri.to_string(), headers: head.headers, body };
    let response = (handler.responder)(&received);
    handler.requests.lock().push(received);
    Ok(response)
}

/// Builds a response with the given status and body.
///
/// # Panics
/// Panics if `status` is not a valid HTTP status code.
#[must_use]
pub fn response_with(status: u16, body: impl Into<Bytes>) -> TestResponse {
    let mut response = Response::new(Full::new(body.into()).boxed());
    *response.status_mut() = StatusCode::from_u16(status).expect("invalid HTTP status code");
    response
}
