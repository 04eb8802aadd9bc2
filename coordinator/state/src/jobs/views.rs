//! Read-only views of training jobs, and their invariants.

use crate::ids::AccountId;
use crate::{
    ids::JobId,
    rows::{
        jobs::{CutRow, JobRow, JobState, MemberStatus, RoundRow, Stage, TaskRow},
        machines::Lease,
        replays::ReplayRow,
    },
    state::State,
};
use matrixai_protocol::reading::CheckpointReading;
use std::ops::RangeInclusive;

impl State {
    /// Returns the ids of all jobs, including array jobs, newest first.
    pub fn newest_job_ids(&self) -> impl Iterator<Item = JobId> {
        self.jobs.order.iter().rev().map(|((_, id), ())| *id)
    }

    /// Returns the jobs in the state that were submitted up to the log entry `index`, newest first and
    /// each with its log index. With `open_of`, these are only the jobs of that account that are open
    /// or whose results are not released.
    pub fn submitted_jobs(
        &self,
        index: u64,
        open_of: Option<AccountId>,
    ) -> Box<dyn Iterator<Item = (u64, JobId)> + '_> {
        let last = (index, JobId([0xff; 20]));
        match open_of {
            Some(owner) => Box::new(self.jobs.listed(owner, last).rev()),
            None => Box::new(self.jobs.submissions(..=last).rev()),
        }
    }

    /// Returns the jobs in the state whose ids are in a range, including recalled ones.
    pub fn job_ids_in(&self, ids: RangeInclusive<JobId>) -> impl Iterator<Item = JobId> {
        let arrays = self.arrays.rows().range(ids.clone()).map(|(id, _)| *id);
        arrays.chain(self.jobs.rows.range(ids).map(|(id, _)| *id))
    }

    /// Returns all training jobs, newest first.
    pub fn newest_jobs(&self) -> impl Iterator<Item = &JobRow> {
        self.jobs.order.iter().rev().filter_map(|((_, id), ())| self.jobs.rows.get(id))
    }

    /// Returns the models in a job's checkpoint chain, starting with the initial one.
    pub fn rounds_of(&self, job: JobId) -> impl DoubleEndedIterator<Item = &RoundRow> {
        self.jobs.rounds.range((job, 0)..=(job, u32::MAX)).map(|(_, row)| row)
    }

    /// Returns the early end of a training job, if it has had one since rules version 7.
    pub fn job_cut(&self, job: JobId) -> Option<&CutRow> {
        self.jobs.cuts.get(&job)
    }

    /// Returns the metrics of a language model's checkpoint after `round` rounds.
    pub fn reading(&self, job: JobId, round: u32) -> Option<&CheckpointReading> {
        self.jobs.readings.get(&(job, round))
    }

    /// Returns the computed virtual workers of a round (counted from 0), in order.
    pub fn tasks_of(
        &self,
        job: JobId,
        round: u32,
    ) -> impl DoubleEndedIterator<Item = (u32, &TaskRow)> {
        self.jobs
            .tasks
            .range((job, round, 0)..=(job, round, u32::MAX))
            .map(|((_, _, worker), row)| (*worker, row))
    }

    /// Returns the segments of a training job's steps that were chosen for verification by replay,
    /// in order.
    pub fn replays_of(&self, job: JobId) -> impl DoubleEndedIterator<Item = &ReplayRow> {
        self.verdicts.replays().range((job, 0)..=(job, u64::MAX)).map(|(_, row)| row)
    }

    /// Returns those replays of a training job that the beacon has sampled for its proof, in order.
    pub fn sample_of(&self, job: JobId) -> impl Iterator<Item = &ReplayRow> {
        self.replays_of(job).filter(move |replay| !self.is_suspect_segment(job, replay.segment))
    }
}

/// Checks the invariants of training jobs and of machines' compute slots, which each hold one lease
/// at a time.
pub(crate) fn check(state: &State) -> Result<(), String> {
    for row in state.jobs() {
        check_members(state, row)?;
        let open = state.hold(row.id).is_some_and(|hold| hold.open);
        ensure(open != row.state.closed(), || {
            format!("job {} is {:?}, its hold open: {open}", row.id, row.state)
        })?;
        let done = state.tasks_of(row.id, row.round).count();
        let computing = row.state == JobState::Training && row.stage == Stage::Computing;
        ensure(!computing || done == row.tasks_done as usize, || {
            format!("job {} counts {} tasks, {done} are there", row.id, row.tasks_done)
        })?;
    }
    state.machines().try_for_each(|machine| match machine.slot.map(|slot| slot.lease) {
        None => Ok(()),
        Some(lease) => {
            // An unreachable machine keeps its tasks for a while (`arrays/outages.rs`).
            let survives_outage =
                matches!(lease, Lease::Array { .. }) && !machine.revoked && !machine.proven_wrong();
            ensure(machine.available() || survives_outage, || {
                format!("machine {} holds a lease but is not available", machine.id)
            })?;
            ensure(lease_exists(state, lease), || {
                format!("machine {} runs {lease:?}, which does not exist", machine.id)
            })
        }
    })
}

fn check_members(state: &State, row: &JobRow) -> Result<(), String> {
    for member in &row.members {
        let machine =
            state.machine(member.machine).ok_or("a member refers to an unknown machine")?;
        let rented = machine.job == Some(row.id);
        ensure(row.state.closed() || rented, || {
            format!("member {} of {} is not rented", member.machine, row.id)
        })?;
        ensure(
            row.state.closed() || member.status != MemberStatus::Active || machine.available(),
            || format!("member {} of job {} is active and not available", member.machine, row.id),
        )?;
        let leased = !member.leases.is_empty();
        // The leases of a step-synchronous job last until its model is delivered.
        let delivering = row.state == JobState::Verifying && row.spec.sync.is_step();
        let running = row.state == JobState::Training || delivering;
        ensure(!leased || (running && member.status == MemberStatus::Active), || {
            format!("member {} of job {} has leases it may not have", member.machine, row.id)
        })?;
    }
    Ok(())
}

fn lease_exists(state: &State, lease: Lease) -> bool {
    match lease {
        Lease::Drill { unit, .. } => state.unit(unit).is_some_and(|unit| !unit.state.decided()),
        Lease::Train { job, attempt } => state.job(job).is_some_and(|row| {
            row.members
                .iter()
                .flat_map(|member| &member.leases)
                .any(|lease| lease.attempt == attempt)
        }),
        Lease::Replay { job, segment, attempt } => state
            .verdicts
            .replays()
            .get(&(job, segment))
            .is_some_and(|row| row.attempt == attempt && row.verifier.is_some()),
        Lease::Array { job, attempt } => state.arrays.has_lease(job, attempt),
    }
}

fn ensure(condition: bool, message: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(message()) }
}
