//! Tells whether a machine still has anything to lose in a job.

use super::escrow;
use crate::{
    ids::{JobId, MachineId},
    rows::{
        disputes::{DisputeRow, Side, Subject},
        verification::ProverStanding,
    },
    state::State,
};

/// Returns a party of a pending dispute that has nothing left to lose in it.
pub(super) fn eliminated(state: &State, row: &DisputeRow) -> Option<Side> {
    let is_challenge = matches!(row.subject, Subject::Challenge(_));
    let is_out = |machine: MachineId| {
        state.machines.get(&machine).is_none_or(|of| of.proven_wrong())
            || row.rounds.is_empty()
                && is_dismissed(state, row.job, machine)
                && !(is_challenge && escrow::is_vindicated(state, row.job, machine))
    };
    let mut sides =
        Side::BOTH.into_iter().filter(|_| row.verdict.is_none() && !row.is_about_storage());
    sides.find(|side| row.machine(*side).is_some_and(is_out))
}

/// Returns whether a machine has forfeited its pay for a job.
pub(super) fn is_dismissed(state: &State, job: JobId, machine: MachineId) -> bool {
    // A settled training no longer changes, so only its disputes show who has refunded its pay.
    let has_refunded = |row: &DisputeRow| {
        matches!(row.subject, Subject::Challenge(_))
            && row.accused == machine
            && row.verdict.is_some_and(|verdict| verdict.is_against(Side::Defender))
    };
    match state.jobs.get(&job) {
        Some(row) => row.is_guilty(machine) || state.disputes.in_job(job).any(has_refunded),
        None => state.provers(job).any(|prover| prover == (machine, ProverStanding::Rejected)),
    }
}

/// Returns whether a buyer's challenge can still win a machine's pay for a job.
pub(super) fn has_pay_at_stake(state: &State, job: JobId, machine: MachineId) -> bool {
    state.machines.get(&machine).is_some_and(|row| !row.proven_wrong())
        && (!is_dismissed(state, job, machine) || escrow::is_vindicated(state, job, machine))
}
