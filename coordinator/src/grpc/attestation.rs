//! A coordinator's signature on the ledger's record of a closed job, which lets its
//! receipt be verified without the cluster.

use crate::shared::Shared;
use matrixai_proto::{envelope::ATTESTATION, v1};
use prost::Message;
use tonic::Status;

/// Signs a training job's record without the values that keep changing, so that all coordinators
/// sign the same bytes.
///
/// # Errors
/// Returns FAILED_PRECONDITION for an array job or a training job that is still open.
pub(super) fn signed(shared: &Shared, mut job: v1::Job) -> Result<v1::Envelope, Status> {
    if job.array.is_some() || job.closed.is_empty() {
        return Err(Status::failed_precondition("only a closed training job can be attested"));
    }
    (job.digest, job.drilling_units, job.drilling_accepted) = (Vec::new(), 0, 0);
    job.readers.clear();
    job.trust.iter_mut().for_each(|trust| trust.keys.clear());
    for share in &mut job.shares {
        (share.speed, share.micro_ut) = (0, String::new());
    }
    sign(shared, ATTESTATION, &job)
}

/// Signs a record. The envelope is already expired and uses a method that nothing accepts, so it can
/// never serve as a command or a claim.
pub(super) fn sign(
    shared: &Shared,
    method: &str,
    record: &impl Message,
) -> Result<v1::Envelope, Status> {
    Ok(shared.node_signer().seal(shared.cluster_id()?, method, [0; 16], 0, record.encode_to_vec()))
}
