//! The replays of a convicted member's other segments (protocol.md §2.4).
//!
//! A machine that has been proven wrong once may have spoiled the model earlier. Its segments are
//! therefore replayed in order, until one is false. That begins only after the sample has been decided, so
//! that the honest members' pay never depends on it. These replays are no part of the proof.

use super::replay_leases;
use crate::{
    beacon,
    context::Context,
    earning,
    ids::{JobId, MachineId},
    jobs::rollback,
    money::Money,
    rows::{
        jobs::{JobRow, MemberStatus},
        replays::ReplayState,
        time::Timer,
    },
    state::State,
};
use std::collections::BTreeSet;

/// The number of segments that are replayed at once.
const BATCH_MAX: usize = 8;
/// The maximum number of a job's segments that are replayed in addition to its sample.
const SUSPECTS_MAX: usize = 1_024;
/// The shortest time that a replay is expected to be billed, in ms.
const REPLAY_MS_MIN: u64 = 1_000;

impl State {
    /// Returns whether a segment is replayed because of a conviction, and not as part of the sample.
    pub fn is_suspect_segment(&self, job: JobId, segment: u64) -> bool {
        self.verdicts.suspects.contains(&(job, segment))
    }
}

/// Returns the members of a refereed job that have lost their pay and have been proven wrong.
pub(crate) fn convicted(state: &State, row: &JobRow) -> BTreeSet<MachineId> {
    let guilty = row.members.iter().filter(|member| member.status == MemberStatus::Guilty);
    let is_convicted = |machine: &MachineId| {
        state.is_protected(row.id, *machine)
            && state.machines.get(machine).is_some_and(|of| of.proven_wrong())
    };
    guilty.map(|member| member.machine).filter(is_convicted).collect()
}

/// Returns the first round in which a replay has brought down a segment or a model.
pub(super) fn first_false_round(state: &State, job: JobId) -> Option<u32> {
    state.replays_of(job).find(|replay| replay.state == ReplayState::Unequal).map(|of| of.round)
}

/// Starts the next replays of a job whose other replays are decided, and returns whether there are any.
pub(super) fn replay_next(state: &mut State, ctx: &mut Context, job: JobId) -> bool {
    let segments = state.jobs.get(&job).map(|row| next_segments(state, ctx.now_ms, row));
    let Some(segments) = segments.filter(|segments| !segments.is_empty()) else { return false };
    let text = format!(
        "{} more segments of job {job} will be replayed, because their machine was convicted.",
        segments.len()
    );
    ctx.event("job.challenged", job, text);
    for segment in &segments {
        state.verdicts.suspects.insert((job, *segment), ());
    }
    replay_leases::extend_deadline(state, ctx.now_ms, job);
    replay_leases::create(state, ctx, job, &segments);
    let next = state.beats.newest().number.saturating_add(1);
    beacon::wait_for(state, job, next);
    true
}

fn next_segments(state: &State, now_ms: u64, row: &JobRow) -> Vec<u64> {
    let (job, convicted) = (row.id, convicted(state, row));
    let false_round = first_false_round(state, job);
    // The first false segment of a rejected job matters only as the target of a rollback.
    if convicted.is_empty() || false_round.is_some() && !rollback::is_possible(state, now_ms, row) {
        return Vec::new();
    }
    let end = false_round.unwrap_or(row.spec.rounds);
    let earlier = || state.replays_of(job).filter(|of| state.is_suspect_segment(job, of.segment));
    // Verifiers that stall would otherwise delay the pay by a whole deadline for every batch.
    if earlier().any(|of| of.state == ReplayState::Unchecked && of.round < end) {
        return Vec::new();
    }
    let is_new = |segment: &u64| {
        let replay = state.verdicts.replays.get(&(job, *segment));
        replay.is_none_or(|of| false_round.is_some() && of.state == ReplayState::Unchecked)
    };
    let count = affordable(state, row).min(SUSPECTS_MAX.saturating_sub(earlier().count()));
    let all = (0..end).flat_map(|round| in_round(state, row, round, &convicted));
    all.filter(is_new).take(count.min(BATCH_MAX)).collect()
}

/// Returns the segments of a round whose replays cover the work of the convicted machines in it. Any
/// replay also recomputes the adjacent models that only one machine has reduced.
fn in_round(state: &State, row: &JobRow, round: u32, convicted: &BTreeSet<MachineId>) -> Vec<u64> {
    let first = u64::from(round).saturating_mul(row.spec.virtual_workers.into());
    let own = state.tasks_of(row.id, round).filter(|(_, task)| convicted.contains(&task.machine));
    let segments: Vec<u64> = own.map(|(worker, _)| first.saturating_add(worker.into())).collect();
    let has_reduced = state.reduced_alone(round, row.id).any(|(_, of)| convicted.contains(&of));
    if segments.is_empty() && has_reduced { vec![first] } else { segments }
}

/// Returns the number of replays that the unspent hold covers, which includes the forfeited pay. Each is
/// estimated at twice the slowest member's time, and at the highest price that the job pays.
fn affordable(state: &State, row: &JobRow) -> usize {
    let speed = row.members.iter().map(|member| member.speed_matched).min().unwrap_or(0);
    let ms = row.spec.task_ops().saturating_mul(2_000).checked_div(speed).unwrap_or(0);
    let members = row.members.iter().map(|member| member.price_per_hour);
    let price = members.chain(row.external_verifiers.iter().map(|of| of.price_per_hour)).max();
    let cost = price.and_then(|of| of.rent_rounded_up(ms.max(REPLAY_MS_MIN))).unwrap_or(Money::MAX);
    let count = earning::unspent_hold(state, row.id, None).units().checked_div(cost.units());
    count.and_then(|count| count.try_into().ok()).unwrap_or(usize::MAX)
}

/// Deletes a job's replays, because it returns to the start of `round` and will get a new sample. Those
/// that have confirmed a convicted machine's earlier segments stay, so that the buyer pays for them once.
pub(crate) fn reset(state: &mut State, job: JobId, round: u32) {
    let convicted = state.jobs.get(&job).map(|row| convicted(state, row)).unwrap_or_default();
    for mut replay in state.replays_of(job).cloned().collect::<Vec<_>>() {
        let key @ (_, segment) = (job, replay.segment);
        state.timers.cancel(replay.due_ms, Timer::Open { job, segment });
        state.verdicts.dissents.remove(&key);
        let is_confirmed = matches!(replay.state, ReplayState::Equal | ReplayState::Unopened);
        if is_confirmed && replay.round < round && convicted.contains(&replay.prover) {
            // The report has the accuracy of a final model that no longer exists.
            (replay.state, replay.report) = (ReplayState::Equal, None);
            state.verdicts.replays.insert(key, replay);
            state.verdicts.suspects.insert(key, ());
        } else {
            state.verdicts.replays.remove(&key);
            state.verdicts.suspects.remove(&key);
        }
    }
}
