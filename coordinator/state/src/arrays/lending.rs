//! The fair sharing of machines that are lent (`loans.rs`). The account with the least recent usage relative
//! to its weight goes first. The worker's `programs` setting still applies, and a rented machine is used only
//! by its buyer.

use super::run_queue::{self, QUEUE_SCANNED_MAX};
use crate::{
    budgets,
    ids::{AccountId, JobId, MachineId},
    invariants::ensure,
    rows::{
        arrays::{LoanRow, RunQueueKey},
        time::Timer,
    },
    state::State,
    table::Table,
};
use matrixai_protocol::calendar::format_utc;
use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    ops::RangeInclusive,
};

/// Returns the accounts with open work that may run the next tasks on one of `owner`'s machines, in fair-share
/// order.
pub(super) fn fair_share_order(state: &State, owner: AccountId, cores: u32) -> Vec<AccountId> {
    if !state.arrays.loans.contains(&(owner, owner)) {
        return vec![owner];
    }
    let trainers = join(state, owner, |first| state.jobs.next_waiting_account(first));
    let with_tasks = [&state.arrays.run_queue, &state.arrays.tails]
        .map(|queue| borrowers_in(state, owner, queue));
    let users: BTreeSet<AccountId> = with_tasks.into_iter().flatten().chain(trainers).collect();
    let rows =
        users.into_iter().filter_map(|user| Some((user, state.arrays.loans.get(&(owner, user))?)));
    let rows = rows.filter(|(_, row)| row.allows_more(cores, state.head.now_ms()));
    // When accounts are tied in the fair-share order, the machine's owner comes first.
    let turns =
        rows.map(|(user, row)| (row.fair_share_rank(state.head.now_ms()), user != owner, user));
    let mut turns: Vec<(u128, bool, AccountId)> = turns.collect();
    turns.sort_unstable();
    turns.into_iter().map(|(.., user)| user).collect()
}

/// Returns the accounts that have a loan from `owner` and a job in a queue, in order of id.
pub(super) fn borrowers_in<'a>(
    state: &'a State,
    owner: AccountId,
    queue: &'a Table<RunQueueKey, (), 64>,
) -> impl Iterator<Item = AccountId> {
    join(state, owner, |first| {
        queue.range(*run_queue::keys_of(first).start()..).next().map(|((user, ..), ())| *user)
    })
}

/// Returns the accounts that have a loan from `owner` and are in another set, whose first account from a given
/// one on `seek` finds. Each side skips ahead to the other, so the work follows the smaller of them.
fn join(
    state: &State,
    owner: AccountId,
    seek: impl Fn(AccountId) -> Option<AccountId>,
) -> impl Iterator<Item = AccountId> {
    let mut loans = state.arrays.loans.range(keys_of(owner));
    iter::from_fn(move || {
        loop {
            let borrower = loans.next()?.0.1;
            let next = seek(borrower)?;
            if next == borrower {
                return Some(borrower);
            }
            loans = state.arrays.loans.range((owner, next)..=*keys_of(owner).end());
        }
    })
}

/// Returns whether a job works on a machine that its owner has borrowed from `lender`.
pub(crate) fn runs_on_loan_from(state: &State, job: JobId, lender: AccountId) -> bool {
    let is_lent = |machine: MachineId| {
        state
            .machines
            .get(&machine)
            .is_some_and(|row| row.owner == lender && row.agreement.is_none())
    };
    // The lease of a rental that has just ended lasts for a grace period, but was never borrowed.
    let was_lent =
        state.owner_of(job).is_some_and(|user| state.arrays.loans.contains(&(lender, user)));
    let mut machines = state.array_leases(job).map(|(_, lease)| lease.machine);
    was_lent
        && (machines.any(is_lent)
            || state.jobs.borrowed_by(job).iter().any(|of| is_lent(of.machine)))
}

/// The number of borrowed cores that a gang or a training would use, per lender.
#[derive(Debug, Default)]
pub(crate) struct BorrowedCores(BTreeMap<AccountId, u32>);

