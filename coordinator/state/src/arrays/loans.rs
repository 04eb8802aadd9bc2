//! Loans: machines that an account shares with other accounts free of charge, as in a laboratory or a company.
//! `lending.rs` divides the machines among the borrowers.
//!
//! Both sides must agree to a loan, because the lender runs the borrower's programs and the borrower exposes its
//! programs and files to the lender. In a closed network, a lender can state terms for all accounts. An account
//! that accepts them gets a *derived* loan, which follows those terms until the lender gives it its own.

use super::lending::{keys_of, remove_if_ended, wake_machines};
use crate::{
    budgets,
    command::arrays::{BorrowMachines, LendMachines},
    ids::AccountId,
    outcome::{Detail, Outcome, Refusal},
    rows::{accounts::AccountRole, arrays::LoanRow},
    state::State,
};
use matrixai_protocol::access::WEIGHT_MAX;

/// The maximum number of accounts from which an account borrows.
const LENDERS_MAX: usize = 64;

fn bad<T>(reason: &str) -> Result<T, Refusal> {
    Err(Refusal::BadLimits(Detail::new(reason)))
}

/// Creates or changes a loan, or ends it if the weight is 0. A loan to the owner's own account sets the owner's
/// share. The lender's budget for state limits the number of loans.
pub(crate) fn lend(
    state: &mut State,
    owner: AccountId,
    cmd: LendMachines,
) -> Result<Outcome, Refusal> {
    let LendMachines { to, weight, cores_max, hours_max } = cmd;
    let terms = LoanRow { weight, cores_max, hours_max, ..LoanRow::default() };
    if weight > WEIGHT_MAX {
        return bad("a loan's weight must be at most 1,000");
    }
    let Some(to) = to else { return lend_to_all(state, owner, terms) };
    if state.accounts.get(&to).ok_or(Refusal::UnknownAccount)?.role == AccountRole::System {
        return Err(Refusal::SystemAccount);
    }
    if weight > 0 {
        open(state, owner, to)?;
    } else if to == owner {
        return bad("the owner's own weight must be at least 1");
    } else if state.arrays.loans.get(&(owner, to)).is_none_or(|row| row.weight == 0) {
        return Err(Refusal::NotLent);
    } else if state.arrays.loans_to_all.contains(&owner) && state.requires_membership() {
        return bad(
            "the machines are lent to all, so the account could accept them again; end that loan first, or give the account a loan with limits",
        );
    }
    state.arrays.derived_loans.remove(&(owner, to));
    set_terms(state, owner, to, terms);
    Ok(Outcome::DONE)
}

fn lend_to_all(state: &mut State, owner: AccountId, terms: LoanRow) -> Result<Outcome, Refusal> {
    if terms.weight == 0 {
        state.arrays.loans_to_all.remove(&owner).ok_or(Refusal::NotLent)?;
    } else if state.requires_membership() {
        open(state, owner, owner)?;
        state.arrays.loans_to_all.insert(owner, terms);
    } else {
        return bad(
            "machines can be lent to all only in a closed network (`admin membership`), because anybody can open an account in this one",
        );
    }
    let derived = state.arrays.derived_loans.range(keys_of(owner));
    for user in derived.map(|((_, user), ())| *user).collect::<Vec<_>>() {
        if terms.weight == 0 {
            state.arrays.derived_loans.remove(&(owner, user));
        }
        set_terms(state, owner, user, terms);
    }
    Ok(Outcome::DONE)
}

/// Creates the row of a loan unless it exists. From the first loan on, the owner's own usage is counted like the
/// borrowers'.
fn open(state: &mut State, owner: AccountId, to: AccountId) -> Result<(), Refusal> {
    let mut new = vec![owner, to];
    new.dedup();
    new.retain(|user| !state.arrays.loans.contains(&(owner, *user)));
    let bytes = budgets::LOAN_BYTES.saturating_mul(new.len() as u64);
    if bytes > 0 {
        budgets::check(state, state.now_ms(), owner, bytes)?;
        budgets::charge(state, state.now_ms(), owner, bytes);
    }
    for user in new {
        let row = LoanRow { weight: 1, accepted: user == owner, ..LoanRow::default() };
        state.arrays.loans.insert((owner, user), row);
    }
    Ok(())
}

fn set_terms(state: &mut State, owner: AccountId, user: AccountId, terms: LoanRow) {
    if let Some(row) = state.arrays.loans.get_mut(&(owner, user)) {
        (row.weight, row.cores_max, row.hours_max) =
            (terms.weight, terms.cores_max, terms.hours_max);
        row.accepted &= terms.weight > 0;
    }
    if terms.weight == 0 {
        state.arrays.borrowed.remove(&(user, owner));
    }
    remove_if_ended(state, owner, user);
    wake_machines(state, user);
}

/// Accepts another account's offer to lend its machines free of charge, or stops using those machines.
pub(crate) fn borrow(
    state: &mut State,
    user: AccountId,
    cmd: BorrowMachines,
) -> Result<Outcome, Refusal> {
    let BorrowMachines { lender: owner, ends } = cmd;
    let is_new = user != owner && !ends && !state.arrays.borrowed.contains(&(user, owner));
    if is_new && state.arrays.borrowed.range(keys_of(user)).count() >= LENDERS_MAX {
        return bad("an account can borrow machines from at most 64 accounts");
    }
    if state.arrays.loans.get(&(owner, user)).is_none_or(|row| row.weight == 0) {
        let terms = *state.loan_to_all(owner).filter(|_| !ends).ok_or(Refusal::NotLent)?;
        open(state, owner, user)?;
        state.arrays.derived_loans.insert((owner, user), ());
        set_terms(state, owner, user, terms);
    }
    let Some(row) = state.arrays.loans.get_mut(&(owner, user)).filter(|_| user != owner) else {
        return Ok(Outcome::DONE);
    };
    row.accepted = !ends;
    if ends {
        state.arrays.borrowed.remove(&(user, owner));
    } else {
        state.arrays.borrowed.insert((user, owner), ());
        wake_machines(state, user);
    }
    Ok(Outcome::DONE)
}

impl State {
    /// Returns the terms on which any account may accept an account's machines. An open network has none.
    pub fn loan_to_all(&self, owner: AccountId) -> Option<&LoanRow> {
        self.arrays.loans_to_all.get(&owner).filter(|_| self.requires_membership())
    }

    /// Returns the loans that an account could accept, by lender.
    pub fn loans_offered_to(&self, user: AccountId) -> impl Iterator<Item = (AccountId, &LoanRow)> {
        let lender_from = |first: AccountId| {
            self.arrays.loans.range(*keys_of(first).start()..).next().map(|((owner, _), _)| *owner)
        };
        let after = |owner: &AccountId| {
            let later =
                (std::ops::Bound::Excluded(*keys_of(*owner).end()), std::ops::Bound::Unbounded);
            self.arrays.loans.range(later).next().map(|((owner, _), _)| *owner)
        };
        std::iter::successors(lender_from(AccountId([0; 20])), after).filter_map(move |owner| {
            let own = self.arrays.loans.get(&(owner, user)).filter(|row| row.weight > 0);
            Some((owner, own.or_else(|| self.loan_to_all(owner)).filter(|row| !row.accepted)?))
        })
    }
}
