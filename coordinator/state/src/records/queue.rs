//! The bookkeeping that precedes retirement: which jobs are in the state, what they pin, and what has
//! ended.

use crate::{
    budgets,
    ids::AccountId,
    ids::{AgreementId, JobId},
    rows::{
        agreements::AgreementRow,
        records::{Resident, RetiredTotals, Retiree, RetirementPolicy},
    },
    state::State,
};
use matrixai_protocol::array::Vault;
use matrixai_protocol::ids::derive;
use std::collections::BTreeMap;

/// The estimated size of an offer, an agreement or a deletion, in bytes.
const ROW_BYTES: u64 = 256;
/// The estimated size of a report, of a task or of a member, in bytes.
const DETAIL_BYTES: u64 = 128;

impl State {
    /// Returns the limits at which closed jobs retire.
    pub fn retirement_policy(&self) -> RetirementPolicy {
        self.records.policy.get(&()).copied().unwrap_or(RetirementPolicy::DEFAULT)
    }

    /// Returns the counts over all retired jobs.
    pub fn retired_totals(&self) -> RetiredTotals {
        self.records.totals.get(&()).cloned().unwrap_or_default()
    }

    /// Returns whether the state has all rows of a job, so that its records are not needed.
    pub fn is_resident(&self, job: JobId) -> bool {
        self.owner_of(job).is_some() && !self.is_recalled(job)
    }

    /// Returns the agreements that an array job has made for itself. Some of them may have retired.
    pub fn job_rentals(&self, job: JobId) -> impl Iterator<Item = AgreementId> {
        self.records.rentals_of(job)
    }

    /// Returns the jobs of a vault that are in the state.
    pub(crate) fn jobs_in_vault(
        &self,
        owner: AccountId,
        vault: Vault,
    ) -> impl Iterator<Item = JobId> {
        let pin = pin_of(owner, vault);
        self.records
            .pins
            .range((pin, [0; 20])..=(pin, [0xff; 20]))
            .map(|((_, job), ())| JobId(*job))
    }

    /// Returns the index of the log entry that submitted a resident job.
    pub(crate) fn submission_index(&self, job: JobId) -> Option<u64> {
        self.records.residents.get(&job).map(|row| row.index)
    }

    /// Returns whether a job has retired, and a command has needed a copy of its rows since.
    pub fn is_recalled(&self, job: JobId) -> bool {
        self.records.residents.get(&job).is_some_and(|row| row.is_recalled)
    }
}

/// Registers a job whose rows and privacy settings have been stored, and charges its owner.
pub(crate) fn job_opened(state: &mut State, now_ms: u64, (index, job): (u64, JobId), bytes: u64) {
    let Some(owner) = state.owner_of(job) else { return };
    state.jobs.record_submission(owner, index, job);
    budgets::charge(state, now_ms, owner, bytes);
    let row = Resident { index, charged_bytes: bytes, ..Resident::default() };
    state.records.residents.insert(job, row);
    pin_sources(state, job);
}

fn pin_sources(state: &mut State, job: JobId) {
    for source in sources(state, job) {
        state.records.pins.insert((source, job.0), ());
    }
}

/// Returns the jobs whose outputs a job reads.
pub(super) fn sources(state: &State, job: JobId) -> Vec<[u8; 20]> {
    let program = state.arrays.program(job).into_iter();
    program.flat_map(|of| of.files_of.iter().chain(&of.each_of)).map(|of| of.job).collect()
}

/// Keeps the rows of a job's vault in the state for as long as the job is there.
pub(crate) fn pin_vault(state: &mut State, job: JobId) {
    if let Some(vault) = vault_pin(state, job) {
        state.records.pins.insert((vault, job.0), ());
    }
}

pub(super) fn vault_pin(state: &State, job: JobId) -> Option<[u8; 20]> {
    Some(pin_of(state.owner_of(job)?, state.custodies.get(&job)?.vault))
}

fn pin_of(owner: AccountId, vault: Vault) -> [u8; 20] {
    derive(&[b"MatrixAI/vault-pin/v1", &owner.0, &vault])
}

/// Registers a new agreement, which may belong to an array job.
pub(crate) fn agreement_made(state: &mut State, agreement: AgreementId, job: Option<JobId>) {
    if let Some(row) = state.agreements.get(&agreement) {
        state.records.pins.insert((row.offer.0, agreement.0), ());
    }
    if let Some(job) = job.filter(|job| state.is_resident(*job)) {
        state.records.rentals.insert((job, agreement), ());
        state.records.pins.insert((agreement.0, job.0), ());
    }
}

