//! Rentals that are made for a verified program (`arrays/reruns.rs`).
//!
//! All pay of such a rental is withheld until the job's checks are decided, however long the job
//! takes. The machine works for no other job meanwhile, because a buyer who can make it lose its pay
//! would get that other work for free. A job in the virtual machine pays for fuel instead of time.

use crate::{
    ids::{AgreementId, JobId, MachineId},
    invariants::ensure,
    rows::{
        agreements::{AgreementRow, MS_PER_S},
        machines::MachineRow,
        market::OrderRow,
        reruns::ContingentRental,
        verification::ProverStanding,
    },
    state::State,
};
use matrixai_protocol::reruns;

/// Marks a rental that is starting, if its order belongs to a verified program.
pub(super) fn begin(state: &mut State, agreement: AgreementId) {
    let Some(row) = state.agreements.rows.get(&agreement) else { return };
    let Some(job) = row.original_order.as_ref().and_then(|order| order.array) else { return };
    let Some(verified) = state.reruns(job) else { return };
    let (cores, fuel) = (state.arrays.cores(&row.machine), verified.is_exact.then_some(0));
    state.agreements.contingent.insert(agreement, ContingentRental { job, cores, fuel });
}

/// Returns whether a machine is rented for a verified program other than this job.
pub(crate) fn excludes(state: &State, machine: &MachineRow, job: JobId) -> bool {
    let rental = machine.agreement.and_then(|id| state.agreements.contingent.get(&id));
    rental.is_some_and(|rental| rental.job != job)
}

/// Returns whether an order belongs to a job that has rejected this machine's results. Such an order
/// can still match the machine's offer, but the rental could do no work and must not start.
pub(super) fn is_barred(state: &State, order: &OrderRow, machine: MachineId) -> bool {
    let rejected = (machine, ProverStanding::Rejected);
    order.array.is_some_and(|job| state.provers(job).any(|prover| prover == rejected))
}

/// Returns whether a rental's pay still depends on checks.
pub(super) fn is_undecided(state: &State, agreement: AgreementId) -> bool {
    let verified = state.agreements.contingent.get(&agreement).and_then(|of| state.reruns(of.job));
    verified.is_some_and(|row| !row.is_released)
}

/// Adds fuel to a machine's rental, if that is billed by this job's fuel.
pub(crate) fn credit(state: &mut State, job: JobId, machine: MachineId, fuel: u64) {
    let agreement = state.machines.get(&machine).and_then(|row| row.agreement);
    let rental = agreement.and_then(|id| state.agreements.contingent.get_mut(&id));
    if let Some(rental) = rental.filter(|rental| rental.job == job) {
        rental.fuel = rental.fuel.map(|used| used.saturating_add(fuel));
    }
}

/// Returns the time in ms that a rental's fuel is worth, or `None` if it is billed by time.
pub(super) fn fuel_ms(state: &State, row: &AgreementRow, now_ms: u64) -> Option<u64> {
    let rental = state.agreements.contingent.get(&row.id)?;
    let billed_ms = reruns::billed_ms(rental.fuel?, rental.cores, row.earned_ms(now_ms));
    Some(billed_ms.min(row.duration_s.saturating_mul(MS_PER_S)))
}

/// Returns whether a rental's fuel has used up the money that is reserved for it.
pub(crate) fn is_spent(state: &State, agreement: AgreementId, now_ms: u64) -> bool {
    state.agreements.rows.get(&agreement).is_some_and(|row| {
        fuel_ms(state, row, now_ms) == Some(row.duration_s.saturating_mul(MS_PER_S))
    })
}

/// Checks that only unsettled rentals are marked, and that none is paid before its job is decided.
pub(crate) fn check(state: &State) -> Result<(), String> {
    state.agreements.contingent.iter().try_for_each(|(id, _)| {
        let is_unpaid = state.agreement(*id).is_some_and(|row| row.earns() && row.paid.is_zero());
        ensure(is_unpaid, || format!("agreement {id} was paid or settled before its checks"))
    })
}
