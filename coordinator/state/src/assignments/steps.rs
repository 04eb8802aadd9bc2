//! The assignments of the members of a step-synchronous training job.

use super::{Assignment, MemberTask, Task};
use crate::{
    ids::{Hash, MachineId},
    rows::{
        jobs::{JobRow, JobState, Made, Member},
        machines::{Lease, MachineRow},
        steps::StepRow,
    },
    state::State,
};

/// Returns the assignment of the lease in a member's slot. It names the last verified checkpoint
/// even if the lease began at an earlier one, because a worker that restarts can get no older
/// steps.
pub(super) fn lease(
    state: &State,
    job: &JobRow,
    attempt: u32,
    deadline_ms: u64,
) -> Option<Assignment> {
    let round = state.steps.get(&job.id)?.verified;
    let start = trained_model(state, job, round).map(|model| (model.weights, model.momentum));
    let task = MemberTask::Train { context: super::context(job)?, attempt, round, start };
    let key = format!("steps/{}/{attempt}", job.id);
    Some(Assignment { encryption: None, key, deadline_ms, task: Task::Member(task) })
}

/// Returns the assignments that run alongside a member's lease: its checks, its uploads and the
/// delivery of the model.
pub(super) fn alongside(state: &State, machine: &MachineRow) -> Vec<Assignment> {
    let Some(Lease::Train { job, attempt: lease }) = machine.slot.map(|slot| slot.lease) else {
        return Vec::new();
    };
    let Some((row, steps)) = state.step_rows(job) else { return Vec::new() };
    let own = state.steps.unverified_checks(job);
    let checks = own.filter(|(_, check)| check.awaited() == Some(machine.id)).filter_map(
        |((_, round, _), check)| {
            let (attempt, prover) = (check.attempt, check.work.machine);
            let rho = state.segment_rho(job, round)?;
            let task = Task::Member(MemberTask::Check { job, attempt, lease, round, prover, rho });
            let key = format!("check/{job}/{round}/{attempt}");
            Some(Assignment { encryption: None, key, deadline_ms: check.due_ms, task })
        },
    );
    checks
        .chain(upload_for_joiners(state, row, steps, machine.id))
        .chain(early_uploads(state, row, steps, machine.id))
        .chain(delivery(state, row, steps, (machine.id, lease)))
        .collect()
}

/// Returns an agreed checkpoint, unless it is checkpoint 0, which any machine can compute.
fn trained_model<'a>(state: &'a State, job: &JobRow, round: u32) -> Option<&'a Made> {
    state.jobs.rounds().get(&(job.id, round)).filter(|_| round > 0).map(|round| &round.model)
}

/// Returns the active member that should upload a checkpoint: the fastest one that has reported it,
/// preferably without having lost its lease since.
fn uploader(state: &State, job: &JobRow, round: u32) -> Option<MachineId> {
    let rank = |member: &Member| {
        let vote = state.steps.vote(job.id, round, member.machine)?;
        Some((vote.current, member.speed_matched, member.machine))
    };
    job.active().filter_map(rank).max().map(|(_, _, machine)| machine)
}

/// Returns the upload of the last verified checkpoint while a member has yet to start from it.
fn upload_for_joiners(
    state: &State,
    job: &JobRow,
    steps: &StepRow,
    machine: MachineId,
) -> Option<Assignment> {
    let round = steps.verified;
    let model = trained_model(state, job, round).filter(|_| job.state == JobState::Training)?;
    // A member does not report the checkpoint that it starts from, only the following one.
    let is_joining = |member: &Member| {
        member.machine != machine
            && [round, round.saturating_add(1)]
                .into_iter()
                .all(|of| !state.steps.has_reported(job.id, of, member.machine))
    };
    state.steps.vote(job.id, round, machine).filter(|_| job.active().any(is_joining))?;
    let (kept, standby) =
        (vec![model.weights, model.momentum], uploader(state, job, round) != Some(machine));
    let task = Task::Show { job: job.id, kept, passing: Vec::new(), standby };
    Some(Assignment {
        encryption: None,
        key: format!("show/{}/checkpoint/{round}", job.id),
        deadline_ms: 0,
        task,
    })
}

/// Returns the artifacts that a finished job leaves, as far as their checkpoints are agreed: the
/// checkpoint from which the proof replays the last segment, and the final weights.
fn final_artifacts(state: &State, job: &JobRow) -> impl Iterator<Item = (u32, Vec<Hash>)> + use<> {
    let (last, previous) = (job.spec.rounds, job.spec.rounds.saturating_sub(1));
    let evidence = trained_model(state, job, previous);
    let evidence = evidence.map(|model| (previous, vec![model.weights, model.momentum]));
    let model = trained_model(state, job, last).map(|model| (last, vec![model.weights]));
    model.into_iter().chain(evidence)
}

/// Returns the uploads of the final artifacts, which start as soon as their checkpoints are agreed
/// so that they overlap the remaining training and checks.
fn early_uploads(
    state: &State,
    job: &JobRow,
    steps: &StepRow,
    machine: MachineId,
) -> Vec<Assignment> {
    // The reports of a checkpoint are deleted once a later one is verified.
    let is_own = |round: u32| uploader(state, job, round.max(steps.verified)) == Some(machine);
    let upload = |(round, kept): (u32, Vec<Hash>)| {
        let kind = if round == job.spec.rounds { "model" } else { "evidence" };
        let key = format!("show/{}/{kind}/{round}/{}", job.id, steps.epoch);
        let task = Task::Show { job: job.id, kept, passing: Vec::new(), standby: false };
        Assignment { encryption: None, key, deadline_ms: 0, task }
    };
    final_artifacts(state, job).filter(|(round, _)| is_own(*round)).map(upload).collect()
}

fn delivery(
    state: &State,
    job: &JobRow,
    steps: &StepRow,
    (machine, attempt): (MachineId, u32),
) -> Option<Assignment> {
    if job.state != JobState::Verifying || steps.participant(machine)?.delivered {
        return None;
    }
    let artifacts = final_artifacts(state, job).flat_map(|(_, hashes)| hashes).collect();
    let task = Task::Member(MemberTask::Deliver { job: job.id, attempt, artifacts });
    let key = format!("deliver/{}/{attempt}", job.id);
    Some(Assignment { encryption: None, key, deadline_ms: steps.closing_ms?, task })
}
