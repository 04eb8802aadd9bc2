//! Builds the assignment messages that tell machines to run the tasks that they have leased from
//! array jobs.

use super::{gang, gang_networks, grace, partial_reports, remaining, trials};
use crate::{
    assignments::{Assignment, Task},
    ids::JobId,
    rows::{arrays::LeaseState, machines::MachineRow, verification::AnswerCheck},
    state::State,
};

/// Builds the assignment message that tells a machine to run the tasks that it has leased from an
/// array job.
pub(crate) fn assignment(state: &State, job: JobId, attempt: u32) -> Option<Assignment> {
    let (row, lease) = (state.arrays.rows.get(&job)?, state.arrays.leases.get(&(job, attempt))?);
    let program = state.arrays.programs.get(&job)?.clone();
    let (mut spec, copy) = (row.spec.clone(), lease.original().is_some());
    let hosts = if spec.gang { gang::hosts(state, row) } else { Vec::new() };
    if spec.gang {
        // A gang is retried as a whole, so the worker must not retry single tasks.
        spec.retries = 0;
    }
    let (owner, first, end, since_ms) = (row.owner, lease.first, lease.end, lease.since_ms);
    let (reported, parts) = (
        remaining::skippable(state, job, attempt, lease),
        partial_reports::for_lease(state, job, first, end),
    );
    let guest = state.machines.get(&lease.machine).is_some_and(|machine| machine.owner != owner);
    let checkpoint = state.checkpoint_directory(job).unwrap_or_default().to_owned();
    let checkpoints = if checkpoint.is_empty() {
        Vec::new()
    } else {
        let blocks = spec.chunks();
        let sets = state.checkpoints_of(job, blocks.start(first)..blocks.start(end));
        sets.into_iter().map(|(task, set)| (task, set.manifest)).collect()
    };
    let unproven = !copy && trials::is_unproven(state, row, lease.machine);
    let task = Task::Array {
        custody: state.custodies.get(&job).cloned(),
        listings: state.granted_listings(job),
        volumes: state.granted_volumes(job),

        agreement: state
            .machines
            .get(&lease.machine)
            .and_then(|machine| machine.agreement)
            .filter(|_| guest),
        job,
        owner,
        guest,
        attempt,
        first,
        end,
        reported,
        parts,
        unproven,
        spec,
        program,
        copy,
        replaces: state.replaces(job, lease),
        hosts,
        mesh: row.spec.gang.then(|| gang_networks::mesh(state, job)).flatten(),
        since_ms,
        checkpoint,
        checkpoints,
        verified: state.reruns(job).is_some(),
    };
    Some(Assignment {
        encryption: None,
        key: format!("array/{job}/{attempt}"),
        deadline_ms: lease.deadline_ms,
        task,
    })
}

/// Builds the assignment message that tells a verifier to run a sampled task again.
pub(super) fn rerun_assignment(
    state: &State,
    verifier: &MachineRow,
    (job, number): (JobId, u32),
    check: &AnswerCheck,
) -> Option<Assignment> {
    let row = state.arrays.rows.get(&job)?;
    let task = Task::Array {
        custody: state.custodies.get(&job).cloned(),
        listings: state.granted_listings(job),
        volumes: state.granted_volumes(job),

        agreement: verifier.agreement,
        job,
        owner: row.owner,
        guest: verifier.owner != row.owner,
        // A worker tells its leases apart by this number, and real ones count up from 1.
        attempt: !number,
        first: check.task,
        end: check.task.saturating_add(1),
        reported: Vec::new(),
        parts: Vec::new(),
        unproven: false,
        spec: row.spec.clone(),
        program: state.arrays.programs.get(&job)?.clone(),
        copy: false,
        replaces: false,
        hosts: Vec::new(),
        mesh: None,
        since_ms: 0,
        checkpoint: String::new(),
        checkpoints: Vec::new(),
        verified: true,
    };
    let task = Task::Rerun { check: number, attempt: check.attempt, task: Box::new(task) };
    let key = format!("rerun/{job}/{number}/{}", check.attempt);
    Some(Assignment { encryption: None, key, deadline_ms: check.due_ms, task })
}

/// Builds the request for a machine to return chunks of a lease or to stop it, if one is pending.
pub(crate) fn return_request(state: &State, job: JobId, attempt: u32) -> Option<Assignment> {
    let lease = state.arrays.leases.get(&(job, attempt))?;
    let keep = state.arrays.rows.get(&job).is_some_and(|row| row.state.closed());
    let (what, from, deadline_ms) = match lease.state {
        LeaseState::Asked { from, .. } => ("return", from, 0),
        LeaseState::Ending { from, at_ms } => (if keep { "keep" } else { "stop" }, from, at_ms),
        LeaseState::Running | LeaseState::Begun | LeaseState::Ended { .. } => return None,
    };
    let stop = deadline_ms > 0;
    let grace_s = grace::grace_s(state.head.now_ms(), deadline_ms);
    let task = Task::ReturnBlocks { job, attempt, from, stop, keep, grace_s };
    Some(Assignment {
        encryption: None,
        key: format!("{what}/{job}/{attempt}/{from}"),
        deadline_ms,
        task,
    })
}
