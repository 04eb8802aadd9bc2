//! The first span of a job's trace: its submission, as long as the command line waited for it.

use crate::output;
use matrixai_proto::v1::{self, command::Kind};
use matrixai_telemetry::{Collector, JobSpan, Traces};
use std::{path::Path, time::Instant};

/// Does a verb, and exports its spans if the environment names a collector. No verb fails for the sake of a trace.
pub(crate) async fn exported<T>(verb: impl Future<Output = T>) -> T {
    let started = Collector::configured("", Path::new("")).map(|collector| Traces::start(&collector, "matrixai-cli", None));
    let traces =
        started.and_then(|traces| traces.inspect_err(|error| output::note(&format!("no traces: {error}"))).ok());
    let done = verb.await;
    if let Some(traces) = traces {
        traces.shutdown().await;
    }
    done
}

/// Commands on their way.
#[derive(Debug)]
pub(crate) struct Submitting {
    begun: Instant,
    /// Which of them make jobs.
    jobs: Vec<bool>,
}

impl Submitting {
    pub(crate) fn begin(commands: &[Kind]) -> Self {
        let jobs = commands.iter().map(|kind| matches!(kind, Kind::SubmitTraining(_) | Kind::SubmitArray(_)));
        Self { begun: Instant::now(), jobs: jobs.collect() }
    }

    /// Only the outcomes name the jobs, and with them their traces.
    pub(crate) fn end(&self, outcomes: &[v1::Outcome]) {
        let made = outcomes.iter().zip(&self.jobs).filter(|(outcome, is_job)| **is_job && outcome.code == 0);
        let jobs = made.filter_map(|(outcome, _)| outcome.id.as_slice().try_into().ok());
        jobs.filter_map(|job| JobSpan::begin_backdated(job, "submit", self.begun.elapsed())).for_each(JobSpan::end);
    }
}
