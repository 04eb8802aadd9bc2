//! An index of the owners and names of all jobs in submission order, so that a filtered listing
//! does not look up every job in the state. Each query updates the index lazily, which is simple
//! because jobs are never removed and never change owner or name.

use matrixai_state::{
    State,
    ids::{AccountId, JobId},
};
use std::sync::{Mutex, PoisonError};

/// The job index, which uses about 100 bytes per job.
#[derive(Debug, Default)]
pub(crate) struct Catalogue(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    /// The log index up to which all jobs are indexed.
    index: u64,
    /// The jobs, oldest first, with their names in lower case.
    jobs: Vec<(JobId, AccountId, Box<str>)>,
}

impl Catalogue {
    /// Returns the jobs whose name contains `part`, ignoring case, optionally restricted to one
    /// owner. The newest job comes first.
    pub(crate) fn newest(&self, state: &State, owner: Option<AccountId>, part: &str) -> Vec<JobId> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if state.index() > entries.index {
            let known = entries.jobs.last().map(|(id, ..)| *id);
            let entry = |id: JobId| {
                let name = state
                    .array(id)
                    .map(|row| &row.name)
                    .or_else(|| state.job(id).map(|row| &row.name))?;
                Some((id, state.owner_of(id)?, name.to_lowercase().into()))
            };
            let new: Vec<_> = state
                .newest_job_ids()
                .take_while(|id| Some(*id) != known)
                .filter_map(entry)
                .collect();
            entries.jobs.extend(new.into_iter().rev());
            entries.index = state.index();
        }
        // A query with a newer view may already have indexed jobs that this view lacks, so those
        // are skipped.
        let (newest, part) = (state.newest_job_ids().next(), part.to_lowercase());
        let jobs = entries.jobs.iter().rev().skip_while(|(id, ..)| Some(*id) != newest);
        jobs.filter(|(_, of, name)| owner.is_none_or(|owner| *of == owner) && name.contains(&part))
            .map(|(id, ..)| *id)
            .collect()
    }
}
