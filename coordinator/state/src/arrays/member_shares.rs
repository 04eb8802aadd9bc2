//! Fair shares within a team. Once it is an account's turn on a machine, the member with the least recent
//! usage relative to its weight goes first. Priorities order only the jobs of one member.

use super::run_queue;
use crate::{
    ids::{AccountId, JobId, MachineId},
    rows::{
        access::{MemberNumber, MemberShare, OWN_KEY},
        arrays::{MemberQueueKey, RunQueueKey},
        time::Timer,
    },
    state::State,
};
use std::ops::RangeInclusive;

/// The number of a member's waiting jobs that are offered again when its limits may allow more.
const WOKEN_MAX: usize = 8;

/// A list of an account's jobs with pending chunks, in the order in which machines consider them.
#[derive(Debug, Clone, Copy)]
pub(super) enum Queue {
    /// All jobs of the account.
    Account(AccountId),
    /// The jobs at the front of the account's queue that were submitted before it had members.
    Earlier(AccountId),
    Member(AccountId, MemberNumber),
}

impl Queue {
    pub(super) fn jobs(self, state: &State) -> impl Iterator<Item = JobId> {
        let (all, own) = match self {
            Queue::Account(account) | Queue::Earlier(account) => {
                (Some(state.arrays.run_queue.range(run_queue::keys_of(account))), None)
            }
            Queue::Member(account, member) => {
                (None, Some(state.arrays.member_queue.range(keys_of(account, member..=member))))
            }
        };
        let all = all.into_iter().flatten().map(|((.., job), ())| *job);
        all.take_while(move |job| {
            !matches!(self, Queue::Earlier(_)) || turn_of(state, *job).is_none()
        })
        .chain(own.into_iter().flatten().map(|((.., job), ())| *job))
    }
}

fn keys_of(
    account: AccountId,
    members: RangeInclusive<MemberNumber>,
) -> RangeInclusive<MemberQueueKey> {
    let (first, last) = members.into_inner();
    (account, first, 0, 0, JobId([0; 20]))..=(account, last, u32::MAX, u64::MAX, JobId([0xff; 20]))
}

/// Returns the member in whose turn a job runs, or `None` if it was not submitted in a team.
pub(super) fn turn_of(state: &State, job: JobId) -> Option<MemberNumber> {
    state.attribution(job).filter(|of| of.in_team).map(|of| of.member)
}

/// Returns the members of an account that have jobs with pending chunks, in order of number.
fn waiting(state: &State, account: AccountId) -> impl Iterator<Item = MemberNumber> {
    let from = move |first: MemberNumber| {
        let mut rows = state.arrays.member_queue.range(keys_of(account, first..=MemberNumber::MAX));
        rows.next().map(|((_, member, ..), ())| *member)
    };
    std::iter::successors(from(0), move |member| from(member.checked_add(1)?))
}

/// Returns a member's fair-share rank. The member with the smallest rank goes first.
pub(super) fn rank(state: &State, account: AccountId, member: MemberNumber) -> u128 {
    let weight = state.member(member).map_or(1, |row| row.terms.weight);
    state
        .arrays
        .member_shares
        .get(&(account, member))
        .map_or(0, |of| of.rank(state.now_ms(), weight))
}

/// Returns an account's queues in the order of their turns.
pub(super) fn queues(state: &State, account: AccountId) -> Vec<Queue> {
    let mut members: Vec<_> =
        waiting(state, account).map(|member| (rank(state, account, member), member)).collect();
    if members.is_empty() {
        return vec![Queue::Account(account)];
    }
    members.sort_unstable();
    let members = members.into_iter().map(|(_, member)| Queue::Member(account, member));
    [Queue::Earlier(account)].into_iter().chain(members).chain([Queue::Account(account)]).collect()
}

/// Returns whether another member of a job's team has pending chunks.
pub(super) fn others_wait(state: &State, account: AccountId, job: JobId) -> bool {
    let own = turn_of(state, job);
    own.is_some() && waiting(state, account).any(|member| Some(member) != own)
}

/// Adds a job to its member's queue or removes it, as the account's queue has just done.
pub(super) fn reindex(
    state: &mut State,
    (account, priority, index, job): RunQueueKey,
    is_queued: bool,
) {
    let Some(member) = turn_of(state, job) else { return };
    let key = (account, member, priority, index, job);
    if is_queued {
        state.arrays.member_queue.insert(key, ());
    } else {
        state.arrays.member_queue.remove(&key);
    }
}

fn change(state: &mut State, job: JobId, change: impl FnOnce(&mut MemberShare)) {
    let Some(key @ (account, member)) =
        turn_of(state, job).and_then(|member| Some((state.owner_of(job)?, member)))
    else {
        return;
    };
    // The jobs of a revoked member go on, but nothing would ever remove its row.
    let is_current = state.access.is_team(account) && state.outranks_or_is(member, member);
    if !state.arrays.member_shares.contains(&key) && is_current {
        state.arrays.member_shares.insert(key, MemberShare::default());
    }
    state.arrays.member_shares.get_mut(&key).map(change);
}

/// Records that a machine starts to work for a job.
pub(crate) fn acquire(state: &mut State, job: JobId) {
    change(state, job, |share| share.machines = share.machines.saturating_add(1));
}

/// Records that a machine has worked for a job during the last `ms` milliseconds. A rented machine is paid
/// from the member's budget, and does not count.
pub(crate) fn record(state: &mut State, job: JobId, machine: MachineId, ms: u64) {
    if turn_of(state, job).is_some()
        && state.machines.get(&machine).is_some_and(|row| row.agreement.is_none())
    {
        let (now_ms, cores) = (state.now_ms(), state.arrays.cores(&machine));
        change(state, job, |share| share.add(now_ms, ms.saturating_mul(cores.into())));
    }
}

/// Records that a machine no longer works for a job.
pub(crate) fn release(state: &mut State, job: JobId) {
    change(state, job, |share| share.machines = share.machines.saturating_sub(1));
}

/// Removes the share of a revoked member, and that of the account's own key if no member is left.
pub(crate) fn forget(state: &mut State, account: AccountId, member: MemberNumber) {
    state.arrays.member_shares.remove(&(account, member));
    if !state.access.is_team(account) {
        state.arrays.member_shares.remove(&(account, OWN_KEY));
    }
    wake(state, account, member);
}

/// Makes idle machines reconsider a member's first waiting jobs, starting with the next log entry.
pub(crate) fn wake(state: &mut State, account: AccountId, member: MemberNumber) {
    for job in Queue::Member(account, member).jobs(state).take(WOKEN_MAX).collect::<Vec<_>>() {
        state.timers.set(state.now_ms(), Timer::Job(job));
    }
}
