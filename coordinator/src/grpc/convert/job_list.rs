//! Lists jobs, whether they are in the state or have retired.

use super::{
    jobs::AnyJob,
    paging::{self, Listed},
    requests::{LIST_DEFAULT, limit, optional_id},
};
use crate::records::{List, Order, Reader, RecordError};
use matrixai_proto::v1;
use matrixai_protocol::jobs::{DONE_STATES, FAILED_STATES, OPEN_STATES, STATES};
use matrixai_state::{
    State,
    ids::{AccountId, JobId},
};
use std::{
    ops::RangeInclusive,
    time::{Duration, Instant},
};
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;

/// The number of retired jobs that a request may examine before it counts as a scan.
const QUICK_ROWS: usize = 50_000;
/// The number of scans that run at once, and the time that one may take.
const SCANS_MAX: usize = 2;
const SCAN_TIME_MAX: Duration = Duration::from_secs(60);

/// The conditions of a request.
#[derive(Debug)]
struct Filter<'a> {
    owner: Option<AccountId>,
    exact_name: Option<&'a str>,
    /// A part of the name, in lower case.
    name_part: String,
    states: Vec<&'static str>,
    /// The member's label and the project. An empty one accepts all.
    labels: [&'a str; 2],
}

impl<'a> Filter<'a> {
    fn of(request: &'a v1::ListJobsRequest) -> Result<Self, Status> {
        let owner = optional_id("owner", &request.owner)?.map(AccountId);
        let all = STATES.to_vec();
        let mut states = match request.standing.as_str() {
            "" => all.clone(),
            "open" => OPEN_STATES.into(),
            "done" => DONE_STATES.into(),
            "failed" => FAILED_STATES.into(),
            _ => {
                return Err(Status::invalid_argument(
                    "standing must be \"open\", \"done\" or \"failed\"",
                ));
            }
        };
        if !request.state.is_empty() {
            if !all.contains(&request.state.as_str()) {
                return Err(Status::invalid_argument(format!(
                    "state must be one of {}",
                    all.join(", ")
                )));
            }
            states.retain(|state| *state == request.state);
        }
        let exact_name = Some(request.exact_name.as_str()).filter(|name| !name.is_empty());
        Ok(Self {
            owner,
            exact_name,
            name_part: request.name.to_lowercase(),
            states,
            labels: [&request.member, &request.project],
        })
    }

    fn accepts(&self, owner: &[u8], name: &str, state: &str) -> bool {
        self.owner.is_none_or(|of| of.0 == owner)
            && self.states.contains(&state)
            && self.exact_name.is_none_or(|exact| exact == name)
            && (self.name_part.is_empty() || name.to_lowercase().contains(&self.name_part))
    }

    fn accepts_labels(&self, member: &str, project: &str) -> bool {
        self.labels
            .iter()
            .zip([member, project])
            .all(|(wanted, own)| wanted.is_empty() || *wanted == own)
    }

    /// Returns the lists of retired jobs that have all matching ones.
    fn lists(&self) -> Vec<List<'_>> {
        let (owner, name) = (self.owner.map(|of| of.0), self.owner.and(self.exact_name));
        let closed = self.states.iter().filter(|state| !OPEN_STATES.contains(state));
        closed.map(|state| List::Jobs { owner, name, state }).collect()
    }

    /// Whether every job in those lists matches.
    fn is_indexed(&self) -> bool {
        self.accepts_labels("", "")
            && self.name_part.is_empty()
            && (self.exact_name.is_none() || self.owner.is_some())
    }
}

