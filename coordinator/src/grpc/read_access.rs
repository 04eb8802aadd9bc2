//! Authenticates requests for private data and checks the caller's read access.

use super::convert;
use crate::{
    artifacts::{ArtifactError, audiences::Readers},
    ingress,
    records::{Lookup, Reader},
    shared::Shared,
};
use matrixai_proto::{
    envelope::{PEER, READ},
    v1::{Envelope, ReadClaim},
};
use matrixai_protocol::Hash;
use matrixai_state::{
    Refusal, Signer, State,
    access::KeyStatus,
    custody::{AccessScope, Contents},
    ids::{JobId, Key},
};
use matrixai_transport::Caller;
use prost::Message as _;
use std::sync::Arc;
use tonic::Status;

/// Whether a request comes from another coordinator, which may read everything because it stores
/// everything.
pub(super) fn is_peer(shared: &Shared, claim: Option<&Envelope>, caller: Option<&Caller>) -> bool {
    claim.is_some_and(|claim| claim.method == PEER)
        && shared.check_peer_claim(claim, caller).is_ok()
}

/// Whether the claim's signer may read an artifact, judging only by this coordinator's local
/// knowledge.
fn may_read_locally(
    shared: &Shared,
    claim: Option<&Envelope>,
    (hash, readers): (&Hash, &Readers),
) -> bool {
    readers.allows(|_| false)
        || shared
            .stale_view()
            .is_ok_and(|state| may_read(&state, claim, (hash, readers)).unwrap_or(false))
}

/// Whether a known account or machine has signed a read claim for this artifact, regardless of its
/// access rights.
pub(super) fn has_valid_claim(shared: &Shared, claim: &Envelope, hash: &Hash) -> bool {
    shared.stale_view().is_ok_and(|state| matches!(signer(&state, Some(claim), hash), Ok(Some(_))))
}

/// Checks that the claim's signer may read a locally stored artifact.
///
/// # Errors
/// Returns PERMISSION_DENIED, or UNAUTHENTICATED if the claim is invalid.
pub(super) async fn check_artifact(
    shared: &Shared,
    claim: Option<&Envelope>,
    hash: &Hash,
    status: fn(ArtifactError) -> Status,
) -> Result<(), Status> {
    let readers = shared.artifacts().readers(*hash).await.map_err(status)?;
    if may_read_locally(shared, claim, (hash, &readers)) {
        return Ok(());
    }
    shared.artifacts().sync_audiences(*hash).await.map_err(status)?;
    let readers = shared.artifacts().readers(*hash).await.map_err(status)?;
    // The view is linearizable because a very recent lease or reader may be missing from the local
    // state.
    let state = with_retired_jobs(shared, shared.view().await?, claim, &readers).await?;
    if may_read(&state, claim, (hash, &readers))? { Ok(()) } else { Err(private(&state, claim)) }
}

/// Works like [`may_read_locally`], and also consults this coordinator's records.
pub(super) async fn may_read_now(shared: &Shared, claim: Option<&Envelope>, hash: &Hash) -> bool {
    let Ok(readers) = shared.artifacts().readers(*hash).await else { return false };
    let with_records = async || {
        let state = with_retired_jobs(shared, shared.stale_view()?, claim, &readers).await?;
        may_read(&state, claim, (hash, &readers))
    };
    may_read_locally(shared, claim, (hash, &readers)) || with_records().await.unwrap_or(false)
}

/// Adds the retired jobs that decide who reads an artifact to a view: the job that the claim names, and the
/// verified program whose result the artifact is.
async fn with_retired_jobs(
    shared: &Shared,
    view: Arc<State>,
    claim: Option<&Envelope>,
    readers: &Readers,
) -> Result<Arc<State>, Status> {
    let is_unknown = |scope: &&AccessScope| {
        scope.contents == Contents::Withheld && view.effective_scope(scope).is_none()
    };
    let withheld = readers.scopes().iter().filter(is_unknown);
    let withheld: Vec<_> = withheld.map(|scope| Lookup::of_vault(scope.vault)).collect();
    let claimed = claim.and_then(claimed_job).filter(|job| !view.is_resident(*job));
    if claim.is_none() || view.records_end() == 0 || claimed.is_none() && withheld.is_empty() {
        return Ok(view);
    }
    let restore = move |reader: &Reader<'_>| {
        let (mut state, mut jobs) = (reader.view().clone(), Vec::from_iter(claimed));
        for vault in withheld {
            match reader.find(Lookup::WithheldVault, &(vault..=vault), None).next().transpose()? {
                Some((_, position)) => jobs.push(JobId(reader.subject_at(position)?)),
                None => drop(reader.is_complete()?),
            }
        }
        jobs.into_iter().try_for_each(|job| reader.restore_job(&mut state, job).map(drop))?;
        Ok(Arc::new(state))
    };
    shared.read_records(view, restore).await
}

