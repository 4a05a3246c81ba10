//! Request IDs, which make a change safe to retry.

use fanfare_api::{ApiMessage, REQUEST_ID_FIELD, reflect::Value};
use fanfare_control::RequestId;
use prost::Message;
use sha2::{Digest, Sha256};

/// Returns the request's ID with a hash of its type and its other fields, or `None` if it has no ID.
pub(super) fn request_id<M: ApiMessage>(request: &M) -> Option<RequestId> {
    let mut arguments = request.to_dynamic();
    let Value::String(id) = arguments.take_field_by_name(REQUEST_ID_FIELD)? else { return None };
    let hash = Sha256::new().chain_update(M::NAME).chain_update([0]).chain_update(arguments.encode_to_vec());
    Some(RequestId { id, arguments: hash.finalize().into() })
}

#[cfg(test)]
mod tests {
    use fanfare_proto::v1;

    use super::*;

    #[test]
    fn hash_covers_method_and_arguments_but_not_request_id() {
        let pause = |id: &str, request_id: &str| v1::PauseSubscriptionRequest {
            id: id.to_owned(),
            request_id: request_id.to_owned(),
            ..Default::default()
        };
        let one = request_id(&pause("a", "1")).unwrap();
        assert_eq!(one.id, "1");
        assert_eq!(request_id(&pause("a", "2")).unwrap().arguments, one.arguments);
        assert_ne!(request_id(&pause("b", "1")).unwrap().arguments, one.arguments);
        let resume = v1::ResumeSubscriptionRequest { id: "a".to_owned(), ..Default::default() };
        let resume = v1::ResumeSubscriptionRequest { request_id: "1".to_owned(), ..resume };
        assert_ne!(request_id(&resume).unwrap().arguments, one.arguments, "another method");
        assert_eq!(request_id(&pause("a", "")), None);
    }
}
