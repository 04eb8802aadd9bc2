//! Serves the envelopes with which a worker verifies that its owner has asked for a program, and those with
//! which a buyer verifies the keys of the machines that it trusts.

use super::{convert, market::query_blocking};
use crate::shared::Shared;
use matrixai_proto::v1::{
    Envelope, GetAuthorisationsReply, GetAuthorisationsRequest, GetOwnershipReply,
    GetOwnershipRequest, OwnedMachine, OwnerBaseline,
};
use matrixai_state::{
    State,
    command::Abilities,
    ids::{AccountId, JobId, MachineId},
};
use prost::Message as _;
use tonic::Status;

/// The most machines in one reply. Each has an envelope of at most 16 KiB.
const MACHINES_PER_REPLY: usize = 128;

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
    // A delegated key must not count as the owner's own, which can replace the account's key.
    let is_delegated = |key: &Vec<u8>| {
        key.as_slice().try_into().is_ok_and(|key| state.delegated_key(key).is_some())
    };
    let signers = signers.filter(|key| !is_delegated(key));
    let mut keys: Vec<Vec<u8>> = current.map(Vec::from).chain(signers).collect();
    keys.sort_unstable();
    keys.dedup();
    OwnerBaseline { account: owner.0.to_vec(), keys, jobs: state.jobs_without_envelopes(owner) }
}

pub(super) async fn ownership(
    shared: &Shared,
    request: GetOwnershipRequest,
) -> Result<GetOwnershipReply, Status> {
    let account = AccountId(convert::id("account", &request.account)?);
    let (after, job) = (
        convert::optional_id("after", &request.after)?.map(MachineId),
        convert::optional_id("job", &request.job)?.map(JobId),
    );
    query_blocking(shared.view().await?, move |state| {
        let all = state.machines().take_while(|_| request.with_machines);
        let own = all.filter(|row| {
            row.owner == account
                && !row.revoked
                && Some(row.id) > after
                && state.abilities(row.id).contains(Abilities::ENCRYPTION)
        });
        let machines = own.take(MACHINES_PER_REPLY).map(|row| OwnedMachine {
            key: row.key.into(),
            envelope: state.authorisations(row.id.0).next().unwrap_or_default().into(),
            online: row.online,
            holds_key: job.is_some_and(|job| state.machine_key(job, row.id).is_some()),
        });
        GetOwnershipReply {
            key_changes: state.authorisations(account.0).map(Vec::from).collect(),
            machines: machines.collect(),
        }
    })
    .await
}