/// Returns the job that a claim names as its subject. The claim is only decoded here.
fn claimed_job(claim: &Envelope) -> Option<JobId> {
    Some(JobId(ReadClaim::decode(claim.payload.as_slice()).ok()?.subject.try_into().ok()?))
}

/// Checks that the claim's signer may read the output of a job's tasks.
///
/// # Errors
/// Fails like [`check_artifact`].
pub(super) fn check_job(state: &State, claim: Option<&Envelope>, job: JobId) -> Result<(), Status> {
    if state.deletion(job.0).is_some() {
        return Err(Status::failed_precondition(format!("job_deleted: {}", Refusal::JobDeleted)));
    }
    let Some(scope) = state.output_scope(job) else { return Ok(()) };
    let allowed = signer(state, claim, &job.0)?
        .is_some_and(|(signer, job)| state.readable_for(signer, job)(&scope));
    if allowed { Ok(()) } else { Err(private(state, claim)) }
}

/// Checks that an account has signed a claim for its own id.
///
/// # Errors
/// Fails like [`check_artifact`].
pub(super) fn check_account(
    state: &State,
    claim: Option<&Envelope>,
    account: matrixai_state::ids::AccountId,
) -> Result<(), Status> {
    let is_own = signer(state, claim, &account.0)?
        .is_some_and(|(signer, _)| signer.member().is_some_and(|(own, _)| own == account));
    if is_own {
        Ok(())
    } else {
        Err(Status::permission_denied("only an account itself can list its storage"))
    }
}

fn may_read(
    state: &State,
    claim: Option<&Envelope>,
    (hash, readers): (&Hash, &Readers),
) -> Result<bool, Status> {
    if let Some(made) = claim.and_then(|claim| output_scope_of_claimed_job(state, claim)) {
        return Ok(readers.allows(|scope| made.is_some() && state.effective_scope(scope) == made));
    }
    let opens = signer(state, claim, hash)?.map(|(signer, job)| state.readable_for(signer, job));
    Ok(readers.allows(|scope| opens.as_ref().is_some_and(|opens| opens(scope))))
}

/// If an account's claim names a job, returns the access scope of that job's outputs, provided that
/// the account may read them. A browser signs one such claim per page, because it cannot sign one
/// for every file on the page.
fn output_scope_of_claimed_job(state: &State, claim: &Envelope) -> Option<Option<AccessScope>> {
    let job = claimed_job(claim)?;
    let (account @ (Signer::Account(_) | Signer::Delegate(..)), _) =
        signer(state, Some(claim), &job.0).ok()??
    else {
        return None;
    };
    Some(state.output_scope(job).filter(state.readable_by(account)))
}

/// Returns the signer of a claim for this artifact or job and, for a machine, the job on whose
/// behalf it reads. Returns `None` if there is no claim or the key is unknown.
fn signer(
    state: &State,
    claim: Option<&Envelope>,
    subject: &[u8],
) -> Result<Option<(Signer, Option<JobId>)>, Status> {
    let Some(claim) = claim else { return Ok(None) };
    let claimed: ReadClaim = ingress::verify_claim(claim, READ, state)?;
    ingress::check_lifetime(claim, state)?;
    if claimed.subject != subject {
        return Err(Status::unauthenticated(
            "the claim is for a different artifact or job than the request",
        ));
    }
    let job = (!claimed.job.is_empty())
        .then(|| convert::id("job", &claimed.job).map(JobId))
        .transpose()?;
    Ok(Key::try_from(claim.key.as_slice()).ok().and_then(|key| Some((state.key_role(&key)?, job))))
}

/// Returns the reason for which a key can do nothing at all, if there is one.
pub(super) fn barred(state: &State, key: &[u8]) -> Option<Status> {
    let key = Key::try_from(key).ok()?;
    let reason = match state.delegated_key(&key) {
        Some(KeyStatus::Expired(_)) => Refusal::KeyExpired,
        Some(KeyStatus::Revoked) => Refusal::KeyRevoked,
        Some(KeyStatus::Valid(_)) | None if state.is_suspended(state.account_of_key(&key)?) => {
            Refusal::AccountSuspended
        }
        Some(KeyStatus::Valid(_)) | None => return None,
    };
    Some(Status::permission_denied(format!("{}: {reason}", reason.name())))
}

fn private(state: &State, claim: Option<&Envelope>) -> Status {
    if let Some(status) = claim.and_then(|claim| barred(state, &claim.key)) {
        return status;
    }
    Status::permission_denied(
        "this is private: only the job's owner and the accounts added with `job share` can read it",
    )
}
