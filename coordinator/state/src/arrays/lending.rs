//! Machines that an account lends to others without a price, as those of a laboratory or a company are: whoever may use them takes turns,
//! and goes first who has used least of them lately for its weight.
//!
//! Both sides must want it: who lends lets others' programs run on its machines, and who borrows shows them its programs and files. What
//! a machine's worker allows (`programs`) holds all the same, and a rented machine is its buyer's alone.

pub(crate) use crate::rows::arrays::LoanRow;

use super::turns::{self, TURNS_SEEN_MAX};
use crate::{
    accounts::AccountRole,
    command::{BorrowMachines, LendMachines},
    expiry::Timer,
    ids::{AccountId, JobId, MachineId},
    invariants::ensure,
    outcome::{Detail, Outcome, Refusal},
    state::State,
};
use matrixai_protocol::calendar::format_utc;
use std::{iter, ops::RangeInclusive};

/// Largest weight.
const WEIGHT_MAX: u32 = 1_000;
/// Accounts that one lends to, itself included, and that one borrows from.
const LOANS_MAX: usize = 64;

/// An account lends machines to another, changes how much of them, or does not any more. With its own id it says its own part.
pub(crate) fn lend(state: &mut State, owner: AccountId, cmd: LendMachines) -> Outcome {
    let LendMachines { to, weight, cores_max, hours_max } = cmd;
    let bad = |why| Refusal::BadLimits(Detail::new(why)).into();
    if weight > WEIGHT_MAX {
        return bad("a weight is at most 1,000");
    }
    match state.accounts.get(&to).map(|row| row.role) {
        None => return Refusal::UnknownAccount.into(),
        Some(AccountRole::System) => return Refusal::SystemAccount.into(),
        Some(AccountRole::User | AccountRole::Admin | AccountRole::Operator | AccountRole::Auditor) => {}
    }
    let known = state.arrays.loans.get(&(owner, to)).copied();
    if weight == 0 {
        if to == owner {
            return bad("one's own weight is at least 1");
        }
        if known.is_none_or(|row| row.weight == 0) {
            return Refusal::NotLent.into();
        }
        state.arrays.borrowed.remove(&(to, owner));
    } else if known.is_none() {
        // Its own part counts beside the others' from then on.
        let own = if to == owner { None } else { Some(owner) };
        let new = own.into_iter().filter(|own| !state.arrays.loans.contains(&(owner, *own))).chain([to]);
        let new: Vec<AccountId> = new.collect();
        if state.arrays.loans.range(of(owner)).count().saturating_add(new.len()) > LOANS_MAX {
            return bad("machines are lent to at most 63 accounts");
        }
        for to in new {
            state.arrays.loans.insert((owner, to), LoanRow { weight: 1, accepted: to == owner, ..LoanRow::default() });
        }
    }
    if let Some(row) = state.arrays.loans.get_mut(&(owner, to)) {
        (row.weight, row.cores_max, row.hours_max) = (weight, cores_max, hours_max);
        row.accepted &= weight > 0;
    }
    forget_if_over(state, owner, to);
    look_again(state, to);
    Outcome::DONE
}

/// An account uses machines that another lends it, or does not any more.
pub(crate) fn borrow(state: &mut State, user: AccountId, cmd: BorrowMachines) -> Outcome {
    let BorrowMachines { of: owner, ends } = cmd;
    if user != owner && !ends && state.arrays.borrowed.range(of(user)).count() >= LOANS_MAX {
        return Refusal::BadLimits(Detail::new("machines are borrowed from at most 64 accounts")).into();
    }
    let Some(row) = state.arrays.loans.get_mut(&(owner, user)).filter(|row| row.weight > 0) else {
        return Refusal::NotLent.into();
    };
    if user == owner {
        return Outcome::DONE;
    }
    row.accepted = !ends;
    if ends {
        state.arrays.borrowed.remove(&(user, owner));
    } else {
        state.arrays.borrowed.insert((user, owner), ());
        look_again(state, user);
    }
    Outcome::DONE
}

