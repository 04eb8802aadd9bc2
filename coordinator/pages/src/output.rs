//! What the tasks of an array have written and made, fetched for a visitor who may read it.

use crate::{
    problem::{Problem, Result},
    records,
    site::{MESSAGE_BYTES_MAX, Site, ask, stale},
    visit::Visit,
};
use actix_web::web;
use futures::future::join_all;
use matrixai_proto::v1::{self, artifacts_client::ArtifactsClient, jobs_client::JobsClient};
use matrixai_protocol::sha256;
use std::time::Duration;

/// Reports that are listed at once, and how many such lists are looked through for tasks that failed.
const REPORTS: u32 = 1_000;
const LISTS_MAX: usize = 20;
/// Artifacts of records that are read for one page.
const ARTIFACTS_MAX: usize = 10;
/// How long a coordinator has to show what a running task has written.
const LOOK_WAIT: Duration = Duration::from_secs(2);

/// Reads for one visitor from one job.
#[derive(Debug)]
pub(crate) struct Output<'a> {
    visit: &'a Visit,
    job: &'a [u8],
    claim: Option<v1::Envelope>,
}

pub(crate) fn succeeded(task: &v1::TaskRecord) -> bool {
    task.end == "exited" && task.code == 0
}

impl<'a> Output<'a> {
    pub(crate) fn new(visit: &'a Visit, job: &'a [u8]) -> Self {
        Self { visit, job, claim: visit.claim(job) }
    }

    /// At most `most` tasks that have ended, from a place on: all, or with `failed` only those that did not succeed.
    pub(crate) async fn ended(&self, from: u64, most: usize, failed: bool) -> Result<Vec<v1::TaskRecord>> {
        let (mut tasks, mut next, mut read) = (Vec::new(), from, 0);
        for _ in 0..LISTS_MAX {
            let request = v1::ListReportsRequest { job: self.job.to_vec(), from: next, limit: REPORTS };
            let listed = ask!(self.visit.site, JobsClient.list_reports, request)?;
            for report in
                listed.reports.iter().filter(|report| !report.records.is_empty() && (!failed || report.failed > 0))
            {
                tasks.extend(self.records(report, (from, most - tasks.len(), failed)).await?);
                read += 1;
                if tasks.len() == most || read == ARTIFACTS_MAX.max(most) {
                    return Ok(tasks);
                }
            }
            next = listed.next;
            if next == 0 {
                break;
            }
        }
        Ok(tasks)
    }

    /// The newest bytes that a running task has written to one of its outputs; none where it has written nothing, or does not answer.
    pub(crate) async fn look(&self, task: u64, stderr: bool, newest: u64) -> Option<v1::TaskRecord> {
        let part = Some(v1::OutputPart { stderr, from: 0, newest });
        let request = v1::LookAtTaskRequest { job: self.job.to_vec(), task, part, claim: self.claim.clone() };
        // Only the coordinator that the machine speaks to knows.
        let looks = self.visit.site.wires().into_iter().map(async |(_, wire)| {
            tokio::time::timeout(LOOK_WAIT, JobsClient::new(wire).look_at_task(stale(request.clone()))).await.ok()?.ok()
        });
        join_all(looks).await.into_iter().flatten().next().map(tonic::Response::into_inner)
    }

    /// The chunks of an artifact that the job has made.
    pub(crate) async fn chunks(&self, hash: &[u8]) -> Result<tonic::Streaming<v1::GetReply>> {
        let request = v1::GetRequest { sha256: hash.to_vec(), offset: 0, claim: self.claim.clone() };
        Ok(ask!(self.visit.site, ArtifactsClient.get, request)?)
    }

    pub(crate) fn claim(&self) -> Option<v1::Envelope> {
        self.claim.clone()
    }

    /// The last bytes of a whole output; none where they cannot be had.
    pub(crate) async fn tail(&self, file: &v1::OutputFile, bytes: usize) -> Option<Vec<u8>> {
        if file.data.len() as u64 >= file.bytes {
            return Some(file.data.clone()).filter(|data| !data.is_empty());
        }
        let offset = file.bytes.saturating_sub(bytes as u64);
        let request = v1::GetRequest { sha256: file.sha256.clone(), offset, claim: self.claim.clone() };
        whole(ask!(self.visit.site, ArtifactsClient.get, request).ok()?, bytes).await.ok()
    }

    /// Of a report's tasks at most so many from a place on; with `failed` only those that did not succeed.
    async fn records(
        &self,
        report: &v1::ArrayReport,
        (from, most, failed): (u64, usize, bool),
    ) -> Result<Vec<v1::TaskRecord>> {
        let _turn = self.visit.site.readers.acquire().await;
        let bytes = whole(self.chunks(&report.records).await?, MESSAGE_BYTES_MAX).await?;
        let (job, report) = (self.job.to_vec(), report.clone());
        let picked = web::block(move || {
            let places = report.first.max(from)..report.first.saturating_add(report.tasks);
            let own = |task: &v1::TaskRecord| (task.job.is_empty() || task.job == job) && places.contains(&task.index);
            let tasks = records::picked(&bytes, most, |task| own(task) && !(failed && succeeded(task)))?;
            (sha256(&[&bytes])[..] == report.records).then(|| v1::TaskRecords { tasks }.of(&job, &report).collect())
        });
        picked.await.ok().flatten().ok_or_else(unreadable)
    }
}

/// A whole artifact of at most `bytes_max` bytes, checked against its hash.
pub(crate) async fn artifact(site: &Site, request: v1::GetRequest, bytes_max: usize) -> Result<Vec<u8>> {
    let bytes = whole(ask!(site, ArtifactsClient.get, request.clone())?, bytes_max).await?;
    if sha256(&[&bytes])[..] == request.sha256 { Ok(bytes) } else { Err(unreadable()) }
}

/// The reports with failed tasks that arrived at or after a ledger time.
pub(crate) async fn failed_since(site: &Site, job: &[u8], since_ms: u64) -> Result<Vec<v1::ArrayReport>> {
    let (mut found, mut from) = (Vec::new(), 0);
    for _ in 0..LISTS_MAX {
        let listed =
            ask!(site, JobsClient.list_reports, v1::ListReportsRequest { job: job.to_vec(), from, limit: REPORTS })?;
        found.extend(listed.reports.into_iter().filter(|report| report.failed > 0 && report.reported_ms >= since_ms));
        from = listed.next;
        if from == 0 {
            break;
        }
    }
    Ok(found)
}

fn unreadable() -> Problem {
    Problem::absent("What a machine has reported of these tasks cannot be read.")
}

async fn whole(mut chunks: tonic::Streaming<v1::GetReply>, bytes_max: usize) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.message().await? {
        bytes.extend(chunk.data);
        if bytes.len() > bytes_max {
            return Err(unreadable());
        }
    }
    Ok(bytes)
}
