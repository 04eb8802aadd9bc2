//! Checks which machines work for a verified job, which of them are caught, and which results the
//! buyer receives.

use super::job::WatchedJob;
use crate::sim::{
    behaviour::Evidence,
    checks::{
        CheckResult, FirstApplication, ensure,
        pools::{INDEPENDENT, PoolChecker},
    },
    coverage::{Case, Coverage},
    referee::presenting,
    verified::{Cheat, JobKind},
};
use matrixai_state::{
    Signer, State,
    arrays::{ArrayState, CheckVerdict},
    ids::MachineId,
};
use std::collections::BTreeSet;

const HOSTS: &str = "only hosts work on a listing";
const HONEST: &str = "one party cannot frame an honest machine";
const DEPOSITS: &str = "a cheater loses its deposit if the referee proves it wrong";
const OUTPUT: &str = "the output has no result of a caught machine";
const WITHHELD: &str = "results are released after the last verdict";
const SAMPLED: &str = "the results of rented machines are checked";

/// Tracks the leases, elections and rejections of one job that have been checked already.
#[derive(Debug, Default)]
pub(super) struct Results {
    leases: BTreeSet<u32>,
    /// The verifiers, each with the number of its check.
    elections: BTreeSet<(usize, MachineId)>,
    caught: BTreeSet<MachineId>,
}

impl Results {
    pub(super) fn applied(
        &mut self,
        job: &WatchedJob,
        first: FirstApplication<'_>,
        pools: &PoolChecker,
        coverage: &mut Coverage,
    ) -> CheckResult {
        self.check_assignments(job, first, pools, coverage)?;
        for machine in job.caught(first.after) {
            if self.caught.insert(machine) {
                check_rejection(job, first, machine, coverage)?;
                let is_collusion = job.script.cheaters.count_ones() > 1 && job.has_honest_majority;
                coverage.case(Case::ColludingPoolCaught, is_collusion);
            }
        }
        self.check_output(job, first.after)
    }

    /// Checks the verdicts and the samples of a settled job.
    pub(super) fn check_final(
        &self,
        job: &WatchedJob,
        state: &State,
        coverage: &mut Coverage,
    ) -> CheckResult {
        let mut sampled = BTreeSet::new();
        for check in state.answer_checks(job.id) {
            let (prover, task) = (check.prover(), check.task);
            sampled.insert((prover, task));
            let is_correct = match check.verdict {
                Some(CheckVerdict::Equal) => {
                    !job.script.result(job.machines[&prover], task, false).is_false
                }
                Some(CheckVerdict::Rejected) => self.caught.contains(&prover),
                Some(CheckVerdict::Disputed) => job.script.cheaters != 0,
                Some(CheckVerdict::Unchecked) | None => true,
            };
            ensure(SAMPLED, is_correct || !job.has_honest_majority, || {
                format!("task {task} of {prover} in {job} has the verdict {:?}", check.verdict)
            })?;
        }
        coverage.case(
            Case::NotReproducible,
            state.reruns(job.id).is_some_and(|of| of.is_irreproducible),
        );
        let Some(row) = state.array(job.id).filter(|row| row.state == ArrayState::Completed) else {
            return Ok(());
        };
        let mut delivered = Vec::new();
        for (first, report) in state.array_reports(job.id, 0) {
            let (machine, mut tasks) = (report.machine, first..first + report.count);
            delivered.extend(tasks.clone().map(u64::from));
            let is_sampled = if job.checks_every_task {
                tasks.all(|task| sampled.contains(&(machine, task)))
            } else {
                sampled.iter().any(|(prover, _)| *prover == machine)
            };
            ensure(SAMPLED, is_sampled || !job.is_all_rented, || {
                format!("{job} has completed without a sample of {machine} from task {first}")
            })?;
        }
        let completed = match job.script.kind {
            JobKind::Program => Case::ProgramCompleted,
            JobKind::NoisyProgram => Case::NoisyProgramCompleted,
            JobKind::Wasm => Case::WasmCompleted,
            JobKind::Inference | JobKind::Serving => Case::InferenceCompleted,
        };
        coverage.case(completed, state.verification(job.id).is_some_and(|of| of.equal > 0));
        coverage.case(Case::CompletedAfterRejection, !self.caught.is_empty());
        ensure(OUTPUT, delivered.iter().copied().eq(0..row.spec.tasks), || {
            format!("{job} has completed with the tasks {delivered:?}")
        })
    }