/// Who may have the next tasks on a machine that this account has, in their turns.
pub(super) fn in_turn(state: &State, owner: AccountId, cores: u32) -> Vec<AccountId> {
    if !state.arrays.loans.contains(&(owner, owner)) {
        return vec![owner];
    }
    let rows = state.arrays.loans.range(of(owner)).filter(|(_, row)| row.has_room(cores, state.head.now_ms()));
    // Of those with the same turn the owner goes first.
    let turns = rows.map(|((_, user), row)| (row.turn(state.head.now_ms()), *user != owner, *user));
    let mut turns: Vec<(u128, bool, AccountId)> = turns.collect();
    turns.sort_unstable();
    turns.into_iter().map(|(.., user)| user).collect()
}

/// Whose machines an account may use: its own, and those that it borrows.
pub(super) fn lenders(state: &State, user: AccountId) -> impl Iterator<Item = AccountId> {
    iter::once(user).chain(state.arrays.borrowed.range(of(user)).map(|((_, owner), ())| *owner))
}

/// The machines of an account that are there and take arrays, those that it rents included.
pub(super) fn own_crew(state: &State, owner: AccountId) -> impl Iterator<Item = MachineId> {
    let crew = state.arrays.crews.range((owner, MachineId([0; 20]))..=(owner, MachineId([0xff; 20])));
    crew.map(|((_, machine), ())| *machine)
}

/// Those, and the ones that it borrows.
pub(super) fn crew(state: &State, user: AccountId) -> impl Iterator<Item = MachineId> {
    lenders(state, user).flat_map(|owner| own_crew(state, owner))
}

/// Whether an account uses another's machines.
pub(super) fn is_lent(state: &State, owner: AccountId, user: AccountId) -> bool {
    state.arrays.loans.get(&(owner, user)).is_some_and(|row| row.accepted)
}

/// Whether an account may have so many cores of another's machines. `more`: besides those that it has.
pub(super) fn may_have(state: &State, owner: AccountId, user: AccountId, cores: u32, more: bool) -> bool {
    match state.arrays.loans.get(&(owner, user)) {
        None => owner == user,
        Some(row) if more => row.has_room(cores, state.head.now_ms()),
        Some(row) => row.is_within(cores) && row.has_hours(state.head.now_ms()),
    }
}

/// What keeps an account from machines without work that it is lent, for people.
pub(super) fn limited(state: &State, user: AccountId) -> Option<String> {
    let now_ms = state.head.now_ms();
    let loans: Vec<&LoanRow> =
        lenders(state, user).filter_map(|owner| state.arrays.loans.get(&(owner, user))).collect();
    if let Some(row) = loans.iter().find(|row| !row.has_hours(now_ms)) {
        let (most, from) = (row.hours_max, format_utc(row.hours_ms(now_ms)));
        return Some(format!(
            "It has used the {most} core hours that it is lent (`machine loans`), of which half count after a day: it goes on at {from} UTC or later."
        ));
    }
    loans.iter().any(|row| row.cores_max > 0).then(|| {
        "No machine without work fits into the cores that you are lent at once (`machine loans`): each counts with all of its own."
            .to_owned()
    })
}

/// Whether what an account uses of a machine is counted.
pub(super) fn counts(state: &State, machine: MachineId, user: AccountId) -> bool {
    let owner = state.machines.get(&machine).filter(|row| row.agreement.is_none()).map(|row| row.owner);
    owner.is_some_and(|owner| state.arrays.loans.contains(&(owner, user)))
}

