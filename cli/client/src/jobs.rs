//! Searches the whole history of jobs, page by page.
//!
//! Coordinators of earlier releases ignore most filters and return no cursor. A search therefore
//! applies its filters again, and falls back to counting the jobs that it has passed.

use crate::{Client, JobState, Result, ask};
use matrixai_proto::v1;
use matrixai_views::matches_filters;
use std::{cmp::Reverse, collections::BTreeSet, fmt, str::FromStr};

/// The greatest number of jobs that a coordinator returns at once.
const PAGE_MAX: u32 = 1_000;
/// The rules version from which a coordinator counts a verified program as open until its results
/// are released.
const RECORDS_RULES_VERSION: u32 = 7;

/// The conditions of a search for jobs. The default value finds every job of every account.
#[derive(Debug, Clone, Default)]
pub struct JobSearch {
    /// The account that owns the jobs, or empty for all accounts.
    pub owner: Vec<u8>,
    /// The whole name of the jobs, which is case-sensitive, or empty for any name.
    pub name: String,
    /// The state of the jobs as in [`v1::Job`], or empty for any state.
    pub state: String,
    /// Whether only jobs that have not ended are found. These include recurring jobs.
    pub only_open: bool,
    /// The earliest submission time, in ms since the Unix epoch.
    pub since_ms: u64,
    /// The time before which the jobs were submitted, in ms since the Unix epoch.
    pub until_ms: Option<u64>,
    /// The greatest number of jobs to return, or `None` for all of them.
    pub limit: Option<u32>,
    /// The position at which an earlier search with the same conditions has stopped.
    pub cursor: JobCursor,
    /// The member that has submitted the jobs, unless it is empty.
    pub member: String,
    /// The project of the jobs, unless it is empty.
    pub project: String,
}

/// The jobs that a search has found.
#[derive(Debug, Clone, Default)]
pub struct JobPage {
    /// Summaries of the jobs, newest first. [`Client::job`] returns a job with all its details.
    pub jobs: Vec<v1::Job>,
    /// The position of the next page, if older jobs may match too.
    pub next: Option<JobCursor>,
    /// Whether the cluster has lost records, so that old jobs may be missing.
    pub is_incomplete: bool,
}

/// A position in a list of jobs, which can be printed and parsed. The default is the newest job.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobCursor {
    /// A coordinator's cursor.
    token: Vec<u8>,
    /// The number of listed jobs between that cursor and this position.
    skip: u32,
}

impl JobSearch {
    /// Returns a search for all jobs of an account.
    pub fn owned_by(owner: &[u8]) -> Self {
        Self { owner: owner.to_vec(), ..Self::default() }
    }

    /// Returns a search for the newest jobs of an account that have this name.
    pub fn named(owner: &[u8], name: &str, limit: u32) -> Self {
        Self { name: name.to_owned(), limit: Some(limit), ..Self::owned_by(owner) }
    }

    /// Returns the request for the first page, with the size of a full one.
    fn request(&self) -> v1::ListJobsRequest {
        v1::ListJobsRequest {
            owner: self.owner.clone(),
            limit: PAGE_MAX,
            standing: if self.only_open { "open" } else { "" }.to_owned(),
            exact_name: self.name.clone(),
            state: self.state.clone(),
            since_ms: self.since_ms,
            // The protocol reads a time of 0 as no bound.
            until_ms: self.until_ms.map_or(0, |until_ms| until_ms.max(1)),
            cursor: self.cursor.token.clone(),
            skip: self.cursor.skip,
            name: String::new(),
            member: self.member.clone(),
            project: self.project.clone(),
        }
    }
}

impl Client {
    /// Finds the jobs that meet the conditions of a search, however old they are.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable, or if it refuses the state or the cursor.
    pub async fn search_jobs(&self, search: &JobSearch) -> Result<JobPage> {
        self.search_jobs_where(search, |_| true).await
    }

