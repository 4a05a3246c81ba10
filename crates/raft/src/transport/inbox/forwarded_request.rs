//! Requests that other replicas forward to the owner of this one.

use bytes::Bytes;

use super::IncomingRequest;
use crate::{id::ReplicaId, transport::rpc};

/// A request forwarded by another replica. If it is dropped without a response, the sender times out.
pub struct ForwardedRequest {
    pub(super) request: IncomingRequest,
}

impl ForwardedRequest {
    /// Returns the replica that sent the request.
    #[must_use]
    pub fn from(&self) -> ReplicaId {
        self.request.message.from
    }

    #[must_use]
    pub fn body(&self) -> Bytes {
        rpc::joined(&self.request.message.body)
    }

    /// Rejects the request, which indicates to the sender that it had no effect.
    pub async fn reject(self, reason: &'static str) {
        self.request.reject(reason).await;
    }

    pub async fn respond(self, body: Vec<u8>) {
        self.request.respond(body.into()).await;
    }
}
