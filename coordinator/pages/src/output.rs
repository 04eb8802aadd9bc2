//! Fetches the logs and output files of an array job's tasks for an authorised visitor.

use crate::{
    problem::{PageError, Result},
    records,
    request_context::RequestContext,
    site::{MESSAGE_BYTES_MAX, Site, ask, stale},
};
use actix_web::web;
use futures::future::join_all;
use matrixai_encryption::{Cipher, DataRole};
use matrixai_proto::{
    artifacts::{Download, DownloadError},
    v1::{self, jobs_client::JobsClient},
};
use matrixai_protocol::array::PACK_PART_BYTES_MAX;
use std::time::Duration;

/// The page size for listing reports, and the maximum number of pages searched for failed tasks.
const REPORTS_PER_PAGE: u32 = 1_000;
const REPORT_PAGES_MAX: usize = 20;
/// The maximum number of stored files of task results (artifacts) that are read to render one web
/// page.
const ARTIFACTS_MAX: usize = 10;
/// The time limit for a coordinator to return a running task's output.
const LIVE_OUTPUT_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads one job's output on behalf of one visitor of the web site.
#[derive(Debug)]
pub(crate) struct OutputReader<'a> {
    context: &'a RequestContext,
    job: &'a [u8],
    claim: Option<v1::Envelope>,
}

pub(crate) fn succeeded(task: &v1::TaskRecord) -> bool {
    task.end == "exited" && task.code == 0
}

impl<'a> OutputReader<'a> {
    pub(crate) fn new(context: &'a RequestContext, job: &'a [u8]) -> Self {
        Self { context, job, claim: context.claim(job) }
    }

