//! Serves the envelopes with which a worker verifies that its owner has asked for a program.

use super::{convert, market::query_blocking};
use crate::shared::Shared;
use matrixai_proto::v1::{
    Envelope, GetAuthorisationsReply, GetAuthorisationsRequest, OwnerBaseline,
};
use matrixai_state::{
    State,
    ids::{AccountId, JobId, MachineId},
};
use prost::Message as _;
use tonic::Status;

pub(super) async fn get(
    shared: &Shared,
    request: GetAuthorisationsRequest,
) -> Result<GetAuthorisationsReply, Status> {
    let (machine, job) = (
        MachineId(convert::id("machine", &request.machine)?),
        convert::optional_id("job", &request.job)?.map(JobId),
    );
    let owner_of = |state: &State| state.machine(machine).map(|row| row.owner);
    let mut state = shared.stale_view()?;
    // A view that already has the job needs no round of the quorum, unless the worker has found it too old.
    if request.is_fresh
        || job.is_none_or(|job| state.array(job).is_none())
        || owner_of(&state).is_none()
    {
        state = shared.view().await?;
    }
    let owner = owner_of(&state).ok_or_else(|| convert::unknown("machine", &machine))?;
    let Some(job) = job else {
        let baseline = query_blocking(state, move |state| baseline(state, owner)).await?;
        return Ok(GetAuthorisationsReply { envelopes: Vec::new(), baseline: Some(baseline) });
    };
    let envelopes = state
        .authorisations(owner.0)
        .chain(state.authorisations(job.0))
        .map(<[u8]>::to_vec)
        .collect();
    Ok(GetAuthorisationsReply { envelopes, baseline: None })
}

fn baseline(state: &State, owner: AccountId) -> OwnerBaseline {
    let row = state.account(owner);
    let current = row
        .into_iter()
        .flat_map(|row| row.key.into_iter().chain(row.recovery_key.as_deref().copied()));
    // A key that has been replaced may have signed jobs that are still open.
    let envelopes = state.open_arrays_of(owner).flat_map(|row| state.authorisations(row.id.0));
    let signers = envelopes.filter_map(|bytes| Some(Envelope::decode(bytes).ok()?.key));
    let mut keys: Vec<Vec<u8>> = current.map(Vec::from).chain(signers).collect();
    keys.sort_unstable();
    keys.dedup();
    OwnerBaseline { account: owner.0.to_vec(), keys, jobs: state.jobs_without_envelopes(owner) }
}
