//! Records the first span of a job's trace, which covers the time that the CLI waited for the
//! submission.

use crate::output;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_telemetry::{Collector, JobSpan, Traces};
use std::{path::Path, time::Instant};

/// Runs a subcommand and exports its spans if the environment names a collector. A tracing failure
/// never fails the subcommand.
pub(crate) async fn with_trace_export<T>(subcommand: impl Future<Output = T>) -> T {
    let started = Collector::configured("", Path::new(""))
        .map(|collector| Traces::start(&collector, "matrixai-cli", None));
    let traces = started.and_then(|traces| {
        traces.inspect_err(|error| output::note(&format!("cannot export traces: {error}"))).ok()
    });
    let done = subcommand.await;
    if let Some(traces) = traces {
        traces.shutdown().await;
    }
    done
}

/// The timing of a batch of commands that is being submitted.
#[derive(Debug)]
pub(crate) struct SubmissionSpan {
    started: Instant,
    /// For each command, whether it creates a job.
    jobs: Vec<bool>,
}

impl SubmissionSpan {
    pub(crate) fn begin(commands: &[Kind]) -> Self {
        let jobs = commands
            .iter()
            .map(|kind| matches!(kind, Kind::SubmitTraining(_) | Kind::SubmitArray(_)));
        Self { started: Instant::now(), jobs: jobs.collect() }
    }

    /// Records a span for each created job. Job ids, and hence trace ids, are known only from the
    /// outcomes.
    pub(crate) fn end(&self, outcomes: &[v1::Outcome]) {
        let created = outcomes
            .iter()
            .zip(&self.jobs)
            .filter(|(outcome, is_job)| **is_job && outcome.code == 0);
        let jobs = created.filter_map(|(outcome, _)| outcome.id.as_slice().try_into().ok());
        jobs.filter_map(|job| JobSpan::begin_backdated(job, "submit", self.started.elapsed()))
            .for_each(JobSpan::end);
    }
}