    /// Returns at most `max` finished tasks, starting at index `from`. With `failed`, only
    /// unsuccessful tasks are returned.
    pub(crate) async fn ended(
        &self,
        from: u64,
        max: usize,
        failed: bool,
    ) -> Result<Vec<v1::TaskRecord>> {
        let (mut tasks, mut next, mut read) = (Vec::new(), from, 0);
        for _ in 0..REPORT_PAGES_MAX {
            let request = v1::ListReportsRequest {
                job: self.job.to_vec(),
                from: next,
                limit: REPORTS_PER_PAGE,
            };
            let listed = ask!(self.context.site, JobsClient.list_reports, request)?;
            for report in listed
                .reports
                .iter()
                .filter(|report| !report.records.is_empty() && (!failed || report.failed > 0))
            {
                tasks.extend(self.records(report, (from, max - tasks.len(), failed)).await?);
                read += 1;
                if tasks.len() == max || read == ARTIFACTS_MAX.max(max) {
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

    /// Returns the newest bytes of a running task's stdout or stderr, or `None` if there are none
    /// or the machine does not respond.
    pub(crate) async fn live_output(
        &self,
        task: u64,
        stderr: bool,
        newest: u64,
    ) -> Option<v1::TaskRecord> {
        let part = Some(v1::OutputPart { stderr, from: 0, newest });
        let request =
            v1::LookAtTaskRequest { job: self.job.to_vec(), task, part, claim: self.claim.clone() };
        // Only the coordinator that holds the machine's session can answer, so ask them all.
        let requests = self.context.site.channels().into_iter().map(async |(_, channel)| {
            tokio::time::timeout(
                LIVE_OUTPUT_TIMEOUT,
                JobsClient::new(channel).look_at_task(stale(request.clone())),
            )
            .await
            .ok()?
            .ok()
        });
        let record = join_all(requests).await.into_iter().flatten().next()?.into_inner();
        self.cipher(!record.encrypted.is_empty())
            .await
            .ok()?
            .decrypt_live_record(self.job, task, record)
            .ok()
    }

    async fn cipher(&self, is_encrypted: bool) -> Result<Cipher> {
        cipher(self.context, self.job, is_encrypted).await
    }

    pub(crate) fn claim(&self) -> Option<v1::Envelope> {
        self.claim.clone()
    }

    /// Returns the last bytes of a saved output, or `None` if they are unavailable.
    pub(crate) async fn tail(&self, file: &v1::OutputFile, bytes: usize) -> Option<Vec<u8>> {
        if file.data.len() as u64 >= file.bytes {
            return Some(file.data.clone()).filter(|data| !data.is_empty());
        }
        // Only an encrypted output stream has parts.
        if let Some(last) = file.parts.last() {
            let request = v1::GetRequest { sha256: last.clone(), offset: 0, claim: self.claim() };
            let part = decrypted_part(&self.context.site, request, &self.cipher(true).await.ok()?)
                .await
                .ok()?;
            return Some(part[part.len().saturating_sub(bytes)..].to_vec());
        }
        let offset = file.bytes.saturating_sub(bytes as u64);
        let download = || {
            Download::new(&file.sha256, offset.saturating_add(bytes as u64)).unverified_from(offset)
        };
        self.context
            .site
            .download(download, self.claim.as_ref())
            .await
            .ok()?
            .read_to_end()
            .await
            .ok()
    }

    /// Returns at most `max` of a report's tasks, starting at index `from`. With `failed`, only
    /// unsuccessful tasks are returned.
    async fn records(
        &self,
        report: &v1::ArrayReport,
        (from, max, failed): (u64, usize, bool),
    ) -> Result<Vec<v1::TaskRecord>> {
        let _permit = self.context.site.readers.acquire().await;
        let request =
            v1::GetRequest { sha256: report.records.clone(), offset: 0, claim: self.claim() };
        let bytes = artifact(&self.context.site, request, MESSAGE_BYTES_MAX).await?;
        let (job, report) = (self.job.to_vec(), report.clone());
        let picked = web::block(move || {
            let indices = report.first.max(from)..report.first.saturating_add(report.tasks);
            let own = |task: &v1::TaskRecord| {
                (task.job.is_empty() || task.job == job) && indices.contains(&task.index)
            };
            let tasks = records::select_records(&bytes, max, |task| {
                own(task) && !(failed && succeeded(task))
            })?;
            Some(v1::TaskRecords { tasks }.of(&job, &report).collect())
        });
        let records: Vec<v1::TaskRecord> = picked.await.ok().flatten().ok_or_else(unreadable)?;
        let cipher = self.cipher(records.iter().any(|record| !record.encrypted.is_empty())).await?;
        records
            .into_iter()
            .map(|record| cipher.decrypt_record(self.job, record).map_err(|_| unreadable()))
            .collect()
    }
}

/// The text that a coordinator's own pages show in place of an encrypted job's contents.
pub(crate) const ENCRYPTED: &str = "This job is encrypted, so the coordinators cannot show its command or its output. Its owner and its \
    readers see them with `matrixai open`, `logs` and `fetch`.";

/// Returns the key of a job if it is encrypted, which only the user's own process has.
pub(crate) async fn cipher(
    context: &RequestContext,
    job: &[u8],
    is_encrypted: bool,
) -> Result<Cipher> {
    if !is_encrypted {
        return Ok(Cipher::default());
    }
    let (agent, name) = (
        context.site.agent.as_deref().ok_or_else(|| PageError::not_found(ENCRYPTED))?,
        matrixai_protocol::sha256(&[job]),
    );
    if let Some(known) = context.site.ciphers.lock().await.get(&name) {
        return Ok(known);
    }
    let cipher = agent.job_cipher(job.to_vec()).await?;
    context.site.ciphers.lock().await.insert(name, cipher.clone());
    Ok(cipher)
}

/// Fetches and decrypts one part of an encrypted output.
pub(crate) async fn decrypted_part(
    site: &Site,
    request: v1::GetRequest,
    cipher: &Cipher,
) -> Result<Vec<u8>> {
    let bytes =
        artifact(site, request, cipher.stored_bytes(PACK_PART_BYTES_MAX.into()) as usize).await?;
    cipher.decrypt(DataRole::Output, bytes).map_err(|_| unreadable())
}

/// Fetches a whole artifact of at most `bytes_max` bytes and verifies its hash.
pub(crate) async fn artifact(
    site: &Site,
    request: v1::GetRequest,
    bytes_max: usize,
) -> Result<Vec<u8>> {
    let prepare = || Download::new(&request.sha256, bytes_max as u64);
    let download = site.download(prepare, request.claim.as_ref()).await?;
    download.read_to_end().await.map_err(|error| match error {
        DownloadError::Interrupted(status) => status.into(),
        DownloadError::TooLarge { .. } | DownloadError::WrongHash => unreadable(),
    })
}

/// Returns the reports with failed tasks that arrived at or after a ledger time.
pub(crate) async fn failed_since(
    site: &Site,
    job: &[u8],
    since_ms: u64,
) -> Result<Vec<v1::ArrayReport>> {
    let (mut found, mut from) = (Vec::new(), 0);
    for _ in 0..REPORT_PAGES_MAX {
        let listed = ask!(
            site,
            JobsClient.list_reports,
            v1::ListReportsRequest { job: job.to_vec(), from, limit: REPORTS_PER_PAGE }
        )?;
        found.extend(
            listed
                .reports
                .into_iter()
                .filter(|report| report.failed > 0 && report.reported_ms >= since_ms),
        );
        from = listed.next;
        if from == 0 {
            break;
        }
    }
    Ok(found)
}

fn unreadable() -> PageError {
    PageError::not_found("The machine's report on these tasks cannot be read.")
}
