//! Reads the result records of an array job's tasks, as reported by their machines.

use crate::{Client, Error, Result, ask};
use matrixai_encryption::Tampered;
use matrixai_proto::{records::of_report, v1};
use prost::Message as _;

/// The number of machines' reports on finished tasks that are requested per RPC.
const REPORTS_PER_PAGE: u32 = 100;

/// A page of records ends early once it has about this many bytes, so that memory holds few
/// artifacts at a time.
const PAGE_BYTES: usize = 8 << 20;

/// Returns the index that the task's program was given, which differs from its position if the job
/// has explicit indices.
pub fn task_index(task: &v1::TaskRecord) -> u64 {
    task.stands_for.unwrap_or(task.index)
}

/// Whether a task exited with status 0 and produced all its outputs.
pub fn succeeded(task: &v1::TaskRecord) -> bool {
    task.end == "exited" && task.code == 0
}

/// A cursor over the records of a job's finished tasks, in the order of their positions.
#[derive(Debug)]
pub struct TaskPages<'a> {
    client: &'a Client,
    job: &'a [u8],
    /// The task position at which the next page of results starts, or `None` after the last page.
    next: Option<u64>,
    /// The number of tasks from the first one on whose records have all been returned.
    contiguous: u64,
}

impl Client {
    /// Returns a cursor over the records of an array job's finished tasks.
    pub const fn task_records<'a>(&'a self, job: &'a [u8]) -> TaskPages<'a> {
        TaskPages { client: self, job, next: Some(0), contiguous: 0 }
    }

    /// Fetches the task records of one report. The list is empty if none were stored.
    ///
    /// # Errors
    /// Fails if the records are private, unavailable or malformed.
    pub async fn report_records(
        &self,
        job: &[u8],
        report: &v1::ArrayReport,
    ) -> Result<Vec<v1::TaskRecord>> {
        if report.records.is_empty() {
            return Ok(Vec::new());
        }
        let (cipher, bytes) =
            (self.job_cipher(job).await?, self.download_part(&report.records).await?);
        let records = of_report(&bytes, job, report).map_err(|error| {
            Error::refused(format!("a machine's records cannot be read: {error}"))
        })?;
        // The records are encrypted one by one, so only their number shows that none was removed.
        if cipher.has_key() && report.done == 0 && records.len() as u64 != report.tasks {
            return Err(Tampered.into());
        }
        Ok(records
            .into_iter()
            .map(|record| cipher.decrypt_record(job, record))
            .collect::<std::result::Result<_, _>>()?)
    }
}

impl TaskPages<'_> {
    /// Makes the listing skip the tasks before this position in the job.
    #[must_use]
    pub const fn starting_at(self, position: u64) -> Self {
        Self { next: Some(position), ..self }
    }

    /// Returns the next page, which may be empty, or `None` after the last one.
    ///
    /// # Errors
    /// Fails if the job does not exist, or its records are private, unavailable or malformed.
    pub async fn next_page(&mut self) -> Result<Option<Vec<v1::TaskRecord>>> {
        self.next_page_of(|_| true).await
    }

    /// Returns the next page, but downloads only the records of the reports that `wanted` accepts.
    ///
    /// # Errors
    /// Fails as [`Self::next_page`] does.
    pub async fn next_page_of(
        &mut self,
        mut wanted: impl FnMut(&v1::ArrayReport) -> bool,
    ) -> Result<Option<Vec<v1::TaskRecord>>> {
        // No task has the highest position, which therefore stands for an index that was not found.
        let Some(from) = self.next.filter(|from| *from < u64::MAX) else { return Ok(None) };
        let request =
            v1::ListReportsRequest { job: self.job.to_vec(), from, limit: REPORTS_PER_PAGE };
        let reply = ask!(self.client, jobs_client::JobsClient.list_reports, request.clone())?;
        let (mut tasks, mut bytes, mut next) =
            (Vec::new(), 0, Some(reply.next).filter(|next| *next > 0));
        for report in &reply.reports {
            if !wanted(report) {
                continue;
            }
            if bytes >= PAGE_BYTES {
                next = Some(report.first);
                break;
            }
            let records = self.client.report_records(self.job, report).await?;
            for task in records.into_iter().filter(|task| task.index >= from) {
                bytes += size_of::<v1::TaskRecord>() + task.encoded_len();
                self.contiguous += u64::from(task.index == self.contiguous);
                tasks.push(task);
            }
        }
        self.next = next;
        Ok(Some(tasks))
    }

    /// Checks, after the last page, that an encrypted job which is said to have succeeded had a record for every task.
    ///
    /// # Errors
    /// Fails with the name `tampered` if a coordinator has left out a record.
    pub fn check_complete(&self, job: &v1::Job) -> Result<()> {
        let has_succeeded = |of: &&v1::Array| {
            of.trust.is_some()
                && of.failed == 0
                && crate::JobState::of(job) == crate::JobState::Completed
        };
        match job.array.as_ref().filter(has_succeeded) {
            Some(array) if self.contiguous < array.tasks => Err(Tampered.into()),
            Some(_) | None => Ok(()),
        }
    }
}

impl Client {
    /// Returns the record of the task at this position, or `None` if the task has not finished.
    ///
    /// # Errors
    /// Fails as [`TaskPages::next_page`] does.
    pub async fn task_record(&self, job: &[u8], position: u64) -> Result<Option<v1::TaskRecord>> {
        let mut pages = self.task_records(job).starting_at(position);
        let page = pages.next_page_of(|report| covers(report, position)).await?;
        Ok(page.into_iter().flatten().find(|task| task.index == position))
    }
}

/// Whether a machine's report covers the task at this position in the job.
pub(super) const fn covers(report: &v1::ArrayReport, position: u64) -> bool {
    report.first <= position && position < report.first.saturating_add(report.tasks)
}