impl BorrowedCores {
    /// Adds a machine if the loan's limits allow it, and returns whether they do. If `now` is set,
    /// the cores that the borrower already uses count too.
    pub(crate) fn admits(
        &mut self,
        state: &State,
        user: AccountId,
        machine: MachineId,
        now: bool,
    ) -> bool {
        let Some(row) = state.machines.get(&machine).filter(|row| row.agreement.is_none()) else {
            return true;
        };
        let cores = state.arrays.capacities.get(&machine).map_or(0, |row| row.room.cores);
        let all = self.0.entry(row.owner).or_default();
        let more = all.saturating_add(cores);
        let admits = may_use_cores(state, row.owner, user, more, now);
        if admits {
            *all = more;
        }
        admits
    }
}

/// Returns the accounts whose machines `user` may use: itself and its lenders.
pub(crate) fn lenders(state: &State, user: AccountId) -> impl Iterator<Item = AccountId> {
    iter::once(user)
        .chain(state.arrays.borrowed.range(keys_of(user)).map(|((_, owner), ())| *owner))
}

/// Returns an account's available machines that accept array jobs, including those that it rents.
pub(super) fn own_machines(state: &State, owner: AccountId) -> impl Iterator<Item = MachineId> {
    let machines =
        state.arrays.pools.range((owner, MachineId([0; 20]))..=(owner, MachineId([0xff; 20])));
    machines.map(|((_, machine), ())| *machine)
}

/// Returns an account's own, rented and borrowed machines that are available and accept array jobs.
pub(crate) fn usable_machines(state: &State, user: AccountId) -> impl Iterator<Item = MachineId> {
    lenders(state, user).flat_map(|owner| own_machines(state, owner))
}

/// Returns whether `user` has accepted a loan of machines from `owner`.
pub(super) fn is_lent(state: &State, owner: AccountId, user: AccountId) -> bool {
    state.arrays.loans.get(&(owner, user)).is_some_and(|row| row.accepted)
}

/// Returns whether `user` may use this many cores of `owner`'s machines. If `in_addition` is set,
/// the cores already in use count too.
fn may_use_cores(
    state: &State,
    owner: AccountId,
    user: AccountId,
    cores: u32,
    in_addition: bool,
) -> bool {
    match state.arrays.loans.get(&(owner, user)) {
        None => owner == user,
        Some(row) if in_addition => row.allows_more(cores, state.head.now_ms()),
        Some(row) => row.is_within(cores) && row.has_hours(state.head.now_ms()),
    }
}

/// Explains to users which loan limit keeps an account from using idle borrowed machines, if any.
pub(super) fn describe_limit(state: &State, user: AccountId) -> Option<String> {
    let now_ms = state.head.now_ms();
    let loans: Vec<&LoanRow> =
        lenders(state, user).filter_map(|owner| state.arrays.loans.get(&(owner, user))).collect();
    if let Some(row) = loans.iter().find(|row| !row.has_hours(now_ms)) {
        let (hours_max, from) = (row.hours_max, format_utc(row.under_limit_ms(now_ms)));
        return Some(format!(
            "The account has used the {hours_max} core hours of its loan (`machine loans`). Usage \
             counts half after a day, so the job continues at {from} UTC or later."
        ));
    }
    loans.iter().any(|row| row.cores_max > 0).then(|| {
        "No idle machine fits within the core limit of your loan (`machine loans`), because a \
         machine counts with all of its cores."
            .to_owned()
    })
}

/// Returns whether an account's use of a machine is counted against a loan.
pub(super) fn is_counted(state: &State, machine: MachineId, user: AccountId) -> bool {
    let owner =
        state.machines.get(&machine).filter(|row| row.agreement.is_none()).map(|row| row.owner);
    owner.is_some_and(|owner| state.arrays.loans.contains(&(owner, user)))
}

/// Records that an account starts to use a machine. Returns the number of cores that count against
/// its loan.
pub(crate) fn acquire_cores(state: &mut State, machine: MachineId, user: AccountId) -> u32 {
    let owner =
        state.machines.get(&machine).filter(|row| row.agreement.is_none()).map(|row| row.owner);
    let (now_ms, cores) = (
        state.head.now_ms(),
        state.arrays.capacities.get(&machine).map_or(0, |row| row.room.cores),
    );
    let loan = owner.and_then(|owner| state.arrays.loans.get_mut(&(owner, user)));
    loan.map_or(0, |row| {
        row.cores = row.cores.saturating_add(cores);
        row.since_ms = row.since_ms.saturating_add(core_ms(cores, now_ms).into());
        cores
    })
}

