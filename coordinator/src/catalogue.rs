//! Owners and names of all jobs in the order of their submission, so that a list of some of them need not look every job up in the
//! state. It follows from the state, and is brought up to date by whoever asks: jobs only ever come, and keep owner and name.

use matrixai_state::{
    State,
    ids::{AccountId, JobId},
};
use std::sync::{Mutex, PoisonError};

/// About a hundred bytes a job.
#[derive(Debug, Default)]
pub(crate) struct Catalogue(Mutex<Cards>);

#[derive(Debug, Default)]
struct Cards {
    /// The log entry up to which all jobs are here.
    index: u64,
    /// Oldest first; names in lower case.
    jobs: Vec<(JobId, AccountId, Box<str>)>,
}

impl Catalogue {
    /// The jobs of a state that are this owner's, if one is given, and have this in their names in any case; newest first.
    pub(crate) fn newest(&self, state: &State, owner: Option<AccountId>, part: &str) -> Vec<JobId> {
        let mut cards = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if state.index() > cards.index {
            let known = cards.jobs.last().map(|(id, ..)| *id);
            let card = |id: JobId| {
                let name = state.array(id).map(|row| &row.name).or_else(|| state.job(id).map(|row| &row.name))?;
                Some((id, state.owner_of(id)?, name.to_lowercase().into()))
            };
            let new: Vec<_> = state.newest_job_ids().take_while(|id| Some(*id) != known).filter_map(card).collect();
            cards.jobs.extend(new.into_iter().rev());
            cards.index = state.index();
        }
        // Somebody with a newer view may have been here before.
        let (newest, part) = (state.newest_job_ids().next(), part.to_lowercase());
        let jobs = cards.jobs.iter().rev().skip_while(|(id, ..)| Some(*id) != newest);
        jobs.filter(|(_, of, name)| owner.is_none_or(|owner| *of == owner) && name.contains(&part))
            .map(|(id, ..)| *id)
            .collect()
    }
}