/// Limits the requests that examine many retired jobs, because anybody can send one.
#[derive(Debug, Default)]
struct Scan {
    rows: usize,
    permit: Option<(SemaphorePermit<'static>, Instant)>,
}

impl Scan {
    fn count_row(&mut self) -> Result<(), Status> {
        static PERMITS: Semaphore = Semaphore::const_new(SCANS_MAX);
        const ADVICE: &str =
            "select an owner, a whole name or a range of dates, and page with the cursor";
        self.rows += 1;
        if self.rows == QUICK_ROWS {
            let busy = |_| {
                Status::resource_exhausted(format!(
                    "other searches of old jobs are running: {ADVICE}"
                ))
            };
            self.permit = Some((PERMITS.try_acquire().map_err(busy)?, Instant::now()));
        }
        if self.permit.as_ref().is_some_and(|(_, start)| start.elapsed() > SCAN_TIME_MAX) {
            return Err(Status::out_of_range(format!(
                "the search has too many old jobs: {ADVICE}"
            )));
        }
        Ok(())
    }
}

/// Returns summaries of the jobs that match a request, newest first.
///
/// # Errors
/// Returns INVALID_ARGUMENT for an invalid filter or cursor, and UNAVAILABLE if closed jobs are wanted
/// while this coordinator is fetching records.
pub(crate) fn job_list(
    reader: &Reader<'_>,
    request: &v1::ListJobsRequest,
) -> Result<v1::ListJobsReply, Status> {
    let (filter, view) = (Filter::of(request)?, reader.view());
    let (lists, mut reply) = (filter.lists(), v1::ListJobsReply::default());
    let Some(places) = places(request)? else { return Ok(reply) };
    reply.is_incomplete = !lists.is_empty() && !reader.is_complete()?;
    let resident = resident(view, &filter, &places, lists.is_empty());
    let (mut skipped, mut scan, mut last) = (0, Scan::default(), Order::LAST);
    for found in paging::merged(resident, reader.list(&lists, &places)) {
        let (order, listed) = found?;
        let mut summary = None;
        if let Listed::Resident(job) = listed {
            let (member, project) =
                view.attribution(job).map_or(("", ""), |of| (&of.name, &of.project));
            if !filter.accepts_labels(member, project) {
                continue;
            }
        }
        if let Listed::Retired(position) = listed {
            scan.count_row()?;
            if skipped == request.skip || !filter.is_indexed() {
                let record = match reader.record(position) {
                    Err(RecordError::Lost) => {
                        reply.is_incomplete = true;
                        continue;
                    }
                    record => record?,
                };
                if !record.job.as_ref().is_some_and(|of| {
                    filter.accepts(&of.owner, &of.name, &of.state)
                        && filter.accepts_labels(&of.member, &of.project)
                }) {
                    continue;
                }
                summary = record.id.as_slice().try_into().ok().map(JobId);
            }
        }
        if skipped < request.skip {
            skipped += 1;
            continue;
        }
        if reply.jobs.len() == limit(request.limit, LIST_DEFAULT) {
            (reply.more, reply.next_cursor) = (true, last.0.into());
            break;
        }
        // Each job gets its own copy of the view, because a thousand large ones would take gigabytes.
        let mut restored;
        let (state, job) = match listed {
            Listed::Resident(job) => (view, Some(job)),
            Listed::Retired(position) => {
                restored = view.clone();
                reader.restore_job_at(&mut restored, position)?;
                (&restored, summary)
            }
        };
        reply
            .jobs
            .extend(job.and_then(|job| AnyJob::by_id(state, job)).map(|job| job.to_summary(state)));
        last = order;
    }
    Ok(reply)
}

/// Returns the places that a request's cursor and dates leave, or `None` if they leave none.
fn places(request: &v1::ListJobsRequest) -> Result<Option<RangeInclusive<Order>>, Status> {
    let at = |ms| Order::new(ms, 0, &[0; 20]);
    let until =
        if request.until_ms == 0 { Some(Order::LAST) } else { at(request.until_ms).previous() };
    let last =
        paging::after(&request.cursor)?.zip(until).map(|(after, until)| until.min(*after.end()));
    Ok(last.map(|last| at(request.since_ms)..=last).filter(|places| !places.is_empty()))
}

/// Returns the matching jobs in the state, newest first.
fn resident<'a>(
    view: &'a State,
    filter: &'a Filter<'_>,
    places: &'a RangeInclusive<Order>,
    only_open: bool,
) -> impl Iterator<Item = (Order, JobId)> + 'a {
    let jobs = view.submitted_jobs(places.end().sequence(), filter.owner.filter(|_| only_open));
    let facts = |(index, job): (u64, JobId)| {
        let (owner, name, state, submitted_ms) = match view.array(job) {
            Some(row) => (
                row.owner,
                &row.name,
                super::arrays::shown_state(view, row).as_str(),
                row.submitted_ms,
            ),
            None => view
                .job(job)
                .map(|row| (row.owner, &row.name, row.state.as_str(), row.submitted_ms))?,
        };
        Some((Order::new(submitted_ms, index, &job.0), job, filter.accepts(&owner.0, name, state)))
    };
    jobs.filter_map(facts)
        .take_while(|(order, ..)| order >= places.start())
        .filter(|(order, _, is_match)| *is_match && order <= places.end())
        .map(|(order, job, _)| (order, job))
}
