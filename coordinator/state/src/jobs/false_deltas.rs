//! Deltas of a language model that members find false while they reduce them (protocol.md §2.8). No quorum holds a delta, so a member
//! could name one that does not exist, and end everybody's training at no cost. The others compute its segment instead, which is a replay:
//! where two other owners' machines contradict it, it is convicted and the round goes on without it.

use super::{JobRow, Member, Vote};
use crate::{command::TaskFailed, ids::MachineId, outcome::Refusal, state::State};

/// As for any disputed replay, one owner's word convicts nobody. The market gives a training one machine of an owner.
const ACCUSERS_MIN: usize = 2;

/// A delta that is proven false.
#[derive(Debug)]
pub(super) struct Exposure {
    /// From 0.
    pub(super) round: u32,
    pub(super) liar: MachineId,
    /// Active members that have not found it false.
    pub(super) bystanders: Vec<MachineId>,
}

/// A report of bad data as a vote in the open reduction.
pub(super) fn complaint(state: &State, cmd: &TaskFailed) -> Result<Vote, Refusal> {
    let detail = cmd.detail.clone();
    let row = state.jobs.rows.get(&cmd.job).filter(|row| row.spec.language().is_some());
    let Some((row, (virtual_worker, delta))) = row.zip(cmd.false_delta) else { return Ok(Vote::BadData(detail)) };
    let task = row.round.checked_sub(1).and_then(|round| state.jobs.tasks.get(&(row.id, round, virtual_worker)));
    task.filter(|task| task.delta == delta)
        .map(|_| Vote::FalseDelta(virtual_worker, detail))
        .ok_or(Refusal::StaleAttempt)
}

/// The delta that a strict majority of the active members has found false.
pub(super) fn exposure(state: &State, row: &JobRow) -> Option<Exposure> {
    let round = row.round.checked_sub(1)?;
    row.active().filter_map(accused).find_map(|virtual_worker| {
        let liar = state.jobs.tasks.get(&(row.id, round, virtual_worker))?.machine;
        let (accusers, others): (Vec<_>, Vec<_>) = row.active().partition(|one| accused(one) == Some(virtual_worker));
        let bystanders = others.iter().map(|member| member.machine).collect();
        (accusers.len() > others.len() && accusers.len() >= ACCUSERS_MIN).then_some(Exposure {
            round,
            liar,
            bystanders,
        })
    })
}

fn accused(member: &Member) -> Option<u32> {
    match member.vote.as_ref()? {
        Vote::FalseDelta(virtual_worker, _) => Some(*virtual_worker),
        Vote::Made(_) | Vote::Read(..) | Vote::BadData(_) => None,
    }
}
