//! Who asks for something private, and whether he may have it.

use super::convert;
use crate::{artifacts::ArtifactError, edge, shared::Shared};
use matrixai_proto::{
    envelope::{PEER, READ},
    v1::{Envelope, ReadClaim},
};
use matrixai_protocol::Hash;
use matrixai_state::{
    Signer, State,
    custody::AccessScope,
    ids::{JobId, Key},
};
use matrixai_transport::Caller;
use prost::Message as _;
use tonic::Status;

/// Whether a request is another coordinator's, which holds everything anyway.
pub(super) fn is_peer(shared: &Shared, claim: Option<&Envelope>, caller: Option<&Caller>) -> bool {
    claim.is_some_and(|claim| claim.method == PEER) && shared.check_peer_claim(claim, caller).is_ok()
}

/// Whether the signer of a claim may read an artifact, as far as this coordinator knows without asking others.
pub(super) fn reads_at_once(shared: &Shared, claim: Option<&Envelope>, hash: &Hash) -> bool {
    shared.artifacts().audiences().admit(hash, |_| false)
        || shared.stale_view().is_ok_and(|state| reads(shared, &state, claim, hash).unwrap_or(false))
}

/// Whether an account or a machine has signed a claim to read this artifact, whatever he may.
pub(super) fn holds(shared: &Shared, claim: &Envelope, hash: &Hash) -> bool {
    shared.stale_view().is_ok_and(|state| matches!(signer(&state, Some(claim), hash), Ok(Some(_))))
}

/// Checks that the signer of a claim may read an artifact that is here.
///
/// # Errors
/// PERMISSION_DENIED; UNAUTHENTICATED for a claim that does not hold.
pub(super) async fn check_artifact(
    shared: &Shared,
    claim: Option<&Envelope>,
    hash: &Hash,
    status: fn(ArtifactError) -> Status,
) -> Result<(), Status> {
    if reads_at_once(shared, claim, hash) {
        return Ok(());
    }
    shared.artifacts().catch_up(*hash).await.map_err(status)?;
    // A lease or a reader of a moment ago may not be in this coordinator's state yet.
    let state = shared.view().await?;
    if reads(shared, &state, claim, hash)? { Ok(()) } else { Err(private()) }
}

/// Checks that the signer of a claim may read what a job's tasks write.
///
/// # Errors
/// As [`check_artifact`].
pub(super) fn check_job(state: &State, claim: Option<&Envelope>, job: JobId) -> Result<(), Status> {
    let Some(drawer) = state.output_scope(job) else { return Ok(()) };
    let reads = signer(state, claim, &job.0)?.is_some_and(|(signer, job)| state.readable_for(signer, job)(&drawer));
    if reads { Ok(()) } else { Err(private()) }
}

fn reads(shared: &Shared, state: &State, claim: Option<&Envelope>, hash: &Hash) -> Result<bool, Status> {
    if let Some(made) = claim.and_then(|claim| made_by_claimed_job(state, claim)) {
        return Ok(shared.artifacts().audiences().admit(hash, |drawer| Some(*drawer) == made));
    }
    let opens = signer(state, claim, hash)?.map(|(signer, job)| state.readable_for(signer, job));
    Ok(shared.artifacts().audiences().admit(hash, |drawer| opens.as_ref().is_some_and(|opens| opens(drawer))))
}

/// Of an account's claim for a job: the drawer of what that job has made, if the account opens it. A browser signs one such claim for a
/// page, where it could not sign one for every file that the page names.
fn made_by_claimed_job(state: &State, claim: &Envelope) -> Option<Option<AccessScope>> {
    // Whether it holds is checked below, once.
    let job = JobId(ReadClaim::decode(claim.payload.as_slice()).ok()?.subject.try_into().ok()?);
    let (account @ Signer::Account(_), _) = signer(state, Some(claim), &job.0).ok()?? else { return None };
    Some(state.output_scope(job).filter(state.readable_by(account)))
}

/// Who has signed a claim for this artifact or job, and for which job of its own if it is a machine; none without a claim, or if its key is nobody's.
fn signer(state: &State, claim: Option<&Envelope>, subject: &[u8]) -> Result<Option<(Signer, Option<JobId>)>, Status> {
    let Some(claim) = claim else { return Ok(None) };
    let claimed: ReadClaim = edge::claimed(claim, READ, state)?;
    edge::lives_at_most(claim, state)?;
    if claimed.subject != subject {
        return Err(Status::unauthenticated("the claim is for something else than the request"));
    }
    let job = (!claimed.job.is_empty()).then(|| convert::id("job", &claimed.job).map(JobId)).transpose()?;
    Ok(Key::try_from(claim.key.as_slice()).ok().and_then(|key| Some((state.key_role(&key)?, job))))
}

fn private() -> Status {
    Status::permission_denied(
        "this is private: only the owner of its job reads it, and accounts that he names with `job share`",
    )
}
