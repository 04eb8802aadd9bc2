//! Finds what a command names that may have retired. Jobs are [recalled](super::recall) before it.

use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::access::DELETED_MAX;
use matrixai_state::{
    Refusal, State,
    admin::Action,
    ids::{AgreementId, JobId, MachineId, OfferId},
};

/// Returns the jobs that a command of an account names, and whose rows it reads.
pub(crate) fn named_jobs(state: &State, kind: &Kind) -> Vec<JobId> {
    let ids: Vec<&Vec<u8>> = match kind {
        Kind::SubmitArray(array) => return sources(array),
        Kind::PublishListing(listing) => vec![&listing.training],
        Kind::CancelJob(v1::CancelJob { job })
        | Kind::DeleteJob(v1::DeleteJob { job })
        | Kind::HoldJob(v1::HoldJob { job, .. })
        | Kind::AppendTasks(v1::AppendTasks { job, .. })
        | Kind::ShareJob(v1::ShareJob { job, .. })
        | Kind::RenewUrls(v1::RenewUrls { job, .. })
        | Kind::GrantKeys(v1::GrantKeys { job, .. })
        | Kind::ReserveTokens(v1::ReserveTokens { job, .. })
        | Kind::SampleAnswer(v1::SampleAnswer { job, .. }) => vec![job],
        Kind::OpenDispute(dispute) => vec![&dispute.job],
        Kind::Propose(v1::Propose {
            action: Some(v1::AdminAction { kind: Some(v1::admin_action::Kind::DeleteData(data)) }),
            ..
        }) => data.jobs.iter().take(DELETED_MAX).collect(),
        Kind::Approve(approval) => {
            let proposal = state.proposals().find(|row| row.id.0[..] == approval.proposal);
            let Some(Action::DeleteData { jobs, .. }) = proposal.map(|row| &row.action) else {
                return Vec::new();
            };
            return jobs.clone();
        }
        _ => Vec::new(),
    };
    job_ids(ids.into_iter())
}

/// Returns the jobs on which a new array job builds.
pub(crate) fn sources(array: &v1::SubmitArray) -> Vec<JobId> {
    let single = [&array.each_of, &array.again, &array.checkpoints_of];
    job_ids(array.after.iter().chain(&array.files_of).chain(single))
}

/// Returns the offer or agreement that a command names if the state lacks it, with the refusal that the
/// command would have got before it retired.
pub(crate) fn absent_from_market(state: &State, kind: &Kind) -> Option<([u8; 20], Refusal)> {
    let offer = |id: &[u8]| {
        let id = id.try_into().ok().filter(|id| state.offer(OfferId(*id)).is_none())?;
        Some((id, Refusal::OfferClosed))
    };
    match kind {
        Kind::WithdrawOffer(command) => offer(&command.offer),
        Kind::AmendOffer(command) => offer(&command.offer),
        Kind::PlaceOrder(command) => offer(&command.offer),
        Kind::EndAgreement(v1::EndAgreement { agreement })
        | Kind::RenewAgreement(v1::RenewAgreement { agreement, .. }) => {
            let id = agreement.as_slice().try_into().ok()?;
            state.agreement(AgreementId(id)).is_none().then_some((id, Refusal::AgreementClosed))
        }
        _ => None,
    }
}

/// Returns the machine that has signed these commands if they declare its capacity, and a `Recall` has to
/// restore its envelope first. A worker declares its capacity in every session.
pub(crate) fn returning_machine(
    state: &State,
    key: &[u8],
    commands: &[v1::Command],
) -> Option<MachineId> {
    commands.iter().find(|command| matches!(command.kind, Some(Kind::DeclareCapacity(_))))?;
    let machine = MachineId::of_key(state.cluster_id(), key.try_into().ok()?);
    state.retired_envelope(machine).map(|_| machine)
}

fn job_ids<'a>(ids: impl Iterator<Item = &'a Vec<u8>>) -> Vec<JobId> {
    ids.filter_map(|id| id.as_slice().try_into().ok().map(JobId)).collect()
}
