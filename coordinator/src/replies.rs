//! The gRPC metadata keys and common refusals that clients and coordinators exchange.

use tonic::Status;

/// The metadata key that selects a read's consistency: `linearizable` (the default), `bounded:MS`
/// for a view at most that many milliseconds old, or `stale` for this coordinator's local state
/// without contacting the quorum.
pub(crate) const CONSISTENCY: &str = "matrixai-consistency";
/// The metadata key in which a coordinator that is not the leader returns the leader's gRPC
/// address.
pub(crate) const LEADER: &str = "matrixai-leader";

/// Returns the refusal of a coordinator that is on standby until all coordinators have been
/// upgraded.
pub(crate) fn upgrading() -> Status {
    Status::unavailable(
        "upgrading: this coordinator will serve requests again once all coordinators run the new \
         release; ask another one, or try again shortly",
    )
}
