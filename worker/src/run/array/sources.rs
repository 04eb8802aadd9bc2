//! What came of another job's tasks, and the files that they have made: the records that their reports name.

use super::super::{Failure, Job};
use crate::coordinators::Backoff;
use matrixai_proto::{
    records::of_report,
    v1::{ArrayReport, ListReportsRequest, OutputFile, TaskRecord, jobs_client::JobsClient},
};
use matrixai_protocol::{
    ARTIFACT_BYTES_MAX, Hash,
    array::{FilesOf, is_contained_path},
};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Reports that are asked for at once.
const REPORTS: u32 = 100;
/// Rounds in which a coordinator answers without the reports before the search is given up. Rounds during an outage do not count.
const ROUNDS_MAX: u32 = 8;
/// How long one has to answer.
const PATIENCE: Duration = Duration::from_secs(5);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// What came of a job's tasks, in order.
#[derive(Debug)]
pub(super) struct Source<'a> {
    job: &'a Job,
    of: FilesOf,
    /// The first task whose report has not been asked for.
    next: u64,
    reports: std::vec::IntoIter<ArrayReport>,
}

impl<'a> Source<'a> {
    pub(super) fn new(job: &'a Job, of: FilesOf) -> Self {
        Self { job, of, next: 0, reports: Vec::new().into_iter() }
    }

    /// Goes on with the report of this task, if that is further on.
    pub(super) fn pass_over_to(&mut self, task: u64) {
        self.next = self.next.max(task);
    }

    /// The task behind the last report.
    pub(super) const fn behind(&self) -> u64 {
        self.next
    }

    /// What the next report says of its tasks, if they left anything; none behind the last report.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<TaskRecord>>, Failure> {
        let report = loop {
            match self.reports.next() {
                Some(report) if end(&report) <= self.next => {}
                Some(report) => break report,
                None if self.next >= self.of.tasks => return Ok(None),
                None => self.reports = self.ask().await?.into_iter(),
            }
        };
        if report.first > self.next {
            return Err(self.unknown());
        }
        self.next = end(&report);
        let records = match <[u8; 32]>::try_from(report.records.as_slice()) {
            Ok(hash) => self.job.fetch(&hash, ARTIFACT_BYTES_MAX).await?,
            // Nothing was kept.
            Err(_) => return Ok(Some(Vec::new())),
        };
        of_report(&records, &self.of.job, &report).map(Some).map_err(|error| wrong(&error))
    }

    /// Reports from the next task on. A coordinator may not have heard of the last ones yet: then another is asked.
    async fn ask(&self) -> Result<Vec<ArrayReport>, Failure> {
        let request = ListReportsRequest { job: self.of.job.to_vec(), from: self.next, limit: REPORTS };
        let coordinators = &self.job.env.coordinators;
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let mut answered_rounds = 0;
        while answered_rounds < ROUNDS_MAX {
            let mut answered = false;
            for coordinator in coordinators.around() {
                let mut client = JobsClient::new(coordinator.channel.clone());
                let Ok(reply) = timeout(PATIENCE, client.list_reports(request.clone())).await else { continue };
                // Only a failure of the connection has a source. Any other status is a coordinator's answer.
                answered |= reply.as_ref().err().is_none_or(|status| std::error::Error::source(status).is_none());
                if let Ok(reply) = reply {
                    let mut reports = reply.into_inner().reports;
                    // A coordinator that is behind may know some of it in part.
                    let whole = reports.iter().take_while(|report| report.done == 0).count();
                    reports.truncate(whole);
                    if reports.first().is_some_and(|first| first.first <= self.next && self.next < end(first)) {
                        return Ok(reports);
                    }
                }
            }
            answered_rounds += u32::from(answered);
            sleep(backoff.next()).await;
        }
        Err(self.unknown())
    }

    fn unknown(&self) -> Failure {
        let (job, next) = (hex::encode(self.of.job), self.next);
        Failure::Internal(format!("no coordinator says what came of task {next} of job {job}"))
    }
}

/// The task behind a report's last.
const fn end(report: &ArrayReport) -> u64 {
    report.first.saturating_add(report.tasks)
}

fn wrong(error: &dyn std::fmt::Display) -> Failure {
    Failure::BadData(format!("records of another job: {error}"))
}

/// The files that a task has left, with the paths that they are to be found under.
pub(super) fn files(of: &FilesOf, task: TaskRecord) -> Result<Vec<(String, OutputFile)>, Failure> {
    let index = task.stands_for.unwrap_or(task.index);
    let place = |file: OutputFile| {
        let place = of.place(index, &file.path);
        if is_contained_path(&place) { Ok((place, file)) } else { Err(wrong(&format!("{place:?} is no path within a folder"))) }
    };
    let travels = |file: &OutputFile| match file.kind.as_str() {
        "" => file.problem.is_empty(),
        OutputFile::LINK => crate::symlinks::destination_of(&file.path, &file.target).is_some(),
        kind => kind == OutputFile::FOLDER,
    };
    task.outputs.into_iter().filter(travels).map(place).collect()
}

/// The artifacts that a file's bytes lie in; none if they came with its record.
pub(super) fn artifacts(file: &OutputFile) -> Result<Vec<Hash>, Failure> {
    let hashes = match file.parts.as_slice() {
        _ if file.data.len() as u64 == file.bytes => &[],
        [] => std::slice::from_ref(&file.sha256),
        parts => parts,
    };
    let hash =
        |hash: &Vec<u8>| Hash::try_from(hash.as_slice()).map_err(|_| wrong(&format!("{:?} has no hash", file.path)));
    hashes.iter().map(hash).collect()
}
