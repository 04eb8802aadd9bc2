//! The index of pending earnings: for each account and machine, the agreements and jobs whose pay
//! has not been released yet.
//!
//! A job's pay is locked until its verdict, and an agreement's until its dispute window ends
//! (`agreements/pay.rs`). Both amounts are functions of their rows and the time, so this index only
//! records which rows to read. A backed network also locks the payments of a job for the dispute
//! window after its verdict (`earning/locked.rs`).

pub(crate) mod locked;
pub(crate) mod tables;

use crate::{
    ids::{AccountId, AgreementId, JobId, MachineId},
    invariants::ensure,
    money::Money,
    rows::{
        agreements::Earning,
        jobs::{JobRow, MemberStatus},
    },
    state::State,
};
use std::collections::BTreeSet;

type Key = (AccountId, MachineId, Earning);

impl State {
    /// Returns the pay that an account's machines have earned so far but could still lose. The pay
    /// is released unless one of their proofs is rejected.
    pub fn locked(&self, account: AccountId) -> Money {
        let first = (account, MachineId([0; 20]), Earning::Agreement(AgreementId([0; 20])));
        let last = (account, MachineId([0xff; 20]), Earning::Job(JobId([0xff; 20])));
        let sum = |sum: Money, amount: Money| sum.checked_add(amount).unwrap_or(Money::MAX);
        let amount = |key @ &(_, machine, earning): &Key| match earning {
            Earning::Agreement(id) => {
                self.agreements.get(&id).map_or(Money::ZERO, |row| row.locked_at(self.now_ms()))
            }
            Earning::Job(id) => match self.jobs.get(&id).filter(|row| !row.state.closed()) {
                Some(row) => job_pay(row, machine),
                None => {
                    let own = self.earnings.locked_in(id).iter().filter(|of| of.key(id) == *key);
                    own.map(|payment| payment.amount).fold(Money::ZERO, sum)
                }
            },
        };
        self.earnings.rows.range(first..=last).map(|(key, ())| amount(key)).fold(Money::ZERO, sum)
    }
}

/// Returns whether any of an account's machines has an agreement or job whose pay is not settled.
pub(crate) fn is_pending(state: &State, account: AccountId) -> bool {
    let first = (account, MachineId([0; 20]), Earning::Agreement(AgreementId([0; 20])));
    state.earnings.rows.range(first..).next().is_some_and(|((owner, ..), ())| *owner == account)
}

/// Returns what a job will pay a machine if the machine's proof is accepted.
pub(crate) fn job_pay(row: &JobRow, machine: MachineId) -> Money {
    let rent = |price: Money, ms| price.rent_paid(ms).unwrap_or(Money::MAX);
    let member = row.member(machine).filter(|member| member.status != MemberStatus::Guilty);
    let inside = member.into_iter().flat_map(|member| {
        let trained_ms = member.trained_ms.saturating_sub(member.unpaid_ms);
        [rent(member.price_per_hour, trained_ms), rent(member.price_per_hour, member.verified_ms)]
    });
    let outside = row
        .external_verifiers
        .iter()
        .filter(|outsider| outsider.machine == machine && !outsider.guilty);
    let outside = outside.map(|outsider| rent(outsider.price_per_hour, outsider.verified_ms));
    inside
        .chain(outside)
        .fold(Money::ZERO, |sum, amount| sum.checked_add(amount).unwrap_or(Money::MAX))
}

/// Returns the part of a training job's hold that neither its machines nor the fee have earned so far. The
/// pay of the machine `forfeiting` counts as unspent.
pub(crate) fn unspent_hold(state: &State, job: JobId, forfeiting: Option<MachineId>) -> Money {
    let Some((row, hold)) = state.jobs.get(&job).zip(state.hold(job)) else { return Money::ZERO };
    let sum = |sum: Money, amount: Money| sum.checked_add(amount).unwrap_or(Money::MAX);
    let members = row.members.iter().map(|member| member.machine);
    let machines: BTreeSet<_> =
        members.chain(row.external_verifiers.iter().map(|of| of.machine)).collect();
    let paid = machines.into_iter().filter(|machine| Some(*machine) != forfeiting);
    let owed = paid.map(|machine| job_pay(row, machine)).fold(Money::ZERO, sum);
    hold.remaining().saturating_sub(sum(owed, owed.fee_held(row.fee_bp).unwrap_or(Money::MAX)))
}

/// Adds the machines that were just rented for a job to the index of pending earnings, and fixes
/// the fees of their pools.
pub(crate) fn job_matched(state: &mut State, job: JobId) {
    let Some(row) = state.jobs.get(&job) else { return };
    for member in &row.members {
        state.pools.record_sale(member.machine, Earning::Job(job));
    }
    for key in job_keys(row) {
        state.earnings.rows.insert(key, ());
    }
}

/// Adds a machine that earns from a job as an outside verifier.
pub(crate) fn job_verified(state: &mut State, job: JobId, owner: AccountId, machine: MachineId) {
    state.earnings.rows.insert((owner, machine, Earning::Job(job)), ());
}

/// Removes a closed job from the index, except for the payments that stay locked.
pub(crate) fn job_closed(state: &mut State, job: JobId) {
    let Some(row) = state.jobs.get(&job) else { return };
    let locked: BTreeSet<Key> =
        state.earnings.locked_in(job).iter().map(|of| of.key(job)).collect();
    for key in job_keys(row).difference(&locked) {
        state.earnings.rows.remove(key);
    }
}

fn job_keys(row: &JobRow) -> BTreeSet<Key> {
    let members = row.members.iter().map(|member| (member.owner, member.machine));
    let outsiders =
        row.external_verifiers.iter().map(|outsider| (outsider.owner, outsider.machine));
    members
        .chain(outsiders)
        .map(|(owner, machine)| (owner, machine, Earning::Job(row.id)))
        .collect()
}

/// Returns a machine's agreements that have started and are not fully paid.
pub(crate) fn agreements_of(
    state: &State,
    owner: AccountId,
    machine: MachineId,
) -> Vec<AgreementId> {
    let last = Earning::Agreement(AgreementId([0xff; 20]));
    let range = (owner, machine, Earning::Agreement(AgreementId([0; 20])))..=(owner, machine, last);
    let id = |earning: &Earning| match earning {
        Earning::Agreement(id) => Some(*id),
        Earning::Job(_) => None,
    };
    state.earnings.rows.range(range).filter_map(|((_, _, earning), ())| id(earning)).collect()
}

/// Checks that the index lists exactly the agreements and jobs with pending pay.
pub(crate) fn check(state: &State) -> Result<(), String> {
    let agreements = state.agreements().filter(|row| row.earns());
    let agreements = agreements.map(|row| (row.seller, row.machine, Earning::Agreement(row.id)));
    let jobs = state.jobs().filter(|row| !row.state.closed()).flat_map(job_keys);
    let locked = state.earnings.all_locked().map(|(job, payment)| payment.key(job));
    let wanted: BTreeSet<Key> = agreements.chain(jobs).chain(locked).collect();
    let listed = state.earnings.rows.iter().map(|(key, ())| *key);
    ensure(listed.eq(wanted), || "the index of pending earnings is inconsistent".to_owned())
}
