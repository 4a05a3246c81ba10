//! Limits concurrent requests. Each request holds a permit, and its body counts against the memory budget.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::{Context, Poll},
};

use axum::{Router, body::Body as AxumBody};
use bytes::Bytes;
use fanfare_fairness::{FairLimiter, FairPermit};
use futures_util::future::BoxFuture;
use http::{Request, Response, request::Parts};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tower::Service;

use super::{
    ListenerLimits,
    body_limit::{BodyKind, Caller, LimitedBody, ReceiveBudget},
    connection_limits::ConnectionPermit,
    overloaded,
};
use crate::{
    auth::{Identify, KeyOwner},
    body::{ReleaseMemory, ReserveMemory, is_grpc},
    problem::Problem,
};

/// The only method with a request stream.
pub(super) const STREAMING_CALL: &str = "/fanfare.v1.PublisherService/PublishStream";
/// The health check that orchestrators call. Each connection has its own permits for it. If they were shared, one
/// client could exhaust them and get the node killed.
pub(super) const CHECK_CALL: &str = "/grpc.health.v1.Health/Check";
const CHECKS_MAX: usize = 4;
const CHECK_BYTES_MAX: usize = 16 << 10;
/// The path prefix of the standard gRPC services, which need no API key. They have their own small limits, so that they
/// cannot starve authenticated requests.
const OPEN_CALLS: &str = "/grpc.";
const OPEN_REQUESTS_MAX: usize = 64;
const OPEN_BYTES_MAX: usize = 1 << 20;
/// The path prefixes for publishing and reading events. An operator's requests to any other path have their own limits,
/// so that an operator can manage a node that tenants have overloaded.
const EVENT_CALLS: [&str; 4] =
    ["/fanfare.v1.PublisherService/", "/fanfare.v1.ReaderService/", "/events", "/api/v1/events"];
const OPERATOR_REQUESTS_MAX: usize = 256;
const OPERATOR_BYTES_MAX: usize = 16 << 20;

/// Permits for concurrent requests and memory for their bodies. No single caller can use all of either.
#[derive(Clone)]
struct CallLimits {
    permits: FairLimiter<Caller>,
    receiving: ReceiveBudget,
}

impl CallLimits {
    fn new(calls_max: usize, receiving_bytes_max: usize) -> Self {
        let receiving = ReceiveBudget::new(receiving_bytes_max, receiving_bytes_max);
        Self { permits: FairLimiter::new(calls_max, calls_max), receiving }
    }

    /// Creates limits that one caller can use completely.
    fn unshared(calls_max: usize, receiving_bytes_max: usize) -> Self {
        // A single owner gets more than half of a fair limit.
        let receiving = ReceiveBudget::new(receiving_bytes_max * 2, receiving_bytes_max);
        Self { permits: FairLimiter::new(calls_max * 2, calls_max), receiving }
    }
}

/// The application behind the listener.
#[derive(Clone)]
pub(crate) struct Served {
    pub(crate) router: Router,
    pub(crate) identify: Identify,
    /// Builds the response to a request that exceeds a limit.
    pub(crate) reject: fn(&Parts, Problem) -> Response<AxumBody>,
}

/// Routes and limits that all connections share.
#[derive(Clone)]
pub(super) struct SharedRoutes {
    served: Served,
    tenants: CallLimits,
    operators: CallLimits,
    open: CallLimits,
}

impl SharedRoutes {
    pub(super) fn new(served: Served, limits: &ListenerLimits) -> Self {
        Self {
            // Otherwise axum converts each handler into a service again for every request.
            served: Served { router: served.router.with_state(()), ..served },
            tenants: CallLimits::new(limits.requests_max, limits.arriving_bytes_max),
            operators: CallLimits::unshared(OPERATOR_REQUESTS_MAX, OPERATOR_BYTES_MAX),
            open: CallLimits::unshared(OPEN_REQUESTS_MAX, OPEN_BYTES_MAX),
        }
    }
}

/// Tracks a connection's requests. Only authenticated ones keep it open, or anyone could hold it indefinitely.
#[derive(Debug, Default)]
pub(super) struct ConnectionActivity {
    called: AtomicBool,
    running: AtomicUsize,
    served: AtomicUsize,
}

impl ConnectionActivity {
    /// Returns the number of authenticated requests served, or `None` while a request is in flight.
    pub(super) fn served_if_idle(&self) -> Option<usize> {
        (self.running.load(Ordering::Acquire) == 0).then(|| self.served.load(Ordering::Acquire))
    }

    pub(super) fn note_call(&self) {
        self.called.store(true, Ordering::Release);
    }