/// An account has got cores of this machine; answers how many count as its.
pub(super) fn taken(state: &mut State, machine: MachineId, user: AccountId) -> u32 {
    let owner = state.machines.get(&machine).filter(|row| row.agreement.is_none()).map(|row| row.owner);
    let (now_ms, cores) = (state.head.now_ms(), state.arrays.capacities.get(&machine).map_or(0, |row| row.room.cores));
    let loan = owner.and_then(|owner| state.arrays.loans.get_mut(&(owner, user)));
    loan.map_or(0, |row| {
        row.cores = row.cores.saturating_add(cores);
        row.since_ms = row.since_ms.saturating_add(core_ms(cores, now_ms).into());
        cores
    })
}

/// It has had those cores for so long, up to now.
pub(super) fn used(state: &mut State, machine: MachineId, user: AccountId, cores: u32, ms: u64) {
    let (now_ms, owner) = (state.head.now_ms(), state.machines.get(&machine).map(|row| row.owner));
    let loan = owner.filter(|_| cores > 0).and_then(|owner| state.arrays.loans.get_mut(&(owner, user)));
    if let Some(row) = loan {
        row.add(now_ms, core_ms(cores, ms));
        row.since_ms = row.since_ms.saturating_add(core_ms(cores, ms).into());
    }
}

/// Others had those cores for so long, up to now.
pub(super) fn waited(state: &mut State, machine: MachineId, user: AccountId, cores: u32, ms: u64) {
    let owner = state.machines.get(&machine).map(|row| row.owner);
    let loan = owner.filter(|_| cores > 0).and_then(|owner| state.arrays.loans.get_mut(&(owner, user)));
    if let Some(row) = loan {
        row.since_ms = row.since_ms.saturating_add(core_ms(cores, ms).into());
    }
}

/// It has them no more; their use is counted up to now.
pub(super) fn returned(state: &mut State, machine: MachineId, user: AccountId, cores: u32) {
    let now_ms = state.head.now_ms();
    let owner = state.machines.get(&machine).map(|row| row.owner);
    let Some(owner) = owner.filter(|_| cores > 0) else { return };
    let Some(row) = state.arrays.loans.get_mut(&(owner, user)) else { return };
    row.cores = row.cores.saturating_sub(cores);
    row.since_ms = row.since_ms.saturating_sub(core_ms(cores, now_ms).into());
    if !row.has_hours(now_ms) {
        let hours_ms = row.hours_ms(now_ms);
        state.timers.set(hours_ms, Timer::Loan(user));
    } else if row.cores_max > 0 {
        // Another machine may fit what it could not have before.
        look_again(state, user);
    }
    forget_if_over(state, owner, user);
}

fn core_ms(cores: u32, ms: u64) -> u64 {
    ms.saturating_mul(cores.into())
}

/// From the next entry on machines without work look at an account's arrays.
pub(crate) fn look_again(state: &mut State, user: AccountId) {
    let now_ms = state.head.now_ms();
    let turns = state.arrays.turns.range(turns::turns_of(user)).take(TURNS_SEEN_MAX).map(|((.., job), ())| *job);
    let is_gang = |job: &JobId| state.arrays.rows.get(job).is_some_and(|row| row.spec.gang);
    let (gangs, others): (Vec<JobId>, Vec<JobId>) = turns.partition(is_gang);
    // A gang wakes only those that it can begin on.
    for job in gangs.into_iter().take(1).chain(others.into_iter().take(1)) {
        state.timers.set(now_ms, Timer::Job(job));
    }
}

/// Nothing is left of a loan that has ended and whose cores are back.
fn forget_if_over(state: &mut State, owner: AccountId, user: AccountId) {
    if state.arrays.loans.get(&(owner, user)).is_some_and(|row| row.weight == 0 && row.cores == 0) {
        state.arrays.loans.remove(&(owner, user));
    }
}

/// The loans of an account, or what it borrows.
fn of(account: AccountId) -> RangeInclusive<(AccountId, AccountId)> {
    (account, AccountId([0; 20]))..=(account, AccountId([0xff; 20]))
}

