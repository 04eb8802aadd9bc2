//! Calls about soft state that only one coordinator has. Another coordinator forwards them once, with the caller's own claim, so that a
//! caller needs to reach only one member of the cluster.

use tonic::{Request, metadata::MetadataValue};

/// Metadata key of a forwarded request, which is never forwarded again. It grants no rights.
const FORWARDED: &str = "matrixai-forwarded";

pub(super) fn is_forwarded<T>(request: &Request<T>) -> bool {
    request.metadata().contains_key(FORWARDED)
}

/// The same message as a request to another coordinator.
pub(super) fn onward<T>(request: Request<T>) -> Request<T> {
    let mut onward = Request::new(request.into_inner());
    onward.metadata_mut().insert(FORWARDED, MetadataValue::from_static("1"));
    onward
}
