//! Authentication and authorization of every call: the caller comes from the credential, never from the request.

use std::{
    future::ready,
    mem,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use fanfare_control::{Authenticator, ChangeError, Tenant};
use fanfare_model::AccountId;
use futures_util::future::{BoxFuture, Either, FutureExt};
use http::{Request, Response, header};
use tonic::Status;
use tower::{Layer, Service};

use crate::{
    permission::{self, Access, Permission},
    problem::{Condition, Problem},
};

/// Time between two looks at the key of an open stream.
const KEY_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Tells the account whose key the headers of a call carry.
pub(crate) type Identify = Arc<dyn Fn(&http::HeaderMap) -> Option<AccountId> + Send + Sync>;

/// Caller of an authenticated call.
#[derive(Clone)]
struct Principal {
    tenant: Tenant,
    authenticator: Authenticator,
}

/// Lets calls through to a service only for callers that are permitted to make them.
#[derive(Clone)]
pub(crate) struct Gate {
    authenticator: Authenticator,
}

impl Gate {
    pub(crate) fn new(authenticator: Authenticator) -> Self {
        Self { authenticator }
    }

    /// Tells the account whose key a call carries, before the call is let in.
    pub(crate) fn identify(self) -> Identify {
        Arc::new(move |headers| self.authenticate(headers).ok().map(|tenant| tenant.account()))
    }

    /// The caller; none if the call is for anybody.
    ///
    /// A method that the table does not list is refused to every caller, so that a service that is added without a row
    /// is closed, not open.
    fn admit(&self, path: &str, headers: &http::HeaderMap) -> Result<Option<Tenant>, Status> {
        let access = permission::of_method(path);
        if access == Some(Access::Anybody) {
            return Ok(None);
        }
        let tenant = self.authenticate(headers)?;
        let Some(Access::Requires(permission)) = access else {
            return Err(Status::unimplemented("this service has no such method"));
        };
        check_role(tenant, permission, path)?;
        Ok(Some(tenant))
    }

    /// The caller of a request that has the effect of the gRPC method at `path`, which is for no one without a key.
    ///
    /// # Errors
    /// As [`Self::admit`].
    pub(crate) async fn caller_of(&self, path: &str, headers: &http::HeaderMap) -> Result<Tenant, Problem> {
        if !self.is_current(path, headers) {
            self.authenticator.ensure_linearizable().await?;
        }
        let tenant = self.authenticate(headers)?;
        match permission::of_method(path) {
            Some(Access::Requires(permission)) => check_role(tenant, permission, path).map(|()| tenant),
            Some(Access::Anybody) | None => Err(Problem::key_missing()),
        }
    }

    /// As [`Self::caller_of`], for an answer that stays open.
    pub(crate) async fn stream_caller_of(
        &self,
        path: &str,
        headers: &http::HeaderMap,
    ) -> Result<StreamCaller, Problem> {
        let tenant = self.caller_of(path, headers).await?;
        Ok(StreamCaller { tenant, key_end: key_end(self.authenticator.clone(), tenant).boxed() })
    }

    /// True if the call can be judged by what this node knows: a change that was made through another node may be on its way
    /// here. Publishing need not know the newest changes, as long as its key is known and not stale.
    fn is_current(&self, path: &str, headers: &http::HeaderMap) -> bool {
        let publishes = || {
            permission::of_method(path) == Some(Access::Requires(Permission::PublishEvents))
                && self.authenticator.is_recent()
                && self.authenticate(headers).is_ok()
        };
        self.authenticator.is_current() || permission::of_method(path) == Some(Access::Anybody) || publishes()
    }

    /// The request with its caller, if the caller may make it.
    fn let_in<B>(&self, mut request: Request<B>) -> Result<Request<B>, Status> {
        if let Some(tenant) = self.admit(request.uri().path(), request.headers())? {
            request.extensions_mut().insert(Principal { tenant, authenticator: self.authenticator.clone() });
        }
        Ok(request)
    }

    fn authenticate(&self, headers: &http::HeaderMap) -> Result<Tenant, Problem> {
        let header = headers.get(header::AUTHORIZATION).ok_or_else(Problem::key_missing)?;
        let credential = header.to_str().ok().and_then(Credential::read).ok_or_else(|| {
            let message =
                "authorization holds no API key: send `authorization: Bearer KEY`, with the word Bearer";
            Problem::new(Condition::KeyMissing, message)
        })?;
        let tenant = match &credential {
            Credential::Key(key) => self.authenticator.authenticate(key),
            Credential::User { user, password } => self.authenticator.authenticate_user(user, password),
        };
        tenant.ok_or_else(|| {
            let message = "the API key is not valid here, or not any more: check the key and the address, or ask for a \
                           new key";
            Problem::new(Condition::KeyInvalid, message)
        })
    }
}

impl<S> Layer<S> for Gate {
    type Service = Gated<S>;

    fn layer(&self, service: S) -> Gated<S> {
        Gated { service, gate: self.clone() }
    }
}

/// A service behind the gate.
#[derive(Clone)]
pub(crate) struct Gated<S> {
    service: S,
    gate: Gate,
}

impl<S, B, R> Service<Request<B>> for Gated<S>
where
    S: Service<Request<B>, Response = Response<R>, Future: Send> + Clone + Send + 'static,
    S::Error: Send,
    B: Send + 'static,
    R: Default + Send + 'static,
{
    type Response = Response<R>;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<R>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        if self.gate.is_current(request.uri().path(), request.headers()) {
            return match self.gate.let_in(request) {
                Ok(request) => Either::Left(self.service.call(request)),
                Err(status) => Either::Right(ready(Ok(status.into_http())).boxed()),
            };
        }
        let gate = self.gate.clone();
        // The one that is ready is called; its copy has to become ready itself.
        let copy = self.service.clone();
        let mut service = mem::replace(&mut self.service, copy);
        let called = async move {
            let current = gate.authenticator.ensure_linearizable().await;
            let admitted =
                current.map_err(|error| Problem::from(error).into()).and_then(|()| gate.let_in(request));
            match admitted {
                Ok(request) => service.call(request).await,
                Err(status) => Ok(status.into_http()),
            }
        };
        Either::Right(called.boxed())
    }
}