    fn check_assignments(
        &mut self,
        job: &WatchedJob,
        first: FirstApplication<'_>,
        pools: &PoolChecker,
        coverage: &mut Coverage,
    ) -> CheckResult {
        let is_host = |machine| {
            job.script.listings().iter().all(|listing| listing.names(job.machines[&machine]))
                || [first.before, first.after].iter().any(|state| pools.sells(state, machine))
        };
        for row in first.new_agreements().filter(|row| row.order.0 == job.id.0) {
            coverage.case(Case::RentedMachineIsNoHost, !is_host(row.machine));
        }
        for (attempt, lease) in first.after.array_leases(job.id) {
            ensure(HOSTS, !self.leases.insert(attempt) || is_host(lease.machine), || {
                format!("{} has a lease of {job}", lease.machine)
            })?;
        }
        for (number, check) in first.after.answer_checks(job.id).enumerate() {
            let Some(verifier) = check.verifier.filter(|of| self.elections.insert((number, *of)))
            else {
                continue;
            };
            ensure(HOSTS, is_host(verifier), || format!("{verifier} has a check of {job}"))?;
            for other in check.dissent.map(|(of, _)| of).into_iter().chain([check.prover()]) {
                let is_related =
                    other == verifier || job.is_all_rented && pools.are_one_party(other, verifier);
                ensure(INDEPENDENT, !is_related, || {
                    format!("{verifier} checks the result of {other} in {job}")
                })?;
            }
        }
        Ok(())
    }

    fn check_output(&self, job: &WatchedJob, state: &State) -> CheckResult {
        let provers: BTreeSet<_> =
            state.array_reports(job.id, 0).map(|(_, of)| of.machine).collect();
        ensure(OUTPUT, provers.is_disjoint(&self.caught), || {
            format!("{job} keeps results of one of {:?}", self.caught)
        })?;
        if !job.is_program() {
            return Ok(());
        }
        let (may_read, is_decided) =
            (state.readable_by(Signer::Account(job.buyer)), job.is_decided(state));
        provers.union(&self.caught).try_for_each(|machine| {
            let is_readable = state.upload_scope(job.id, *machine).is_some_and(|of| may_read(&of));
            ensure(WITHHELD, is_readable == (is_decided && provers.contains(machine)), || {
                let access = if is_readable { "can" } else { "cannot" };
                format!("the buyer of {job} {access} read the results of {machine}")
            })
        })
    }
}

/// Checks the entry in which a machine is caught.
fn check_rejection(
    job: &WatchedJob,
    first: FirstApplication<'_>,
    machine: MachineId,
    coverage: &mut Coverage,
) -> CheckResult {
    let cheat = job.script.cheat_of(job.machines[&machine]);
    // A machine that was proven wrong elsewhere loses its pending disputes in every job. Other
    // checkers require that its conviction was just.
    if cheat.is_none() && first.before.machine(machine).is_some_and(|row| row.proven_wrong()) {
        return Ok(());
    }
    // A machine that presents false evidence is not honest, even if its results are true.
    let has_conceded = first.before.disputes_in(job.id).any(|row| {
        let mut parties = row.parties.iter().zip(presenting(row, Evidence::Conceding));
        parties.any(|(party, concedes)| concedes && party.machine() == Some(machine))
    });
    ensure(HONEST, cheat.is_some() || has_conceded || !job.has_honest_majority, || {
        let events: Vec<_> = first.seen.applied.events.iter().map(|of| &of.text).collect();
        format!("{job} rejects the honest machine {machine}: {events:?}")
    })?;
    coverage.case(Case::FalseCheckCaught, cheat == Some(Cheat::FalseChecks));
    coverage.case(Case::MissingRecordsCaught, cheat == Some(Cheat::MissingRecords));
    if matches!(job.script.kind, JobKind::Program | JobKind::NoisyProgram) {
        let mut events = first.seen.applied.events.iter();
        let convicts = events.any(|of| of.kind == "job.convicted" && of.subject == job.id.0);
        return ensure(DEPOSITS, !convicts, || format!("{job} convicts {machine}"));
    }
    if !job.is_all_rented || !job.has_honest_majority || cheat == Some(Cheat::MissingRecords) {
        return Ok(());
    }
    coverage.case(Case::InflatedFuelCaught, cheat == Some(Cheat::InflatedFuel));
    let mut parties = first.after.disputes_in(job.id).flat_map(|row| &row.parties);
    let is_convicted = parties.any(|of| of.is_convicted && of.machine() == Some(machine));
    // `DisputeChecker` checks that a vote and a machine's silence burn nothing.
    if !is_convicted || !first.after.plays_disputes(machine) {
        coverage.case(Case::Outvoted, !is_convicted && first.after.stake(machine).is_some());
        return Ok(());
    }
    coverage.case(Case::DepositBurned, first.before.stake(machine).is_some());
    let is_suspended = first.after.machine(machine).is_some_and(|row| row.proven_wrong());
    ensure(DEPOSITS, is_suspended && first.after.stake(machine).is_none(), || {
        format!("{machine} has lost a dispute in {job}, but keeps its deposit or is not suspended")
    })
}