/// Queues a job that has closed.
pub(crate) fn job_closed(state: &mut State, job: JobId) {
    if let Some(row) = state.records.residents.get(&job) {
        queue_job(state, job, row.charged_bytes);
    }
}

/// Queues a job if it is closed. `own_bytes` is its size without its reports, tasks and members.
fn queue_job(state: &mut State, job: JobId, own_bytes: u64) {
    let Some(closed_ms) = state.closed_ms(job) else { return };
    let details = match state.jobs.get(&job) {
        Some(_) => state.jobs.tasks().range((job, 0, 0)..=(job, u32::MAX, u32::MAX)).count(),
        None => state.arrays.detail_rows(job),
    };
    let bytes = DETAIL_BYTES.saturating_mul(details as u64).saturating_add(own_bytes);
    push(state, (closed_ms, Retiree::Job(job)), bytes);
    // A verified program counts as running until its results are released.
    if !state.arrays.awaits_release(job) {
        unlist(state, job);
    }
}

/// Removes a closed job from the index of its owner's open jobs.
pub(crate) fn unlist(state: &mut State, job: JobId) {
    if let Some((owner, row)) = state.owner_of(job).zip(state.records.residents.get(&job)) {
        state.jobs.unlist(owner, row.index, job);
    }
}

/// Queues an offer, an agreement or a volume that has ended at this ledger time, in ms.
pub(crate) fn ended(state: &mut State, at_ms: u64, retiree: Retiree) {
    push(state, (at_ms, retiree), ROW_BYTES);
}

fn push(state: &mut State, key: (u64, Retiree), bytes: u64) {
    let replaced = state.records.queue.insert(key, bytes).unwrap_or(0);
    let total = state.records.queued_bytes().saturating_sub(replaced).saturating_add(bytes);
    state.records.queued_bytes.insert((), total);
}

/// Takes the oldest entry from the queue if the policy lets it retire.
pub(super) fn pop_due(state: &mut State, now_ms: u64) -> Option<(u64, Retiree)> {
    let (key @ &(at_ms, _), &bytes) = state.records.queue.first()?;
    let (key, policy, total) = (*key, state.retirement_policy(), state.records.queued_bytes());
    let is_due = now_ms.saturating_sub(at_ms) >= policy.after_ms()
        || state.records.queue.len() > policy.count_max.into()
        || total > policy.bytes_max;
    if is_due {
        state.records.queue.remove(&key);
        state.records.queued_bytes.insert((), total.saturating_sub(bytes));
    }
    is_due.then_some(key)
}

/// Builds these tables for a state that was converted from the previous rules. Everything that has
/// ended joins the queue, from which each later log entry retires a bounded number. Closed jobs cost
/// their owners nothing.
pub(crate) fn adopt(state: &mut State) {
    let now_ms = state.now_ms();
    for (index, job) in state.jobs.submissions(..).collect::<Vec<_>>() {
        let bytes = match state.arrays.get(&job).zip(state.arrays.program(job)) {
            Some(rows) => budgets::job_bytes(&rows),
            None => budgets::job_bytes(&state.jobs.get(&job)),
        };
        let charged_bytes = if state.closed_ms(job).is_some() { 0 } else { bytes };
        job_opened(state, now_ms, (index, job), charged_bytes);
        pin_vault(state, job);
        queue_job(state, job, bytes);
    }
    state.arrays.index_dependencies();
    state.pools.index_hires();
    // Agreements are in the order of their creation, so each one precedes its replacements.
    let mut replacements = BTreeMap::new();
    let facts =
        |row: &AgreementRow| (row.id, row.order, row.reorder, row.closed.map(|_| row.closed_ms));
    for (id, order, reorder, closed_ms) in state.agreements().map(facts).collect::<Vec<_>>() {
        let own = Some(JobId(order.0)).filter(|job| state.arrays.contains(job));
        let job = own.or_else(|| replacements.get(&order).copied());
        replacements.extend(reorder.zip(job));
        agreement_made(state, id, job);
        if let Some(at_ms) = closed_ms {
            ended(state, at_ms, Retiree::Agreement(id));
        }
    }
    // An offer's row does not say when it ended.
    let offers = state.offers().filter(|row| row.status.ended());
    for (id, created_ms) in offers.map(|row| (row.id, row.created_ms)).collect::<Vec<_>>() {
        ended(state, created_ms, Retiree::Offer(id));
    }
    for (id, at_ms) in state.storage.deleted(|id| state.owner_of(JobId(id)).is_none()) {
        ended(state, at_ms, Retiree::Volume(id));
    }
}