/// The tenant of a call that passed the gate.
///
/// # Errors
/// If the call did not pass the gate: a service that is wired without it lets nobody in. Or if the key has ended since: the
/// gate sees the headers of a call, and its message may follow much later.
pub(crate) fn tenant<T>(request: &tonic::Request<T>) -> Result<Tenant, Problem> {
    let Principal { tenant, authenticator } = principal(request)?;
    if authenticator.is_live(*tenant) { Ok(*tenant) } else { Err(key_ended()) }
}

/// Caller of a call that may stay open for as long as its key is live.
pub(crate) struct StreamCaller {
    pub(crate) tenant: Tenant,
    /// Answers when the key is revoked, expires or cannot be checked, with what to end the stream with.
    pub(crate) key_end: BoxFuture<'static, Problem>,
}

/// # Errors
/// As [`tenant`].
pub(crate) fn stream_caller<T>(request: &tonic::Request<T>) -> Result<StreamCaller, Problem> {
    let (tenant, authenticator) = (tenant(request)?, principal(request)?.authenticator.clone());
    Ok(StreamCaller { tenant, key_end: key_end(authenticator, tenant).boxed() })
}

async fn key_end(authenticator: Authenticator, tenant: Tenant) -> Problem {
    while authenticator.is_live(tenant) {
        if !authenticator.is_recent() {
            return ChangeError::Unavailable.into();
        }
        tokio::time::sleep(KEY_CHECK_INTERVAL).await;
    }
    key_ended()
}

fn principal<T>(request: &tonic::Request<T>) -> Result<&Principal, Problem> {
    request.extensions().get::<Principal>().ok_or_else(Problem::key_missing)
}

fn key_ended() -> Problem {
    let message = "the API key was revoked or has expired: go on with another one";
    Problem::new(Condition::KeyInvalid, message)
}

/// The account of a request that passed the gate; none of one that is for anybody.
pub(crate) fn account(extensions: &http::Extensions) -> Option<AccountId> {
    extensions.get::<Principal>().map(|principal| principal.tenant.account())
}

/// # Errors
/// If the role of `tenant` lacks the permission that the method at `path` needs.
fn check_role(tenant: Tenant, permission: Permission, path: &str) -> Result<(), Problem> {
    if permission::allows(tenant.role(), permission) {
        return Ok(());
    }
    let (role, roles) = (tenant.role().name(), permission::roles_with(permission));
    let message = format!("a key of role {role} may not call {path}: use one of role {roles}");
    Err(Problem::new(Condition::PermissionDenied, message))
}

/// The header `authorization` as it was sent.
#[derive(Debug, PartialEq, Eq)]
enum Credential {
    /// Scheme Bearer (RFC 6750).
    Key(String),
    /// Scheme Basic (RFC 7617).
    User { user: String, password: String },
}

impl Credential {
    /// The scheme's name is case-insensitive (RFC 9110, section 11.1).
    fn read(header: &str) -> Option<Self> {
        let (scheme, credential) = header.split_once(' ')?;
        let credential = credential.trim();
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Self::Key(credential.to_owned()));
        }
        let decoded = scheme.eq_ignore_ascii_case("basic").then(|| STANDARD.decode(credential).ok())??;
        let (user, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
        Some(Self::User { user: user.to_owned(), password: password.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schemes_bearer_and_basic_carry_a_key() {
        let key = || Some(Credential::Key("abc".to_owned()));
        assert_eq!(Credential::read("Bearer abc"), key());
        assert_eq!(Credential::read("bearer  abc "), key());
        let (user, password) = ("SK1".to_owned(), "a:b".to_owned());
        assert_eq!(Credential::read("Basic U0sxOmE6Yg=="), Some(Credential::User { user, password }));
        for wrong in ["Basic abc", "Basic YWJj", "Digest abc", "abc", ""] {
            assert_eq!(Credential::read(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_call_that_did_not_pass_the_gate_has_no_tenant() {
        let problem = tenant(&tonic::Request::new(())).unwrap_err();
        assert_eq!(Status::from(problem).code(), tonic::Code::Unauthenticated);
    }
}
