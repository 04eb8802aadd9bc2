//! The permissions of each role. The match is exhaustive, so every new role or right must be
//! decided here.

use crate::{
    ids::AccountId,
    outcome::Refusal,
    rows::accounts::{AccountRole, AccountRow},
    state::State,
};

/// A permission that only some roles have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Right {
    /// The right to enrol machines, offer them and submit jobs. Auditors lack it, so that they are
    /// neither competitors nor customers of anyone.
    Participate,
    /// The right to propose operational changes: coordinator membership and benchmark (drilling)
    /// campaigns.
    ProposeOperations,
    /// The right to propose any administrative action.
    ProposeAnything,
    /// The right to approve proposals for administrative actions.
    Approve,
}

/// Returns whether a role has a right.
const fn role_has(role: AccountRole, right: Right) -> bool {
    match (role, right) {
        (
            AccountRole::Admin,
            Right::Participate | Right::ProposeOperations | Right::ProposeAnything | Right::Approve,
        )
        | (AccountRole::Operator, Right::Participate | Right::ProposeOperations)
        | (AccountRole::User, Right::Participate) => true,
        (AccountRole::Operator, Right::ProposeAnything | Right::Approve)
        | (AccountRole::User, Right::ProposeOperations | Right::ProposeAnything | Right::Approve)
        | (AccountRole::Auditor | AccountRole::System, _) => false,
    }
}

/// Checks that an account has a right.
///
/// # Errors
/// Refuses with `not_allowed` if it does not.
pub(crate) fn check(state: &State, account: AccountId, right: Right) -> Result<(), Refusal> {
    if has(state.accounts.get(&account), right) { Ok(()) } else { Err(Refusal::NotAllowed) }
}

/// Returns whether the account exists and has the right.
pub(crate) fn has(account: Option<&AccountRow>, right: Right) -> bool {
    account.is_some_and(|row| role_has(row.role, right))
}

impl State {
    /// Returns whether an account may request a Raft leadership transfer, which needs the right to
    /// propose operations.
    pub fn may_operate(&self, account: AccountId) -> bool {
        check(self, account, Right::ProposeOperations).is_ok()
    }
}
