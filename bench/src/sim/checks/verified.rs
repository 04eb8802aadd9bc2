//! Checks verified jobs against their ground truth (`sim/verified.rs`), which the state machine never
//! sees. This file follows each job from its submission until it is settled. `results` checks its
//! machines, verdicts and output, and `payments` checks its rent and royalties.

mod job;
mod payments;
mod results;

use super::{
    CheckResult, FirstApplication, ensure, lease::just_before, pools::PoolChecker,
    records::RecordChecker,
};
use crate::sim::{
    coverage::Coverage,
    entries::LoggedCommand,
    verified::{Customer, JobKind, JobScript, NOISE_E15},
};
use job::{MachineNumbers, WatchedJob};
use matrixai_proto::v1::{SubmitArray, command::Kind};
use matrixai_state::{
    State,
    ids::{JobId, MachineId},
};
use payments::Payments;
use results::Results;
use std::collections::BTreeMap;

const SETTLES: &str = "verified jobs settle after recovery";

/// Tracks the verified jobs that are not settled yet.
#[derive(Debug, Default)]
pub struct VerifiedJobChecker {
    machines: MachineNumbers,
    jobs: BTreeMap<JobId, (WatchedJob, Results, Payments)>,
}

impl VerifiedJobChecker {
    /// Records the number by which the scripts of jobs refer to a machine.
    pub fn add_machine(&mut self, machine: MachineId, number: u64) {
        self.machines.insert(machine, number);
    }

    /// Returns whether all verified jobs so far are closed and paid for.
    pub fn is_settled(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Checks the final state of a simulation.
    ///
    /// # Errors
    /// Fails if a job is not settled, or if money is still reserved for one.
    pub fn check_settled(&self, state: &State) -> CheckResult {
        for (id, (job, _, payments)) in &self.jobs {
            let obstacle = unsettled(state, job, payments);
            ensure(SETTLES, obstacle.is_none(), || {
                let waits = state.array(*id).and_then(|row| state.array_wait_reason(row));
                let leases: Vec<_> = state.array_leases(*id).collect();
                let open = state.answer_checks(*id).filter(|check| check.verdict.is_none());
                let verifiers: Vec<_> = open.map(|check| check.verifier).collect();
                let obstacle = obstacle.unwrap_or_default();
                format!("{job} {obstacle}: {waits:?}, leases {leases:?}, verifiers {verifiers:?}")
            })?;
        }
        // These customers reserve money only for verified jobs.
        [Customer::Plain, Customer::Borrowing].into_iter().try_for_each(|customer| {
            let account = state.account_of_key(&customer.key()).and_then(|id| state.account(id));
            ensure(SETTLES, account.is_none_or(|row| row.held.is_zero()), || {
                format!("a customer without open jobs has reserved money: {account:?}")
            })
        })
    }

    /// Checks a newly applied entry, given the commands that it accepted.
    pub(super) fn applied(
        &mut self,
        first: FirstApplication<'_>,
        accepted: &[&LoggedCommand],
        (pools, records): (&PoolChecker, &RecordChecker),
        coverage: &mut Coverage,
    ) -> CheckResult {
        for command in accepted {
            if let Kind::SubmitArray(submit) = &command.kind
                && let Some(job) = self.watch(first, command, submit, pools)
            {
                self.jobs.insert(job.id, (job, Results::default(), Payments::default()));
            }
        }
        let mut settled = Vec::new();
        for (job, results, payments) in self.jobs.values_mut() {
            // The random commands include reports without records that a machine's key has signed.
            job.has_honest_majority &= !accepted.iter().any(|command| {
                matches!(&command.kind, Kind::BlocksDone(of) if of.job == job.id.0 && of.records.is_empty())
            });
            results.applied(job, first, pools, coverage)?;
            payments.applied(job, first, accepted)?;
            if unsettled(first.after, job, payments).is_none() {
                results.check_final(job, first.after, coverage)?;
                // A job that has retired may have forfeited the pay of one of these rentals.
                payments.check_rent(job, &records.restored(first.after), coverage)?;
                payments.check_royalties(job, first.after, coverage)?;
                settled.push(job.id);
            }
        }
        self.jobs.retain(|id, _| !settled.contains(id));
        Ok(())
    }

    fn watch(
        &self,
        first: FirstApplication<'_>,
        command: &LoggedCommand,
        submit: &SubmitArray,
        pools: &PoolChecker,
    ) -> Option<WatchedJob> {
        let id = JobId(command.created?);
        let script = JobScript::of(first.after, id).filter(|of| of.kind != JobKind::Serving)?;
        let is_all_rented = command.key != Customer::Borrowing.key();
        let cheaters = self.machines.iter().filter(|(_, of)| script.cheat_of(**of).is_some());
        let is_pool = cheaters.clone().all(|(machine, _)| pools.is_affiliated(*machine));
        let is_reproducible =
            script.kind != JobKind::NoisyProgram || submit.reruns?.tolerance_e15 >= NOISE_E15;
        let share_e6 = submit.reruns.map(|of| of.share_e6);
        Some(WatchedJob {
            id,
            script,
            machines: self.machines.clone(),
            buyer: first.after.account_of_key(&command.key)?,
            is_all_rented,
            has_honest_majority: is_reproducible
                && (cheaters.count() <= 1 || is_pool && is_all_rented),
            checks_every_task: share_e6.or(submit.verification.map(|of| of.share_e6))? == 1_000_000,
            tokens_max: submit.listings.as_ref().map_or(0, |of| of.tokens_max),
            fee_bp: just_before(first, command.envelope).policy().fee_bp,
        })
    }
}

/// Returns the reason why a job is not settled, if there is one.
fn unsettled(state: &State, job: &WatchedJob, payments: &Payments) -> Option<&'static str> {
    if !job.is_decided(state) {
        Some("is open or has undecided checks")
    } else if state.array_leases(job.id).next().is_some() {
        Some("still has leases")
    } else if state.hold(job.id).is_some_and(|hold| hold.open) {
        Some("still reserves royalties")
    } else {
        payments.has_open_rental(state).then_some("has a rental that is open or not paid out")
    }
}
