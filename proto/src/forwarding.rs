//! The metadata with which a sender asks a follower to forward an envelope to the leader. Without
//! it, a follower redirects the sender, which must then be able to reach the leader itself.

use crate::v1::{Envelope, SubmitRequest};
use tonic::{Request, metadata::MetadataValue};

const KEY: &str = "matrixai-forward";
const VALUE: &str = "true";

/// Returns a `Ledger.Submit` request that any coordinator may forward to the leader.
pub fn submit_request(envelope: Envelope) -> Request<SubmitRequest> {
    let mut request = Request::new(SubmitRequest { envelope: Some(envelope) });
    request.metadata_mut().insert(KEY, MetadataValue::from_static(VALUE));
    request
}

/// Whether the sender of a request asks for it to be forwarded.
pub fn is_requested(request: &Request<SubmitRequest>) -> bool {
    request.metadata().get(KEY).is_some_and(|value| value == VALUE)
}
