//! Forwards calls about soft state that only one coordinator holds. A call is forwarded at most
//! once, with the caller's own claim, so a client needs to reach only one member of the cluster.

use tonic::{Request, metadata::MetadataValue};

/// The metadata key that marks a forwarded request, which is never forwarded again. It grants no
/// rights.
const FORWARDED: &str = "matrixai-forwarded";

pub(super) fn is_forwarded<T>(request: &Request<T>) -> bool {
    request.metadata().contains_key(FORWARDED)
}

/// Wraps a request's message in a new request to another coordinator, marked as forwarded.
pub(super) fn forward<T>(request: Request<T>) -> Request<T> {
    let mut forward = Request::new(request.into_inner());
    forward.metadata_mut().insert(FORWARDED, MetadataValue::from_static("1"));
    forward
}
