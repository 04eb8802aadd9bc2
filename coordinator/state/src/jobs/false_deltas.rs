//! Deltas that members find to be false during a reduction (protocol.md §2.8). A member could report
//! a delta that does not exist and end the job for everyone at no cost. The other members therefore
//! compute its segment themselves, which amounts to a replay. The member then loses a dispute or a
//! vote, and the round continues without it.

use crate::{
    command::TaskFailed,
    ids::MachineId,
    outcome::Refusal,
    rows::jobs::{JobRow, Member, Vote},
    state::State,
};

/// The minimum number of accusers in a vote. The market gives a training in rounds at most one
/// machine per owner.
const ACCUSERS_MIN: usize = 2;

/// A weight update (delta) in a training job that has been proven false.
#[derive(Debug)]
pub(super) struct ProvenFalseDelta {
    /// The training round of the false weight update, counted from 0.
    pub(super) round: u32,
    pub(super) culprit: MachineId,
    /// The training job's active machines that have not reported the weight update as false.
    pub(super) bystanders: Vec<MachineId>,
}

/// Converts a report of bad data into a vote in the open reduction.
pub(super) fn to_vote(state: &State, cmd: &TaskFailed) -> Result<Vote, Refusal> {
    let detail = cmd.detail.clone();
    let row = state
        .jobs
        .rows
        .get(&cmd.job)
        .filter(|row| row.spec.language().is_some() || state.is_refereed(row.id));
    let Some((row, (virtual_worker, delta))) = row.zip(cmd.false_delta) else {
        return Ok(Vote::BadData(detail));
    };
    let task = row
        .round
        .checked_sub(1)
        .and_then(|round| state.jobs.tasks.get(&(row.id, round, virtual_worker)));
    task.filter(|task| task.delta == delta)
        .map(|_| Vote::FalseDelta(virtual_worker, detail))
        .ok_or(Refusal::StaleAttempt)
}

/// Returns the delta that a strict majority of the active members has found to be false, if any.
pub(super) fn find_proven(state: &State, row: &JobRow) -> Option<ProvenFalseDelta> {
    let round = row.round.checked_sub(1)?;
    row.active().filter_map(accused).find_map(|virtual_worker| {
        let culprit = state.jobs.tasks.get(&(row.id, round, virtual_worker))?.machine;
        let (accusers, others): (Vec<_>, Vec<_>) =
            row.active().partition(|one| accused(one) == Some(virtual_worker));
        let bystanders = others.iter().map(|member| member.machine).collect();
        (accusers.len() > others.len() && accusers.len() >= ACCUSERS_MIN)
            .then_some(ProvenFalseDelta { round, culprit, bystanders })
    })
}

pub(super) fn accused(member: &Member) -> Option<u32> {
    match member.vote.as_ref()? {
        Vote::FalseDelta(virtual_worker, _) => Some(*virtual_worker),
        Vote::Made(_) | Vote::Read(..) | Vote::BadData(_) => None,
    }
}