/// Records that an account has used `cores` cores of a machine for the last `ms` milliseconds.
pub(crate) fn record_usage(
    state: &mut State,
    machine: MachineId,
    user: AccountId,
    cores: u32,
    ms: u64,
) {
    let (now_ms, owner) = (state.head.now_ms(), state.machines.get(&machine).map(|row| row.owner));
    let loan =
        owner.filter(|_| cores > 0).and_then(|owner| state.arrays.loans.get_mut(&(owner, user)));
    if let Some(row) = loan {
        row.add(now_ms, core_ms(cores, ms));
        row.since_ms = row.since_ms.saturating_add(core_ms(cores, ms).into());
    }
}

/// Excludes the last `ms` milliseconds from an account's usage, because other accounts were using
/// those cores.
pub(super) fn record_wait(
    state: &mut State,
    machine: MachineId,
    user: AccountId,
    cores: u32,
    ms: u64,
) {
    let owner = state.machines.get(&machine).map(|row| row.owner);
    let loan =
        owner.filter(|_| cores > 0).and_then(|owner| state.arrays.loans.get_mut(&(owner, user)));
    if let Some(row) = loan {
        row.since_ms = row.since_ms.saturating_add(core_ms(cores, ms).into());
    }
}

/// Records that an account has released cores of a machine. Their usage must already be counted up
/// to now.
pub(crate) fn release_cores(state: &mut State, machine: MachineId, user: AccountId, cores: u32) {
    let now_ms = state.head.now_ms();
    let owner = state.machines.get(&machine).map(|row| row.owner);
    let Some(owner) = owner.filter(|_| cores > 0) else { return };
    let Some(row) = state.arrays.loans.get_mut(&(owner, user)) else { return };
    row.cores = row.cores.saturating_sub(cores);
    row.since_ms = row.since_ms.saturating_sub(core_ms(cores, now_ms).into());
    if !row.has_hours(now_ms) {
        let hours_ms = row.under_limit_ms(now_ms);
        state.timers.set(hours_ms, Timer::Loan(user));
    } else if row.cores_max > 0 {
        // Another machine may now fit within the limit on the number of cores that the borrower may
        // use.
        wake_machines(state, user);
    }
    remove_if_ended(state, owner, user);
}

fn core_ms(cores: u32, ms: u64) -> u64 {
    ms.saturating_mul(cores.into())
}

/// Makes idle machines reconsider an account's array jobs, starting with the next log entry.
pub(crate) fn wake_machines(state: &mut State, user: AccountId) {
    let now_ms = state.head.now_ms();
    let turns = state
        .arrays
        .run_queue
        .range(run_queue::keys_of(user))
        .take(QUEUE_SCANNED_MAX)
        .map(|((.., job), ())| *job);
    let is_gang = |job: &JobId| state.arrays.rows.get(job).is_some_and(|row| row.spec.gang);
    let (gangs, others): (Vec<JobId>, Vec<JobId>) = turns.partition(is_gang);
    // A gang wakes only the machines on which it can start, so wake one other job too.
    for job in gangs.into_iter().take(1).chain(others.into_iter().take(1)) {
        state.timers.set(now_ms, Timer::Job(job));
    }
}

/// Removes a loan that has ended once none of its cores are in use.
pub(super) fn remove_if_ended(state: &mut State, owner: AccountId, user: AccountId) {
    if state.arrays.loans.get(&(owner, user)).is_some_and(|row| row.weight == 0 && row.cores == 0) {
        state.arrays.loans.remove(&(owner, user));
        budgets::release(state, owner, budgets::LOAN_BYTES);
    }
}

/// Returns the key range of an account's rows in the tables of loans and of borrowings.
pub(super) fn keys_of(account: AccountId) -> RangeInclusive<(AccountId, AccountId)> {
    (account, AccountId([0; 20]))..=(account, AccountId([0xff; 20]))
}

impl State {
    /// Returns an account's loans by borrower. An account that lends has an entry for its own share
    /// too.
    pub fn loans_of(&self, owner: AccountId) -> impl Iterator<Item = (AccountId, &LoanRow)> {
        self.arrays.loans.range(keys_of(owner)).map(|((_, user), row)| (*user, row))
    }

