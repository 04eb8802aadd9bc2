//! Whose turn has come does not wait for whole leases of others: machines give back what they have not begun of them, and as long as several accounts
//! want a machine, each has it for a moment at a time.

use super::{ArrayLease, LeaseState, lending, parallel_leases, preemption::SOON_MS, seeking, stealing, turns};
use crate::{
    context::Context,
    ids::{AccountId, JobId, MachineId},
    state::State,
};

/// Longest time that a lease should take while another account waits for the machine, ms.
pub(super) const SLICE_MS: u64 = 1_000;
/// Machines that are looked at for one array.
const SEEN_MAX: usize = 256;

/// Whether another account that may use a machine has tasks that wait.
pub(super) fn others_wait(state: &State, machine: MachineId, owner: AccountId) -> bool {
    let row = state.machines.get(&machine).filter(|row| row.agreement.is_none());
    let Some(lender) = row.and_then(|row| seeking::user(state, row)) else { return false };
    let waits = |user: AccountId| user != owner && state.arrays.turns.range(turns::turns_of(user)).next().is_some();
    state.loans_of(lender).any(|(user, row)| row.accepted && waits(user))
}

/// Has machines give back what they have not begun of arrays whose turn is after that of this one, until there is room for all that waits of it.
pub(super) fn make_way(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) = state.arrays.rows.get(&job).filter(|row| row.may_run() && row.waiting > 0 && !row.spec.gang) else {
        return;
    };
    let (owner, rank) = (row.owner, row.turn().1);
    let last = [&state.arrays.turns, &state.arrays.tails].map(|table| table.range(turns::turns_of(owner)).next_back());
    let matters_more = last.into_iter().flatten().any(|((_, other, ..), ())| *other > rank);
    let shares = lending::lenders(state, owner).any(|lender| state.loans_of(lender).next().is_some());
    if !matters_more && !shares {
        return;
    }
    let mut wanted = u64::from(row.spec.chunks().block_tasks).saturating_mul(row.waiting.into());
    let mut asked = Vec::new();
    for machine in lending::crew(state, owner).take(SEEN_MAX) {
        if wanted == 0 {
            break;
        }
        let users = if shares { seeking::users(state, machine) } else { vec![owner] };
        let place = |account: AccountId| users.iter().position(|user| *user == account).unwrap_or(usize::MAX);
        let comes_after = |of: JobId| {
            state.arrays.rows.get(&of).filter(|other| !other.spec.gang).is_some_and(|other| {
                match other.owner == owner {
                    true => other.turn().1 > rank,
                    false => place(owner) < place(other.owner),
                }
            })
        };
        let is_long = |lease: &ArrayLease| {
            let whole = lease.twin.is_none() && lease.state == LeaseState::Running;
            whole && lease.expected_ms > ctx.now_ms.saturating_add(SOON_MS)
        };
        let leases = parallel_leases::leases_of(state, machine).filter(|(of, _)| comes_after(*of));
        let long =
            leases.filter_map(|key| Some((key, state.arrays.leases.get(&key).filter(|lease| is_long(lease))?.first)));
        let long: Vec<_> = long.collect();
        if !long.is_empty() && seeking::fits(state, machine, job) {
            wanted = wanted.saturating_sub(seeking::at_once(state, job, machine).into());
            asked.extend(long.into_iter().map(|(lease, first)| (machine, lease, first)));
        }
    }
    for (machine, (of, attempt), first) in asked {
        stealing::ask(state, ctx, of, attempt, first, machine);
    }
}
