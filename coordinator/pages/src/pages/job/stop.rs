//! Distinguishes tasks that the job's owner stopped from tasks that failed. The ledger counts both
//! as failed.

use crate::{
    output::{self, succeeded},
    problem::Result,
    request_context::RequestContext,
};
use matrixai_proto::v1;

/// How long after their grace period machines may take to report the tasks that were stopped.
const REPORT_MS: u64 = 30_000;

pub(super) fn is_stopped(job: &v1::Job) -> bool {
    job.state == "cancelled"
}

/// Whether machines may still report tasks of a job that was just stopped.
pub(super) fn is_winding_down(job: &v1::Job, now_ms: u64) -> bool {
    job.array.as_ref().is_some_and(|array| {
        let until_ms = job.closed_ms.saturating_add(u64::from(array.grace_s) * 1_000 + REPORT_MS);
        is_stopped(job) && job.matched_ms > 0 && array.done < array.tasks && now_ms < until_ms
    })
}

/// The reports of unsuccessful tasks that arrived after the job was stopped.
#[derive(Debug)]
pub(super) struct StoppedTasks(Vec<v1::ArrayReport>);

impl StoppedTasks {
    pub(super) async fn of(
        context: &RequestContext,
        job: &v1::Job,
        array: &v1::Array,
    ) -> Result<Self> {
        if !is_stopped(job) || array.failed == 0 {
            return Ok(Self(Vec::new()));
        }
        output::failed_since(&context.site, &job.id, job.closed_ms).await.map(Self)
    }

    /// Returns the number of tasks that failed before the job was stopped.
    pub(super) fn failed(&self, array: &v1::Array) -> u64 {
        self.0.iter().fold(array.failed, |failed, report| failed.saturating_sub(report.failed))
    }

    pub(super) fn contains(&self, task: &v1::TaskRecord) -> bool {
        let has = |report: &v1::ArrayReport| {
            (report.first..report.first.saturating_add(report.tasks)).contains(&task.index)
        };
        !succeeded(task) && self.0.iter().any(has)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_that_failed_before_the_stop_still_counts_as_failed() {
        let stopped = StoppedTasks(vec![v1::ArrayReport {
            first: 1,
            tasks: 2,
            failed: 1,
            ..Default::default()
        }]);
        let task = |index, code| v1::TaskRecord {
            index,
            end: "exited".to_owned(),
            code,
            ..Default::default()
        };
        assert_eq!(
            [task(0, 1), task(1, 0), task(2, 143)].map(|task| stopped.contains(&task)),
            [false, false, true]
        );
        assert_eq!(stopped.failed(&v1::Array { failed: 2, ..Default::default() }), 1);
    }
}