    /// Returns the loans of machines that an account has accepted, by lender.
    pub fn borrowed_by(&self, user: AccountId) -> impl Iterator<Item = (AccountId, &LoanRow)> {
        let owners = self.arrays.borrowed.range(keys_of(user)).map(|((_, owner), ())| *owner);
        owners.filter_map(move |owner| Some((owner, self.arrays.loans.get(&(owner, user))?)))
    }
}

/// Checks that each loan counts exactly the cores that jobs are using, and that accepted loans are
/// indexed by borrower.
pub(super) fn check(state: &State) -> Result<(), String> {
    let mut cores = BTreeMap::<(AccountId, AccountId), (u32, u128)>::new();
    for ((job, machine), member) in
        state.arrays.members.iter().filter(|(_, member)| member.lent > 0)
    {
        let row = state.array(*job).ok_or("a member refers to an unknown array job")?;
        let owner = state.machine(*machine).ok_or("a member refers to an unknown machine")?.owner;
        let (sum, since_ms) = cores.entry((owner, row.owner)).or_default();
        *sum = sum.saturating_add(member.lent);
        *since_ms = since_ms.saturating_add(core_ms(member.lent, member.counted_ms).into());
    }
    for row in state.jobs() {
        for taken in state.jobs.borrowed_by(row.id).iter().filter(|taken| taken.lent > 0) {
            let owner =
                state.machine(taken.machine).ok_or("a training has an unknown machine")?.owner;
            let (sum, since_ms) = cores.entry((owner, row.owner)).or_default();
            *sum = sum.saturating_add(taken.lent);
            *since_ms = since_ms.saturating_add(core_ms(taken.lent, taken.since_ms).into());
        }
    }
    for ((owner, user), row) in state.arrays.loans.iter() {
        let in_use = cores.remove(&(*owner, *user)).unwrap_or((0, 0));
        ensure((row.cores, row.since_ms) == in_use, || {
            format!(
                "{user} uses {in_use:?} cores of {owner}'s machines, but the loan records {row:?}"
            )
        })?;
        let listed = state.arrays.borrowed.contains(&(*user, *owner));
        ensure(listed == (row.accepted && user != owner), || {
            format!("the borrower index is wrong about the loan from {owner} to {user}")
        })?;
    }
    ensure(cores.is_empty(), || format!("cores are lent without a loan: {cores:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::arrays::{CHECK_INTERVAL_MS, HALF_LIFE_MS, HOUR_MS, RUNNING_PENALTY_MS};

    #[test]
    fn usage_halves_after_a_day() {
        let mut row = LoanRow { weight: 1, ..LoanRow::default() };
        row.add(0, 1_000);
        let after =
            [0, HALF_LIFE_MS / 2, HALF_LIFE_MS, 3 * HALF_LIFE_MS, u64::MAX].map(|ms| row.used(ms));
        assert_eq!(after, [1_000, 750, 500, 125, 0]);
        row.add(HALF_LIFE_MS, 1_000);
        assert_eq!(row.used(2 * HALF_LIFE_MS), 750);
    }

    #[test]
    fn a_borrower_over_its_hours_waits_until_usage_decays() {
        let mut row = LoanRow { weight: 1, hours_max: 1, accepted: true, ..LoanRow::default() };
        assert!(row.allows_more(1, 0));
        row.add(0, 2 * HOUR_MS);
        assert!(!row.allows_more(1, 0) && row.is_within(1));
        // The usage falls just below half slightly more than a day later.
        let again_ms = row.under_limit_ms(0);
        assert_eq!(again_ms, HALF_LIFE_MS + CHECK_INTERVAL_MS);
        assert!(row.allows_more(1, again_ms) && !row.allows_more(1, again_ms - CHECK_INTERVAL_MS));
    }

    #[test]
    fn fair_share_order_depends_on_weight_and_running_cores() {
        let row = |weight, cores, record_usage| {
            LoanRow { weight, cores, used: record_usage, ..LoanRow::default() }.fair_share_rank(0)
        };
        assert!(row(2, 0, 1_999) < row(1, 0, 1_000));
        assert!(row(1, 0, RUNNING_PENALTY_MS) < row(1, 2, 0));
        assert!(row(1, 0, 0) < row(1, 1, 0));
        assert!(row(1, u32::MAX, u64::MAX) < row(0, 0, 0));
    }
}
