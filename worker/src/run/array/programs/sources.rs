//! Reads the task records and output files of an upstream job, through the reports that the ledger
//! lists for it.

use crate::{
    coordinators::Backoff,
    run::{failure::Failure, job::Job},
};
use matrixai_encryption::{Cipher, Tampered};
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

/// The number of the upstream job's chunk reports that are requested per call to a coordinator.
const REPORTS_PER_CALL: u32 = 100;
/// The search is abandoned after this many passes in which a coordinator responds without the
/// reports. Passes during an outage do not count.
const ROUNDS_MAX: u32 = 8;
/// The timeout of one call to a coordinator.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// An iterator over the task records of an upstream job, in order.
#[derive(Debug)]
pub(super) struct UpstreamReader<'a> {
    /// The assignment's context, which has the upstream job's key once a record has been read.
    pub(super) job: Job,
    /// The keys of all jobs whose outputs an encrypted job receives.
    keys: &'a [Cipher],
    upstream: FilesOf,
    /// The first task of the upstream job whose record has not been read yet.
    next: u64,
    reports: std::vec::IntoIter<ArrayReport>,
}

impl<'a> UpstreamReader<'a> {
    pub(super) fn new(job: &Job, keys: &'a [Cipher], upstream: FilesOf) -> Self {
        Self { job: job.clone(), keys, upstream, next: 0, reports: Vec::new().into_iter() }
    }

    /// Skips ahead to the upstream job's report that contains this task.
    pub(super) fn skip_to(&mut self, task: u64) {
        self.next = self.next.max(task);
    }

    /// Returns the index after the last upstream task whose record has been read.
    pub(super) const fn position(&self) -> u64 {
        self.next
    }

    /// Returns the task records of the next report, which may be empty, or `None` after the last
    /// report.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<TaskRecord>>, Failure> {
        let report = loop {
            match self.reports.next() {
                Some(report) if end(&report) <= self.next => {}
                Some(report) => break report,
                None if self.next >= self.upstream.tasks => return Ok(None),
                None => self.reports = self.fetch_reports().await?.into_iter(),
            }
        };
        if report.first > self.next {
            return Err(self.unknown());
        }
        self.next = end(&report);
        let records = match <[u8; 32]>::try_from(report.records.as_slice()) {
            Ok(hash) => self.job.fetch(&hash, ARTIFACT_BYTES_MAX).await?,
            Err(_) if self.job.cipher.has_key() => {
                return Err(Failure::Rejected(
                    "a task whose outputs the encrypted job needs has no record",
                ));
            }
            // The upstream job's report has no stored task records.
            Err(_) => return Ok(Some(Vec::new())),
        };
        let records = of_report(&records, &self.upstream.job, &report)
            .map_err(|error| bad_records(&error))?;
        if self.job.cipher.has_key() {
            // The jobs of one file have no ids when their bundles are written, so the key is found by trial.
            let first =
                records.first().filter(|_| records.len() as u64 == report.tasks).ok_or(Tampered)?;
            let key = self
                .keys
                .iter()
                .find(|key| key.decrypt_record(&self.upstream.job, first.clone()).is_ok());
            self.job.cipher = key.ok_or(Tampered)?.clone();
        }
        let decrypted = records
            .into_iter()
            .map(|record| self.job.cipher.decrypt_record(&self.upstream.job, record));
        Ok(Some(decrypted.collect::<Result<_, _>>()?))
    }

    /// Fetches the reports from the next task on. A coordinator may lag behind, in which case
    /// another is asked.
    async fn fetch_reports(&self) -> Result<Vec<ArrayReport>, Failure> {
        let request = ListReportsRequest {
            job: self.upstream.job.to_vec(),
            from: self.next,
            limit: REPORTS_PER_CALL,
        };
        let coordinators = &self.job.env.coordinators;
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        let mut answered_rounds = 0;
        while answered_rounds < ROUNDS_MAX {
            let mut answered = false;
            for coordinator in coordinators.preferred_first() {
                let mut client = JobsClient::new(coordinator.channel.clone());
                let Ok(reply) = timeout(CALL_TIMEOUT, client.list_reports(request.clone())).await
                else {
                    continue;
                };
                // Only a failure of the connection has a source. Any other status is a
                // coordinator's answer.
                answered |= reply
                    .as_ref()
                    .err()
                    .is_none_or(|status| std::error::Error::source(status).is_none());
                if let Ok(reply) = reply {
                    let mut reports = reply.into_inner().reports;
                    // A lagging coordinator may have only partial reports for some chunks.
                    let complete = reports.iter().take_while(|report| report.done == 0).count();
                    reports.truncate(complete);
                    if reports
                        .first()
                        .is_some_and(|first| first.first <= self.next && self.next < end(first))
                    {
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
        let (job, next) = (hex::encode(self.upstream.job), self.next);
        Failure::Internal(format!("no coordinator has the result of task {next} of job {job}"))
    }
}

/// Returns the index after the last task in a report of an array job's results.
const fn end(report: &ArrayReport) -> u64 {
    report.first.saturating_add(report.tasks)
}

fn bad_records(error: &dyn std::fmt::Display) -> Failure {
    Failure::BadData(format!("records of another job: {error}"))
}

/// Returns an upstream task's output files, with the paths at which dependent tasks see them.
pub(super) fn files(
    upstream: &FilesOf,
    task: TaskRecord,
) -> Result<Vec<(String, OutputFile)>, Failure> {
    let index = task.stands_for.unwrap_or(task.index);
    let destination = |file: OutputFile| {
        let destination = upstream.place(index, &file.path);
        if is_contained_path(&destination) {
            Ok((destination, file))
        } else {
            Err(bad_records(&format!("{destination:?} is no path within a folder")))
        }
    };
    let is_transferable = |file: &OutputFile| match file.kind.as_str() {
        "" => file.problem.is_empty(),
        OutputFile::LINK => {
            matrixai_images::symlinks::destination_of(&file.path, &file.target).is_some()
        }
        kind => kind == OutputFile::FOLDER,
    };
    task.outputs.into_iter().filter(is_transferable).map(destination).collect()
}

/// Returns the artifacts that hold a file's contents, or none if the contents are inlined in the
/// record.
pub(super) fn artifacts(file: &OutputFile) -> Result<Vec<Hash>, Failure> {
    let hashes = match file.parts.as_slice() {
        _ if file.data.len() as u64 == file.bytes => &[],
        [] => std::slice::from_ref(&file.sha256),
        parts => parts,
    };
    let hash = |hash: &Vec<u8>| {
        Hash::try_from(hash.as_slice())
            .map_err(|_| bad_records(&format!("{:?} has no hash", file.path)))
    };
    hashes.iter().map(hash).collect()
}
