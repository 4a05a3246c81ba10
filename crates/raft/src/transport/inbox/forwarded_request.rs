//! Requests that other replicas forward to this one, for the owner of the group to answer.

use bytes::Bytes;

use super::IncomingRequest;
use crate::{id::ReplicaId, transport::rpc};

/// A request that another replica has forwarded. Dropped without an answer, the sender waits until it gives up.
pub struct ForwardedRequest {
    pub(super) request: IncomingRequest,
}

impl ForwardedRequest {
    /// The replica that sent it.
    #[must_use]
    pub fn from(&self) -> ReplicaId {
        self.request.message.from
    }

    #[must_use]
    pub fn body(&self) -> Bytes {
        rpc::joined(&self.request.message.body)
    }

    /// Tells the sender that nothing was done.
    pub async fn refuse(self, reason: &'static str) {
        self.request.refuse(reason).await;
    }

    pub async fn answer(self, body: Vec<u8>) {
        self.request.answer(body.into()).await;
    }
}
