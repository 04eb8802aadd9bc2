//! Converts the checks of an inference job or a verified program to their summary and to the record
//! that is signed.

use matrixai_proto::v1;
use matrixai_protocol::verification::AnswerCommitment;
use matrixai_state::{
    State,
    arrays::{AnswerCheck, ArrayRow, ProverStanding},
    ids::{JobId, MachineId},
};
use std::collections::BTreeSet;

/// Returns the progress of a job's checks, or `None` if the job has none.
pub(super) fn summary(state: &State, job: JobId) -> Option<v1::VerificationSummary> {
    let row = state.verification(job)?;
    let with = |wanted| {
        let machines = state.provers(job).filter(|(_, standing)| *standing == wanted);
        machines.map(|(machine, _)| machine.0.to_vec()).collect()
    };
    let involved = state.waiting_checks(job).take(1).flat_map(|check| state.involved_owners(check));
    Some(v1::VerificationSummary {
        terms: Some(row.terms.into()),
        checks: row.checks,
        // A report whose sample is not drawn yet may still lead to checks.
        open: row.open.saturating_add(state.unsampled_reports(job) as u32),
        equal: row.equal,
        unchecked: row.unchecked,
        waiting: state.waiting_checks(job).count() as u32,
        rejected: with(ProverStanding::Rejected),
        disputed: with(ProverStanding::Disputed),
        cpu_us: row.cpu_us,
        involved_owners: involved.map(|owner| owner.0.to_vec()).collect(),
    })
}

/// Returns the progress of a verified program's checks, or `None` for any other job.
pub(super) fn reruns(state: &State, job: JobId) -> Option<v1::RerunSummary> {
    state.reruns(job).map(|row| v1::RerunSummary {
        terms: Some(row.terms.into()),
        checks: summary(state, job),
        withheld: !row.is_released,
        not_reproducible: row.is_irreproducible,
        fuel: state.reported_fuel(job),
    })
}

/// Returns the record of an inference job or a verified program, or `None` for any other job.
pub(crate) fn inference_record(state: &State, row: &ArrayRow) -> Option<v1::InferenceRecord> {
    let id = |machine: Option<MachineId>| machine.map(|of| of.0.to_vec()).unwrap_or_default();
    let dissenter = |check: &AnswerCheck| check.dissent.map(|(machine, _)| machine);
    let reports = state.array_reports(row.id, 0).map(|(first, report)| {
        let (prover, evidence) = (report.machine.0, report.records.unwrap_or_default());
        AnswerCommitment { prover, first, count: report.count, root: report.root, evidence }.into()
    });
    let checks = state.answer_checks(row.id).map(|check| v1::RecordedCheck {
        commitment: Some(check.commitment.into()),
        task: check.task,
        verdict: check.verdict.map_or("open", |verdict| verdict.as_str()).to_owned(),
        verifier: id(check.verifier),
        dissenter: id(dissenter(check)),
    });
    let verifiers = state.answer_checks(row.id).flat_map(|of| [of.verifier, dissenter(of)]);
    let members = state.array_members(row.id).map(|(machine, _)| machine);
    let machines: BTreeSet<MachineId> = members.chain(verifiers.flatten()).collect();
    let machines = machines.into_iter().filter_map(|machine| state.machine(machine)).map(|of| {
        v1::RecordedMachine { id: of.id.0.into(), key: of.key.into(), owner: of.owner.0.into() }
    });
    Some(v1::InferenceRecord {
        job: row.id.0.into(),
        owner: row.owner.0.into(),
        state: row.state.as_str().to_owned(),
        bundle: state.custody(row.id)?.bundle?.into(),
        summary: Some(summary(state, row.id)?),
        reports: reports.collect(),
        checks: checks.collect(),
        machines: machines.collect(),
        tasks: state.reruns(row.id).map_or(0, |_| row.spec.tasks),
        lines: state.program(row.id)?.lines.map(Vec::from).unwrap_or_default(),
        indices: state.program(row.id)?.indices.map(Vec::from).unwrap_or_default(),
    })
}
