//! Records the first span of a job's trace, which covers the time that the client waited for the
//! submission.

use matrixai_proto::v1::{self, command::Kind};
use matrixai_telemetry::JobSpan;
use std::time::Instant;

/// The timing of a batch of commands that is being submitted.
#[derive(Debug)]
pub(super) struct SubmissionSpan {
    started: Instant,
    /// For each submitted command, whether it creates a job.
    jobs: Vec<bool>,
}

impl SubmissionSpan {
    pub(super) fn begin(commands: &[Kind]) -> Self {
        let jobs = commands
            .iter()
            .map(|kind| matches!(kind, Kind::SubmitTraining(_) | Kind::SubmitArray(_)));
        Self { started: Instant::now(), jobs: jobs.collect() }
    }

    /// Records a span for each created job. Job ids, and hence trace ids, are known only from the
    /// outcomes.
    pub(super) fn end(&self, outcomes: &[v1::Outcome]) {
        let created = outcomes
            .iter()
            .zip(&self.jobs)
            .filter(|(outcome, is_job)| **is_job && outcome.code == 0);
        let jobs = created.filter_map(|(outcome, _)| outcome.id.as_slice().try_into().ok());
        jobs.filter_map(|job| JobSpan::begin_backdated(job, "submit", self.started.elapsed()))
            .for_each(JobSpan::end);
    }
}
