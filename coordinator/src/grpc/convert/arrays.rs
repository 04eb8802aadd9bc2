//! Converts array jobs to protobuf messages.

use super::requests::{id, unknown};
use crate::ingress::wire_outcome;
use matrixai_proto::v1;
use matrixai_protocol::array::TaskChunks;
use matrixai_state::{
    State,
    arrays::{
        ArrayLease, ArrayRow, ArrayState, CandidateMachine, PartialReportRow, ReportRow,
        TaskStatusGroup, TrialRow, TrialStatus,
    },
    ids::{AccountId, JobId, MachineId},
};
use std::collections::BTreeMap;
use tonic::Status;

/// The maximum number of an array job's machines in one response.
const MEMBERS_MAX: usize = 1_000;
/// The maximum number of machines listed on which an array job's program failed.
const FAILED_MAX: usize = 100;
/// The maximum number of array jobs in one planning request.
const PLANNED_MAX: usize = 1_000;

/// Converts an array job to a `Job` message. With `whole`, the message includes the job's machines
/// and the reason that it is waiting. Without it, a recurring job has a reason only if its last run
/// was refused, which lists point out.
pub(crate) fn array(state: &State, row: &ArrayRow, whole: bool) -> v1::Job {
    let is_refused = !row.held && state.schedule(row.id).is_some_and(|of| !of.refused.is_empty());
    let wait_reason = (whole || is_refused).then(|| state.array_wait_reason(row)).flatten();
    let reason = wait_reason.unwrap_or_else(|| row.reason.clone());
    let closed = row.closed.map(|closed| (closed.as_str(), closed.fault().as_str()));
    let shown = shown_state(state, row);
    let (closed, fault) = closed.filter(|_| shown.closed()).unwrap_or_default();
    v1::Job {
        member: state.attribution(row.id).map(|of| of.name.clone()).unwrap_or_default(),
        project: state.attribution(row.id).map(|of| of.project.clone()).unwrap_or_default(),
        id: row.id.0.to_vec(),
        owner: row.owner.0.to_vec(),
        name: row.name.clone(),
        state: shown.as_str().to_owned(),
        reason,
        submitted_ms: row.submitted_ms,
        matched_ms: row.started_ms,
        closed_ms: row.closed_ms,
        closed: closed.to_owned(),
        fault: fault.to_owned(),
        private: state.output_scope(row.id).is_some(),
        undisclosed_disputes: state.undisclosed_disputes(row.id) as u32,
        deleted_ms: state.deletion(row.id.0).map_or(0, |of| of.at_ms),
        readers: state.readers_of(row.id).map(|reader| reader.0.to_vec()).collect(),
        array: Some(array_details(state, row, whole || is_interactive_container(state, row))),
        ..v1::Job::default()
    }
}

/// Returns the state that clients see. They read a job's results once it is closed, so a verified program
/// counts as running until its results are released.
pub(super) fn shown_state(state: &State, row: &ArrayRow) -> ArrayState {
    let is_deciding = row.state.closed() && state.reruns(row.id).is_some_and(|of| !of.is_released);
    if is_deciding { ArrayState::Running } else { row.state }
}

/// Whether a job may be a workspace. Lists have all details of such a job, because they show its
/// last save, and those details are small.
fn is_interactive_container(state: &State, row: &ArrayRow) -> bool {
    state.is_interactive(row.id) && state.custody(row.id).is_some_and(|custody| custody.container)
}

fn array_details(state: &State, row: &ArrayRow, whole: bool) -> v1::Array {
    let blocks = row.spec.chunks();
    let mut leased: BTreeMap<MachineId, u64> = BTreeMap::new();
    if whole {
        for (attempt, lease) in state.array_leases(row.id) {
            *leased.entry(lease.machine).or_default() +=
                state.array_remaining_tasks(row.id, attempt);
        }
    }
    let members =
        state.array_members(row.id).take(MEMBERS_MAX).map(|(machine, member)| v1::ArrayMember {
            machine: machine.0.to_vec(),
            tasks: member.tasks,
            busy_ms: member.busy_ms,
            leased: leased.get(&machine).copied().unwrap_or_default(),
            failures: member.failures,
            lost: member.lost,
        });
    // The program of a verified job is small, and lists need its kind.
    let program = state.program(row.id).filter(|_| whole || state.verification(row.id).is_some());
    v1::Array {
        done: row.done,
        failed: row.failed,
        leased: state.array_leased(row),
        program: program.map(|of| v1::Program {
            checkpoint: state.checkpoint_directory(row.id).unwrap_or_default().to_owned(),
            ..of.into()
        }),
        checkpoint: state
            .checkpoint_directory(row.id)
            .filter(|_| whole)
            .map(|_| checkpoints(state, row.id)),
        block_tasks: blocks.block_tasks,
        ran_us: row.ran_us,
        members: if whole { members.collect() } else { Vec::new() },
        machines: row.members,
        waits_for: row.after,
        after_ending: row.after_ending.as_str().to_owned(),
        held: row.held,
        rest_ms: row.remaining_ms(),
        query: row.query.text().to_string(),
        open: row.open,
        urgent: row.urgent,
        no_copies: !row.copies,
        prefer: row.prefer.as_ref().map(|prefer| prefer.text().to_string()).unwrap_or_default(),
        schedule: state.schedule(row.id).map(|schedule| v1::Schedule {
            every: schedule.every.clone(),
            next_ms: schedule.next_ms,
            submitted: schedule.submitted,
            last: schedule.last.map(|last| last.0.to_vec()).unwrap_or_default(),
            left_out: schedule.skipped,
        }),
        custody: state.custody(row.id).map(Into::into),
        unsaved_volumes: state.unsaved_volumes(row.id).map(|volume| volume.name.clone()).collect(),
        volume_saves: if whole { volume_saves(state, row.id) } else { Vec::new() },
        trust: state.trust(row.id),
        verification: super::verification::summary(state, row.id)
            .filter(|_| state.reruns(row.id).is_none()),
        reruns: super::verification::reruns(state, row.id),
        royalties: super::catalog::royalties(state, row.id),
        again: whole.then(|| state.resubmit_command(row)),
        ..v1::Array::with_array_spec(&row.spec)
    }
}

