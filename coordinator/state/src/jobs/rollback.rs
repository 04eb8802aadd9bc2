//! The rollback of a training in rounds to the model before a convicted member's first false segment.
//!
//! A rollback replaces the rejection of a proof, and must leave the honest machines no worse off. Their
//! work so far has passed its sample, so it is paid however the job ends.

use super::rounds;
use crate::{
    beacon,
    context::Context,
    disputes::{escrow, turns},
    earning,
    ids::{JobId, MachineId},
    money::Money,
    rows::jobs::{JobRow, JobState, MemberStatus, RollbackRow},
    state::State,
    verdicts::suspects,
};

/// The maximum number of rollbacks of one job.
const ROLLBACKS_MAX: usize = 8;

impl State {
    /// Returns the rounds to whose start a training in rounds has returned, in the order of its rollbacks.
    pub fn rollback_rounds(&self, job: JobId) -> &[u32] {
        self.jobs.rollbacks.get(&job).map_or(&[], |row| row.rounds.as_slice())
    }
}

/// Returns whether a job has a convicted member, and could continue to train without it.
pub(crate) fn is_possible(state: &State, now_ms: u64, row: &JobRow) -> bool {
    let (job, left_ms) = (row.id, row.rental_end_ms().saturating_sub(now_ms));
    let remaining = || {
        let all = row.members.iter();
        all.filter(|member| matches!(member.status, MemberStatus::Active | MemberStatus::Lost))
    };
    let rent = remaining().try_fold(Money::ZERO, |sum, member| {
        sum.checked_add(member.price_per_hour.rent_paid(left_ms)?)
    });
    let cost = rent.and_then(|rent| rent.checked_add(rent.fee_paid(row.fee_bp)?));
    let initial_reducer = state.jobs.rounds.get(&(job, 0)).and_then(|model| model.sole_reducer);
    left_ms > 0
        && remaining().next().is_some()
        && !suspects::convicted(state, row).is_empty()
        && cost.is_some_and(|cost| cost <= earning::unspent_hold(state, job, None))
        && !state.jobs.cuts.contains(&job)
        && state.rollback_rounds(job).len() < ROLLBACKS_MAX
        // No model precedes the initial one.
        && initial_reducer.is_none_or(|machine| !row.is_guilty(machine))
        // A machine that has lost by silence needs the chain to finish its game.
        && escrow::of_job(state, job).next().is_none()
}

/// Discards the rounds from `round` on of a job whose proof has failed, and trains them again.
pub(crate) fn roll_back(state: &mut State, ctx: &mut Context, job: JobId, round: u32) {
    turns::supersede_all(state, ctx, job);
    suspects::reset(state, job, round);
    // A wait for a verifier would otherwise draw the next sample from too early a beacon value.
    beacon::cancel_waits(state, job);
    let tasks = state.jobs.tasks.range((job, round, 0)..=(job, u32::MAX, u32::MAX));
    let provers: Vec<MachineId> = tasks.map(|(_, task)| task.machine).collect();
    state.jobs.truncate_chain(job, round);
    let rounds = [state.rollback_rounds(job), &[round]].concat();
    let Some(row) = state.jobs.rows.get_mut(&job) else { return };
    for machine in provers {
        if let Some(member) = row.member_mut(machine) {
            member.tasks = member.tasks.saturating_sub(1);
        }
    }
    (row.state, row.root, row.challenge_beacon, row.accepted) =
        (JobState::Training, None, None, None);
    let reason = std::mem::take(&mut row.reason);
    let checked_ms = row.members.iter().map(|member| member.trained_ms).collect();
    row.members.iter().for_each(|member| ctx.notify_machine(member.machine));
    let next = round.saturating_add(1);
    let text = format!("{reason} Job {job} returns to the start of round {next}.");
    ctx.event("job.rolled_back", job, text);
    state.jobs.rollbacks.insert(job, RollbackRow { rounds, reason, checked_ms });
    rounds::open(state, ctx, job, round);
}
