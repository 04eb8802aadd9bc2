//! Builds a simulated machine's reports on the tasks and checks of verified jobs.

use crate::sim::verified::{JobScript, records, tokens};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::reruns::ReportedFuel;
use matrixai_state::ids::MachineId;
use matrixai_worker::agent::{Array, CheckAnswer, Rerun};

/// A machine that takes part in verified jobs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Participant {
    pub(super) number: u64,
    pub(super) id: MachineId,
}

impl Participant {
    /// Adds the records, the fuel, the tokens and the commitment to a report of a verified job.
    pub(super) fn complete(self, array: &Array, report: &mut v1::BlocksDone) {
        let Some(script) = script_of(array) else { return };
        let tasks = report.first..report.first + report.count;
        report.records = records(self.number).into();
        if script.kind.runs_model() {
            report.tokens = tasks.clone().map(tokens).sum();
            report.root = script.answers((self.number, self.id), tasks).root().into();
        } else {
            let fuel = tasks.map(|task| (task, script.result(self.number, task, false).fuel));
            report.fuel = Some(ReportedFuel::of(fuel).into());
        }
    }

    /// Reports that a rerun is stored, or that it has failed.
    pub(super) fn rerun(self, rerun: &Rerun, fails: bool) -> Kind {
        Kind::AnswerChecked(v1::AnswerChecked {
            job: rerun.array.job.into(),
            check: rerun.check,
            attempt: rerun.attempt,
            finding: if fails { "failed" } else { "stored" }.to_owned(),
            result: records(self.number).into(),
            ..Default::default()
        })
    }

    /// Recomputes an answer, and reports the finding. A machine that `slanders` calls it missing.
    pub(super) fn check_answer(self, assigned: &CheckAnswer, slanders: bool) -> Option<Kind> {
        let CheckAnswer { job, check, attempt, commitment, task, decides, .. } = *assigned;
        let script = JobScript::from_bundle(&assigned.bundle)?;
        let mut report =
            v1::AnswerChecked { job: job.into(), check, attempt, ..Default::default() };
        let Some(number) = script.author(&commitment.evidence).filter(|_| !slanders) else {
            report.finding = "missing".to_owned();
            return Some(Kind::AnswerChecked(report));
        };
        let tasks = commitment.first..commitment.first + commitment.count;
        let answers = script.answers((number, MachineId(commitment.prover)), tasks);
        let path = answers.path((task - commitment.first) as usize);
        let opening = script.opening(self.number, task, true);
        if decides || commitment.is_opened_by(task, &opening, &path) {
            report.finding = "opened".to_owned();
            (report.result, report.witness) = (opening.result.into(), opening.witness.into());
            report.path = path.into_iter().map(Vec::from).collect();
        } else {
            report.finding = "differs".to_owned();
            report.dissent = opening.leaf(&self.id.0, task).into();
        }
        Some(Kind::AnswerChecked(report))
    }
}

/// Returns the script of a lease's job, or `None` if it is not a verified job.
pub(super) fn script_of(array: &Array) -> Option<JobScript> {
    JobScript::from_bundle(&array.custody.as_ref()?.bundle?)
}
