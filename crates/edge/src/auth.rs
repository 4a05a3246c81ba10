//! Authenticates and authorizes requests. The caller's identity comes only from the credential.

use std::{sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use fanfare_control::{Authenticator, ChangeError, Role, Tenant};
use fanfare_model::AccountId;
use fanfare_proto::v1::Permission;
use futures_util::future::{BoxFuture, FutureExt};
use http::header;

use crate::{
    change_limits::{ChangeLimiter, RunningChange},
    permission,
    problem::{Condition, Problem},
};

/// How often the key of an open stream is rechecked.
const KEY_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the owner of the API key in a request's headers.
pub(crate) type Identify = Arc<dyn Fn(&http::HeaderMap) -> Option<KeyOwner> + Send + Sync>;

/// The properties of an API key that select its limits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyOwner {
    pub(crate) account: AccountId,
    pub(crate) is_operator: bool,
}

/// The caller of an authenticated request.
#[derive(Clone)]
struct Principal {
    tenant: Tenant,
    authenticator: Authenticator,
}

/// Proof that a request passed the [`Gate`]. A change counts against its account's limits until this is dropped.
pub(crate) struct Admission {
    principal: Principal,
    _change: Option<RunningChange>,
}

/// The checks that every request must pass, whatever its protocol: authentication, permission and change limits.
#[derive(Clone)]
pub(crate) struct Gate {
    authenticator: Authenticator,
    changes: ChangeLimiter,
}

impl Gate {
    pub(crate) fn new(authenticator: Authenticator, changes: ChangeLimiter) -> Self {
        Self { authenticator, changes }
    }

    /// Returns a function that finds a request's account, so that the listener can apply per-account limits.
    pub(crate) fn identify(self) -> Identify {
        Arc::new(move |headers| {
            self.authenticate(headers).ok().map(|tenant| KeyOwner {
                account: tenant.account(),
                is_operator: tenant.role() == Role::Operator,
            })
        })
    }

    /// Checks a request that has the effect of the gRPC method at `path`.
    ///
    /// # Errors
    /// If the key is missing or invalid, its role lacks the method's permission, the account exceeds its change limits,
    /// or the node cannot confirm that its keys are up to date.
    pub(crate) async fn admit(&self, path: &str, headers: &http::HeaderMap) -> Result<Admission, Problem> {
        let permission = permission::for_method(path);
        // A change made through another node may not have arrived yet. Publishing tolerates that for a short time, as
        // long as this node already has the key.
        let is_fast_path = permission == Some(Permission::PublishEvents) && self.authenticator.is_recent();
        let tenant = if is_fast_path && let Ok(tenant) = self.authenticate(headers) {
            tenant
        } else {
            if !self.authenticator.is_current() {
                let confirmed = self.authenticator.ensure_linearizable().await;
                // The cluster status is needed most when there is no quorum, so it accepts the last known keys.
                if permission != Some(Permission::ReadCluster) {
                    confirmed?;
                }
            }
            self.authenticate(headers)?
        };
        let permission = permission.ok_or_else(|| Problem::route_unknown(path))?;
        check_role(tenant, permission, path)?;
        let change = permission::is_change(permission).then(|| self.changes.begin(tenant)).transpose()?;
        Ok(Admission {
            principal: Principal { tenant, authenticator: self.authenticator.clone() },
            _change: change,
        })
    }

    fn authenticate(&self, headers: &http::HeaderMap) -> Result<Tenant, Problem> {
        let header = headers.get(header::AUTHORIZATION).ok_or_else(Problem::key_missing)?;
        let credential = header.to_str().ok().and_then(Credential::read).ok_or_else(|| {
            let message =
                "the Authorization header does not contain an API key: send `authorization: Bearer KEY`, \
                     including the word Bearer";
            Problem::new(Condition::KeyMissing, message)
        })?;
        let tenant = match &credential {
            Credential::Key(key) => self.authenticator.authenticate(key),
            Credential::User { user, password } => self.authenticator.authenticate_user(user, password),
        };
        tenant.ok_or_else(|| {
            let message = "the API key is unknown, revoked or expired: check the key and the server address, or \
                request a new key";
            Problem::new(Condition::KeyInvalid, message)
        })
    }
}

impl Admission {
    /// Adds the caller to a request for a gRPC service, which reads it with [`tenant`] or [`stream_caller`].
    pub(crate) fn attach(&self, extensions: &mut http::Extensions) {
        extensions.insert(self.principal.clone());
    }

    /// Returns the caller. Fails if the key was revoked or expired while the request body was arriving.
    pub(crate) fn tenant(&self) -> Result<Tenant, Problem> {
        self.principal.tenant()
    }

    /// Returns the caller of a stream. Fails in the same cases as [`Self::tenant`].
    pub(crate) fn stream_caller(&self) -> Result<StreamCaller, Problem> {
        self.principal.stream_caller()
    }
}

impl Principal {
    fn tenant(&self) -> Result<Tenant, Problem> {
        if self.authenticator.is_live(self.tenant) { Ok(self.tenant) } else { Err(key_ended()) }
    }

    fn stream_caller(&self) -> Result<StreamCaller, Problem> {
        let tenant = self.tenant()?;
        Ok(StreamCaller { tenant, key_end: key_end(self.authenticator.clone(), tenant).boxed() })
    }
}

/// Returns the caller of a gRPC request.
///
/// # Errors
/// If the request did not pass the gate, or its key was revoked or expired while the message was arriving.
pub(crate) fn tenant<T>(request: &tonic::Request<T>) -> Result<Tenant, Problem> {
    principal(request)?.tenant()
}

/// The caller of a stream, which can stay open for as long as its key is valid.
pub(crate) struct StreamCaller {
    pub(crate) tenant: Tenant,
    /// Completes with the error that ends the stream when the key is revoked, expires or can no longer be checked.
    pub(crate) key_end: BoxFuture<'static, Problem>,
}

/// Returns the caller of a streaming gRPC request. Fails in the same cases as [`tenant`].
pub(crate) fn stream_caller<T>(request: &tonic::Request<T>) -> Result<StreamCaller, Problem> {
    principal(request)?.stream_caller()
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
    let message = "the API key was revoked or has expired: use another key";
    Problem::new(Condition::KeyInvalid, message)
}

/// Checks that the caller's role has the permission that the method at `path` requires.
fn check_role(tenant: Tenant, permission: Permission, path: &str) -> Result<(), Problem> {
    if permission::allows(tenant.role(), permission) {
        return Ok(());
    }
    let (role, roles) = (tenant.role().name(), permission::roles_with(permission));
    let message = format!("a key with the {role} role cannot call {path}: use a key with the {roles} role");
    Err(Problem::new(Condition::PermissionDenied, message))
}

/// A parsed `Authorization` header.
#[derive(Debug, PartialEq, Eq)]
enum Credential {
    /// The Bearer scheme (RFC 6750).
    Key(String),
    /// The Basic scheme (RFC 7617).
    User { user: String, password: String },
}

impl Credential {
    /// Parses the header. The scheme name is case-insensitive (RFC 9110, section 11.1).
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
    fn bearer_and_basic_credentials_are_parsed() {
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
    fn request_that_bypassed_gate_is_unauthenticated() {
        let problem = tenant(&tonic::Request::new(())).unwrap_err();
        assert_eq!(tonic::Status::from(problem).code(), tonic::Code::Unauthenticated);
    }
}
