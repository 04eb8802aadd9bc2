//! Time sharing of machines. A job whose turn has come does not wait for other jobs' whole leases:
//! machines return the chunks that they have not started. While several accounts want a machine,
//! each gets it for a short time slice.

use super::{
    lending, matching, member_shares, parallel_leases, preemption::SOON_MS, run_queue, stealing,
    throttle,
};
use crate::{
    context::Context,
    ids::{AccountId, JobId, MachineId},
    rows::arrays::{ArrayLease, LeaseState},
    state::State,
};

/// The target maximum duration of a lease while another account is waiting for the machine, in ms.
pub(super) const SLICE_MS: u64 = 1_000;
/// The maximum number of machines that are scanned when a job's turn to share them has come.
const SCANNED_MAX: usize = 256;

/// Returns whether another account that may use a machine has pending tasks, or another member of a job's team.
pub(super) fn others_wait(
    state: &State,
    machine: MachineId,
    (owner, job): (AccountId, JobId),
) -> bool {
    let row = state.machines.get(&machine).filter(|row| row.agreement.is_none());
    let Some(lender) = row.and_then(|row| matching::user(state, row)) else { return false };
    let is_other = |user: AccountId| user != owner && lending::is_lent(state, lender, user);
    member_shares::others_wait(state, owner, job)
        || lending::borrowers_in(state, lender, &state.arrays.run_queue).any(is_other)
}

/// Asks machines to return the unstarted chunks of jobs that come after this one in the run queue,
/// until there is capacity for all of its pending tasks.
pub(super) fn reclaim_for(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) = state
        .arrays
        .rows
        .get(&job)
        .filter(|row| row.may_run() && row.waiting > 0 && !row.spec.gang)
    else {
        return;
    };
    let (owner, rank) = (row.owner, row.queue_key().1);
    let last = [&state.arrays.run_queue, &state.arrays.tails]
        .map(|table| table.range(run_queue::keys_of(owner)).next_back());
    let outranks_others = last.into_iter().flatten().any(|((_, other, ..), ())| *other > rank);
    let member = member_shares::turn_of(state, job);
    let shares = member.is_some()
        || lending::lenders(state, owner).any(|lender| state.loans_of(lender).next().is_some());
    let turn = |member| member_shares::rank(state, owner, member);
    if !outranks_others && !shares {
        return;
    }
    let pending = u64::from(row.spec.chunks().block_tasks).saturating_mul(row.waiting.into());
    let mut wanted = pending.min(throttle::headroom(state, job));
    let mut asked = Vec::new();
    for machine in lending::usable_machines(state, owner).take(SCANNED_MAX) {
        if wanted == 0 {
            break;
        }
        let users = if shares { matching::users(state, machine) } else { vec![owner] };
        let position = |account: AccountId| {
            users.iter().position(|user| *user == account).unwrap_or(usize::MAX)
        };
        let comes_after = |of: JobId| {
            state.arrays.rows.get(&of).filter(|other| !other.spec.gang).is_some_and(|other| {
                match other.owner == owner {
                    true => match member.zip(member_shares::turn_of(state, of)) {
                        Some((own, other)) if own != other => turn(own) < turn(other),
                        Some(_) | None => other.queue_key().1 > rank,
                    },
                    false => position(owner) < position(other.owner),
                }
            })
        };
        let is_long = |lease: &ArrayLease| {
            let whole = lease.twin.is_none() && lease.state == LeaseState::Running;
            whole && lease.expected_ms > ctx.now_ms.saturating_add(SOON_MS)
        };
        let leases = parallel_leases::leases_of(state, machine).filter(|(of, _)| comes_after(*of));
        let long = leases.filter_map(|key| {
            Some((key, state.arrays.leases.get(&key).filter(|lease| is_long(lease))?.first))
        });
        let long: Vec<_> = long.collect();
        if !long.is_empty()
            && matching::fits(state, machine, job)
            && throttle::admits(state, job, machine)
        {
            wanted = wanted.saturating_sub(matching::concurrency(state, job, machine).into());
            asked.extend(long.into_iter().map(|(lease, first)| (machine, lease, first)));
        }
    }
    for (machine, (of, attempt), first) in asked {
        stealing::request_return(state, ctx, of, attempt, first, machine);
    }
}
