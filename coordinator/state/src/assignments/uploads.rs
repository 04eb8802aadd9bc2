//! The artifacts that the members of a language model's training job must upload. Members store its
//! checkpoints and deltas locally, because each of them computes every checkpoint anyway. An
//! artifact goes to the coordinators only when another machine may need it.

use super::{Assignment, Task, rollback_suffix};
use crate::{
    ids::{Hash, MachineId},
    rows::{
        jobs::{JobRow, JobState, Stage},
        replays::{ReplayRow, ReplayState},
    },
    state::State,
};

pub(super) fn assignments(state: &State, machine: MachineId, job: &JobRow) -> Vec<Assignment> {
    if job.spec.language().is_none() || job.spec.sync.is_step() {
        return Vec::new();
    }
    if job.state != JobState::Verifying {
        return newest(state, machine, job).into_iter().collect();
    }
    let waiting = state
        .replays_of(job.id)
        .filter(|replay| matches!(replay.state, ReplayState::Waiting | ReplayState::Disputed));
    waiting.filter_map(|replay| for_verifier(state, machine, job, replay)).collect()
}

/// Returns the upload of the current round's starting checkpoint, which rejoining members need. The
/// members that computed the previous round take turns.
fn newest(state: &State, machine: MachineId, job: &JobRow) -> Option<Assignment> {
    let turn =
        (job.id, job.round.checked_sub(1)?, job.round.checked_rem(job.spec.virtual_workers)?);
    let computing = job.state == JobState::Training && job.stage == Stage::Computing;
    if !computing || state.jobs.tasks().get(&turn)?.machine != machine {
        return None;
    }
    let made = &state.jobs.rounds().get(&(job.id, job.round))?.model;
    let task = Task::Show {
        job: job.id,
        kept: Vec::new(),
        passing: vec![made.weights, made.momentum],
        standby: false,
    };
    Some(Assignment {
        encryption: None,
        key: format!("show/{}/round/{}{}", job.id, job.round, rollback_suffix(state, job.id)),
        deadline_ms: 0,
        task,
    })
}

/// Returns the upload of the checkpoint from which a replay starts and, for the last segment, of
/// the final model. Checkpoint 0 is omitted because any machine can compute it.
fn for_verifier(
    state: &State,
    machine: MachineId,
    job: &JobRow,
    replay: &ReplayRow,
) -> Option<Assignment> {
    let checkpoint = |round: u32| state.jobs.rounds().get(&(job.id, round));
    let (start, next) = (checkpoint(replay.round)?, checkpoint(replay.round.saturating_add(1))?);
    let start = (replay.round > 0).then_some(&start.model);
    let result = (replay.segment.saturating_add(1) == job.spec.segments()).then_some(&next.model);
    let mut kept: Vec<Hash> = start.into_iter().chain(result).map(|made| made.weights).collect();
    let mut passing = Vec::new();
    if next.sole_reducer.is_some() {
        kept.extend(start.map(|made| made.momentum));
        passing.extend(state.tasks_of(job.id, replay.round).map(|(_, task)| task.delta));
    }
    if kept.is_empty() && passing.is_empty() {
        return None;
    }
    let task = Task::Show { job: job.id, kept, passing, standby: replay.prover != machine };
    // A worker gives up an upload that full stores keep refusing, so each new deadline repeats it.
    let has_stalled = state.have_trainings_stalled_since(job.submitted_ms);
    let repetition = if has_stalled { format!("/{}", job.due_ms) } else { String::new() };
    Some(Assignment {
        encryption: None,
        key: format!(
            "show/{}/segment/{}{}{repetition}",
            job.id,
            replay.segment,
            rollback_suffix(state, job.id)
        ),
        deadline_ms: 0,
        task,
    })
}