    /// Searches like [`Self::search_jobs`], but keeps only the jobs that satisfy a predicate. The
    /// client downloads the other jobs too, so the search's own conditions should be narrow.
    ///
    /// # Errors
    /// Fails like [`Self::search_jobs`].
    pub async fn search_jobs_where(
        &self,
        search: &JobSearch,
        accepts: impl Fn(&v1::Job) -> bool,
    ) -> Result<JobPage> {
        let limit = search.limit.unwrap_or(u32::MAX).max(1);
        let (mut request, mut reply) = self.first_page(search, limit.min(PAGE_MAX)).await?;
        let (mut page, mut found) = (JobPage::default(), BTreeSet::new());
        loop {
            page.is_incomplete |= reply.is_incomplete;
            let is_last = !reply.more || reply.jobs.is_empty() && reply.next_cursor.is_empty();
            for job in reply.jobs {
                if job.submitted_ms < search.since_ms {
                    return Ok(page);
                }
                // Without a cursor, new submissions shift a job from one page to the next.
                let is_wanted = matches_filters(&request, &job)
                    && !(search.only_open && JobState::of(&job).is_over())
                    && accepts(&job)
                    && found.insert(job.id.clone());
                if is_wanted && page.jobs.len() == limit as usize {
                    page.next = Some(JobCursor { token: request.cursor, skip: request.skip });
                    return Ok(page);
                }
                page.jobs.extend(is_wanted.then_some(job));
                request.skip = request.skip.saturating_add(1);
            }
            if is_last {
                return Ok(page);
            }
            if !reply.next_cursor.is_empty() {
                (request.cursor, request.skip) = (reply.next_cursor, 0);
            }
            if page.jobs.len() == limit as usize {
                page.next = Some(JobCursor { token: request.cursor, skip: request.skip });
                return Ok(page);
            }
            request.limit = PAGE_MAX;
            reply = ask!(self, jobs_client::JobsClient.list_jobs, request.clone())?;
        }
    }

    /// Fetches all jobs that have not ended and meet the conditions of a search, newest first. The
    /// search's limit and cursor do not apply.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable or refuses the request.
    pub async fn open_jobs(&self, search: &JobSearch) -> Result<Vec<v1::Job>> {
        let cursor = JobCursor::default();
        let search = JobSearch { only_open: true, limit: None, cursor, ..search.clone() };
        let open = self.search_jobs(&search).await?.jobs;
        if self.status().await?.rules_version >= RECORDS_RULES_VERSION {
            return Ok(open);
        }
        let (request, mut newest) =
            (search.request(), self.list_jobs(search.owner, PAGE_MAX).await?);
        newest.retain(|job| !JobState::of(job).is_over() && matches_filters(&request, job));
        Ok(merge(newest, open))
    }

    /// Fetches a search's first page, and returns it with the request that later pages continue.
    async fn first_page(
        &self,
        search: &JobSearch,
        size: u32,
    ) -> Result<(v1::ListJobsRequest, v1::ListJobsReply)> {
        let mut request = search.request();
        if request.skip == 0 || !request.cursor.is_empty() {
            request.limit = size;
            let reply = ask!(self, jobs_client::JobsClient.list_jobs, request.clone())?;
            let lacks_cursor = reply.more && reply.next_cursor.is_empty();
            let ignores_filters = lacks_cursor && !search.name.is_empty()
                || reply.jobs.iter().any(|job| !matches_filters(&request, job));
            if !ignores_filters {
                return Ok((request, reply));
            }
        }
        // An older coordinator can search only for a part of a name. A current one would read all
        // its records for that, so this filter is never sent first.
        (request.name, request.limit) = (search.name.clone(), PAGE_MAX);
        let reply = ask!(self, jobs_client::JobsClient.list_jobs, request.clone())?;
        Ok((request, reply))
    }
}

/// Joins two lists of jobs, newest first. A job that is in both is taken from the first list.
pub fn merge(mut first: Vec<v1::Job>, mut second: Vec<v1::Job>) -> Vec<v1::Job> {
    let known: BTreeSet<&Vec<u8>> = first.iter().map(|job| &job.id).collect();
    second.retain(|job| !known.contains(&job.id));
    first.append(&mut second);
    first.sort_by_key(|job| Reverse(job.submitted_ms));
    first
}

impl fmt::Display for JobCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.token))?;
        if self.skip > 0 { write!(f, "+{}", self.skip) } else { Ok(()) }
    }
}

impl FromStr for JobCursor {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (token, skip) = text.split_once('+').unwrap_or((text, "0"));
        let parsed = hex::decode(token).ok().zip(skip.parse().ok());
        parsed
            .map(|(token, skip)| Self { token, skip })
            .ok_or_else(|| "a cursor must be copied from the end of the previous page".to_owned())
    }
}