    /// Returns true if any request has arrived, authenticated or not.
    pub(super) fn was_called(&self) -> bool {
        self.called.load(Ordering::Acquire)
    }
}

/// The service for one connection.
pub(super) struct LimitedRoutes {
    shared: SharedRoutes,
    checks: CallLimits,
    activity: Arc<ConnectionActivity>,
    connection: Arc<ConnectionPermit>,
}

impl LimitedRoutes {
    pub(super) fn new(
        shared: SharedRoutes,
        activity: Arc<ConnectionActivity>,
        connection: Arc<ConnectionPermit>,
    ) -> Self {
        let checks = CallLimits::unshared(CHECKS_MAX, CHECK_BYTES_MAX);
        Self { shared, checks, activity, connection }
    }

    /// Assigns the connection to the caller. Fails if its account has already reached its connection limit.
    fn caller(&self, owner: Option<KeyOwner>) -> Result<Caller, Problem> {
        let Some(owner) = owner else { return Ok(None) };
        if self.connection.belongs_to(owner) {
            return Ok(Some(owner.account));
        }
        Err(overloaded(
            "the account has reached its connection limit: close some connections, or reuse one for several \
                 requests",
        ))
    }
}

impl hyper::service::Service<Request<Incoming>> for LimitedRoutes {
    type Response = Response<LimitedResponse>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        self.activity.note_call();
        let (mut parts, body) = request.into_parts();
        let path = parts.uri.path();
        let (limits, caller, running) = match path {
            CHECK_CALL => (&self.checks, Ok(None), None),
            _ if path.starts_with(OPEN_CALLS) => (&self.shared.open, Ok(None), None),
            _ => {
                let owner = (self.shared.served.identify)(&parts.headers);
                let is_reserved = owner.is_some_and(|owner| owner.is_operator)
                    && !EVENT_CALLS.iter().any(|prefix| path.starts_with(prefix));
                let limits = if is_reserved { &self.shared.operators } else { &self.shared.tenants };
                (limits, self.caller(owner), Some(RunningCall::begin(self.activity.clone(), owner.is_some())))
            }
        };
        let permitted = caller.and_then(|caller| {
            let permit = limits.permits.try_acquire(caller, 1).ok_or_else(|| {
                overloaded(
                    "too many requests are in flight on this node or for this account: retry after the given \
                    delay",
                )
            })?;
            Ok((permit, limits.receiving.share(caller)))
        });
        let (permit, share) = match permitted {
            Ok(permitted) => permitted,
            Err(problem) => {
                let response = (self.shared.served.reject)(&parts, problem);
                return Box::pin(async {
                    Ok(response.map(|body| LimitedResponse { body, _open: (running, None) }))
                });
            }
        };
        let kind = match path {
            _ if !is_grpc(&parts.headers) => BodyKind::Document,
            STREAMING_CALL => BodyKind::Messages,
            _ => BodyKind::Message,
        };
        let reserving = share.clone();
        parts.extensions.insert(ReserveMemory(Arc::new(move |bytes| reserving.reserve(bytes))));
        if kind == BodyKind::Messages {
            let releasing = share.clone();
            parts.extensions.insert(ReleaseMemory(Arc::new(move |bytes| releasing.release(bytes))));
        }
        let request = Request::from_parts(parts, LimitedBody::new(body, share.clone(), kind));
        let mut router = self.shared.served.router.clone();
        Box::pin(async move {
            let result = router.call(request).await;
            drop(share);
            result
                .map(|response| response.map(|body| LimitedResponse { body, _open: (running, Some(permit)) }))
        })
    }
}

/// Tracks a request to an authenticated route until it is dropped.
struct RunningCall {
    activity: Arc<ConnectionActivity>,
    /// A request without a valid key does not keep its connection open.
    has_key: bool,
}

impl RunningCall {
    fn begin(activity: Arc<ConnectionActivity>, has_key: bool) -> Self {
        activity.running.fetch_add(1, Ordering::AcqRel);
        Self { activity, has_key }
    }
}

impl Drop for RunningCall {
    fn drop(&mut self) {
        // The order matters: an observer that sees no running request must also see this one as served.
        self.activity.served.fetch_add(usize::from(self.has_key), Ordering::AcqRel);
        self.activity.running.fetch_sub(1, Ordering::AcqRel);
    }
}

/// A response body that holds its request's permit until it has been sent.
pub(super) struct LimitedResponse {
    body: AxumBody,
    _open: (Option<RunningCall>, Option<FairPermit<Caller>>),
}

impl Body for LimitedResponse {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