impl State {
    /// Whom an account lends machines to, itself included once it does.
    pub fn loans_of(&self, owner: AccountId) -> impl Iterator<Item = (AccountId, &LoanRow)> {
        self.arrays.loans.range(of(owner)).map(|((_, user), row)| (*user, row))
    }

    /// What an account may use of those that it borrows from.
    pub fn borrowed_by(&self, user: AccountId) -> impl Iterator<Item = (AccountId, &LoanRow)> {
        let owners = self.arrays.borrowed.range(of(user)).map(|((_, owner), ())| *owner);
        owners.filter_map(move |owner| Some((owner, self.arrays.loans.get(&(owner, user))?)))
    }
}

/// Checks that loans count the cores that arrays have, and are listed for who borrows.
pub(super) fn check(state: &State) -> Result<(), String> {
    let mut cores = std::collections::BTreeMap::<(AccountId, AccountId), (u32, u128)>::new();
    for ((job, machine), member) in state.arrays.members.iter().filter(|(_, member)| member.lent > 0) {
        let row = state.array(*job).ok_or("a member has no array")?;
        let owner = state.machine(*machine).ok_or("a member is no machine")?.owner;
        let (sum, since_ms) = cores.entry((owner, row.owner)).or_default();
        *sum = sum.saturating_add(member.lent);
        *since_ms = since_ms.saturating_add(core_ms(member.lent, member.counted_ms).into());
    }
    for ((owner, user), row) in state.arrays.loans.iter() {
        let had = cores.remove(&(*owner, *user)).unwrap_or((0, 0));
        ensure((row.cores, row.since_ms) == had, || format!("{user} has {had:?} cores of {owner}'s, not {row:?}"))?;
        let listed = state.arrays.borrowed.contains(&(*user, *owner));
        ensure(listed == (row.accepted && user != owner), || format!("what {user} borrows of {owner} is not listed"))?;
    }
    ensure(cores.is_empty(), || format!("cores are lent without a loan: {cores:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::arrays::{GOES_ON_MS, HALVED_EVERY_MS, HOUR_MS, LOOK_EVERY_MS};

    #[test]
    fn what_was_used_counts_half_after_a_day() {
        let mut row = LoanRow { weight: 1, ..LoanRow::default() };
        row.add(0, 1_000);
        let after = [0, HALVED_EVERY_MS / 2, HALVED_EVERY_MS, 3 * HALVED_EVERY_MS, u64::MAX].map(|ms| row.used(ms));
        assert_eq!(after, [1_000, 750, 500, 125, 0]);
        row.add(HALVED_EVERY_MS, 1_000);
        assert_eq!(row.used(2 * HALVED_EVERY_MS), 750);
    }

    #[test]
    fn who_has_used_its_hours_waits_until_they_count_less() {
        let mut row = LoanRow { weight: 1, hours_max: 1, accepted: true, ..LoanRow::default() };
        assert!(row.has_room(1, 0));
        row.add(0, 2 * HOUR_MS);
        assert!(!row.has_room(1, 0) && row.is_within(1));
        // Just under half of it counts a little later than after a day.
        let again_ms = row.hours_ms(0);
        assert_eq!(again_ms, HALVED_EVERY_MS + LOOK_EVERY_MS);
        assert!(row.has_room(1, again_ms) && !row.has_room(1, again_ms - LOOK_EVERY_MS));
    }

    #[test]
    fn turns_go_by_weight_and_by_what_runs() {
        let row = |weight, cores, used| LoanRow { weight, cores, used, ..LoanRow::default() }.turn(0);
        assert!(row(2, 0, 1_999) < row(1, 0, 1_000));
        assert!(row(1, 0, GOES_ON_MS) < row(1, 2, 0));
        assert!(row(1, 0, 0) < row(1, 1, 0));
        assert!(row(1, u32::MAX, u64::MAX) < row(0, 0, 0));
    }
}