/// Returns the last saves of the volumes to which an array job writes.
fn volume_saves(state: &State, id: JobId) -> Vec<v1::VolumeSave> {
    let written = state.mounts(id).iter().filter(|mount| mount.writable);
    let saves = written.filter_map(|mount| state.volume(mount.volume)).map(|volume| {
        let saved_ms = volume.manifest.is_some().then_some(volume.updated_ms);
        v1::VolumeSave {
            name: volume.name.clone(),
            saved_ms: saved_ms.unwrap_or(0),
            age_ms: saved_ms.map_or(0, |saved_ms| state.now_ms().saturating_sub(saved_ms)),
            bytes: volume.bytes,
        }
    });
    saves.collect()
}

/// Summarises the checkpoints from which an array job's tasks could resume.
fn checkpoints(state: &State, id: JobId) -> v1::CheckpointFigures {
    let sets = state.checkpoints_of(id, 0..u64::MAX);
    // A workspace confirms a save whose files have not changed, which is as good as a new one.
    let is_gang = state.array(id).is_some_and(|row| row.spec.gang);
    let times =
        sets.iter().map(|(_, set)| set.saved_ms.max(if is_gang { 0 } else { set.until_ms }));
    let saved_ms = times.max().unwrap_or(0);
    v1::CheckpointFigures {
        saved_ms,
        age_ms: if saved_ms > 0 { state.now_ms().saturating_sub(saved_ms) } else { 0 },
        tasks: sets.len() as u64,
        bytes: sets.iter().map(|(_, set)| set.bytes).sum(),
        manifest: sets
            .first()
            .filter(|_| state.array(id).is_some_and(|row| row.spec.tasks == 1))
            .map(|(_, set)| set.manifest.to_vec())
            .unwrap_or_default(),
    }
}

/// Explains where an array job runs and what it is waiting for.
///
/// # Errors
/// Fails if the id is malformed or no such array job exists.
pub(crate) fn explained(state: &State, job: &[u8]) -> Result<v1::ExplainArrayReply, Status> {
    let id = JobId(id("job", job)?);
    let row = state.array(id).ok_or_else(|| unknown("array", &id))?;
    Ok(v1::ExplainArrayReply {
        reason: state.array_wait_reason(row).unwrap_or_default(),
        before: u32::try_from(state.arrays_before(row)).unwrap_or(u32::MAX),
        waits_for: row.after,
        groups: state.array_task_groups(row).into_iter().map(group).collect(),
        leases: leases(state, row),
        failed: state.array_trials(id).take(FAILED_MAX).map(failed).collect(),
        ..outlook(state, row)
    })
}

/// Performs a dry run: returns where array jobs would run if an account submitted them together, or
/// why one would be refused.
///
/// # Errors
/// Fails if there are too many jobs or the account id is malformed.
pub(crate) fn planned(
    state: &State,
    wanted: v1::PlanArraysRequest,
) -> Result<v1::PlanArraysReply, Status> {
    let account = AccountId(id("account", &wanted.account)?);
    if wanted.arrays.len() > PLANNED_MAX {
        return Err(Status::invalid_argument(format!(
            "at most {PLANNED_MAX} jobs can be planned in one request"
        )));
    }
    let rentals: Vec<bool> = wanted.arrays.iter().map(|array| array.rent.is_some()).collect();
    let (copy, made, refusal) = state.dry_run_arrays(account, wanted.arrays);
    let plan = |(row, rentals)| {
        // A job that rents machines waits for an order that exists only in the simulated state, so
        // that is not reported as an obstacle.
        let obstacle = if rentals { None } else { copy.array_obstacle(row) };
        v1::ExplainArrayReply { reason: obstacle.unwrap_or_default(), ..outlook(&copy, row) }
    };
    let plans = made.into_iter().filter_map(|id| copy.array(id)).zip(rentals).map(plan).collect();
    Ok(v1::PlanArraysReply { plans, refusal: refusal.map(|refusal| wire_outcome(&refusal.into())) })
}

