//! A coordinator's signature on what the ledger says of a closed training, so that its receipt can be checked without the cluster.

use crate::shared::Shared;
use matrixai_proto::{envelope::ATTESTATION, v1};
use prost::Message as _;
use tonic::Status;

/// The training without the figures that go on changing, so that all coordinators sign the same bytes.
///
/// # Errors
/// FAILED_PRECONDITION for an array or an open training.
pub(super) fn signed(shared: &Shared, mut job: v1::Job) -> Result<v1::Envelope, Status> {
    if job.array.is_some() || job.closed.is_empty() {
        return Err(Status::failed_precondition("only a training that is closed is attested"));
    }
    (job.digest, job.drilling_units, job.drilling_accepted) = (Vec::new(), 0, 0);
    job.readers.clear();
    for share in &mut job.shares {
        (share.speed, share.micro_ut) = (0, String::new());
    }
    // Expired from the start, and of a method that nothing accepts: the envelope can never serve as a command or a claim.
    Ok(shared.node_signer().seal(shared.cluster_id()?, ATTESTATION, [0; 16], 0, job.encode_to_vec()))
}