/// Summarises which machines could run an array job.
fn outlook(state: &State, row: &ArrayRow) -> v1::ExplainArrayReply {
    let (needs, job) = (row.requirements(), Some(row.id));
    let outlook = state.array_eligibility(&needs, job);
    v1::ExplainArrayReply {
        machines: outlook.machines,
        allowed: outlook.allowed,
        large: outlook.large,
        wanted: outlook.matching,
        fit: outlook.eligible,
        idle: outlook.idle,
        at_once: outlook.concurrency,
        places: state.array_candidates(&needs, job).into_iter().map(place).collect(),
        ..v1::ExplainArrayReply::default()
    }
}

fn leases(state: &State, row: &ArrayRow) -> Vec<v1::TaskLease> {
    let blocks = row.spec.chunks();
    let lease = |(attempt, lease): (u32, &ArrayLease)| v1::TaskLease {
        machine: lease.machine.0.to_vec(),
        first: blocks.start(lease.first),
        tasks: state.array_remaining_tasks(row.id, attempt),
        since_ms: lease.since_ms,
        expected_ms: lease.expected_ms,
    };
    state.array_leases(row.id).take(MEMBERS_MAX).map(lease).collect()
}

fn failed((machine, row): (MachineId, &TrialRow)) -> v1::FailedPlace {
    v1::FailedPlace {
        machine: machine.0.to_vec(),
        reason: row.detail.clone(),
        barred: row.status == TrialStatus::Barred,
    }
}

fn group(of: TaskStatusGroup) -> v1::TaskGroup {
    v1::TaskGroup { tasks: of.tasks, state: of.state.to_owned(), reason: of.reason }
}

fn place(of: CandidateMachine) -> v1::Place {
    v1::Place { machine: of.machine.0.to_vec(), at_once: of.concurrency, idle: of.idle }
}

/// Returns the reports of an array job's tasks from the task index `from`, and the index at which
/// the next page starts.
pub(crate) fn reports(
    state: &State,
    id: JobId,
    from: u64,
    limit: usize,
) -> Option<v1::ListReportsReply> {
    let blocks = state.array(id)?.spec.chunks();
    let block = u32::try_from(from / u64::from(blocks.block_tasks)).unwrap_or(u32::MAX);
    let whole = state.array_reports(id, block).filter(|(_, row)| !state.withholds(id, row.machine));
    let whole = whole.map(|(first, row)| report(blocks, first, row));
    let whole = whole.filter(|report| report.first.saturating_add(report.tasks) > from).take(limit);
    let parts = state
        .array_partial_reports(id, block)
        .take(limit)
        .map(|(block, row)| partial_report(blocks, block, row));
    let mut reports: Vec<v1::ArrayReport> = whole.chain(parts).collect();
    reports.sort_by_key(|report| report.first);
    reports.truncate(limit);
    let next = reports
        .last()
        .filter(|_| reports.len() == limit)
        .map_or(0, |last| last.first.saturating_add(last.tasks));
    Some(v1::ListReportsReply { reports, next })
}

/// Converts the progress of an incomplete chunk to the message in which its machine reports it.
pub(crate) fn part(job: JobId, attempt: u32, block: u32, row: &PartialReportRow) -> v1::BlockPart {
    v1::BlockPart {
        job: job.0.to_vec(),
        attempt,
        block,
        tasks: row.tasks,
        failed: row.failed,
        ran_us: row.ran_us,
        root: row.root.to_vec(),
        records: row.records.to_vec(),
    }
}

/// Converts the progress of an incomplete chunk to a report that covers the whole chunk with some
/// tasks unfinished.
fn partial_report(blocks: TaskChunks, block: u32, row: &PartialReportRow) -> v1::ArrayReport {
    v1::ArrayReport {
        first: blocks.start(block),
        tasks: blocks.tasks_of(block, 1),
        failed: row.failed.into(),
        machine: row.machine.0.to_vec(),
        root: row.root.to_vec(),
        records: row.records.to_vec(),
        reported_ms: row.reported_ms,
        done: row.tasks.into(),
    }
}

fn report(blocks: TaskChunks, first: u32, row: &ReportRow) -> v1::ArrayReport {
    v1::ArrayReport {
        first: blocks.start(first),
        tasks: blocks.tasks_of(first, row.count),
        failed: row.failed,
        machine: row.machine.0.to_vec(),
        root: row.root.to_vec(),
        records: row.records.map(Vec::from).unwrap_or_default(),
        reported_ms: row.reported_ms,
        done: 0,
    }
}
