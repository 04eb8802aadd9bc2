//! Checks that the clients' histories are linearizable: each account's operations must have an
//! order that is consistent with real time and explains every response. Linearizability is a local
//! property, so accounts are checked separately.
//!
//! Only the tellers' accounts are checked, because only clients' transfers move their money. For
//! one account, a transfer is either a credit or a debit. An operation without a response is
//! *unknown*, which means that it may take effect at any later time or never.

mod reads;
mod subset;
#[cfg(test)]
mod tests;
mod wgl;

pub use wgl::search;

use super::{CheckResult, Violation, roots::RootChecker};
use matrixai_state::ids::{AccountId, CommandId, Key};
use std::collections::BTreeMap;

/// The maximum number of search steps per account. A history that needs more is undecided.
const STEPS_MAX: u64 = 300_000;

/// The effect of an operation on one account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpEffect {
    /// The account receives this amount.
    Credit(u128),
    /// The account pays this amount, which its balance must cover.
    Debit(u128),
    /// A debit of this amount was refused for insufficient funds.
    InsufficientFunds(u128),
    /// A linearizable read saw this balance.
    Read(u128),
}

/// One operation on an account's balance, in a history that is checked for linearizability.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Op {
    /// The time at which the client invoked the operation. All timestamps are unique.
    pub call: u64,
    /// The time at which the client received the response, or `None` if the outcome is unknown.
    pub answer: Option<u64>,
    /// The operation's effect on the account's balance.
    pub effect: OpEffect,
    /// The position at which the search tries this operation first. See [`search`].
    pub hint: u64,
}

impl Op {
    /// Returns the change in the balance, in minor units.
    fn change(&self) -> i128 {
        match self.effect {
            OpEffect::Credit(amount) => units(amount),
            OpEffect::Debit(amount) => -units(amount),
            OpEffect::InsufficientFunds(_) | OpEffect::Read(_) => 0,
        }
    }
}

/// Converts an amount to a signed integer. The ledger holds less than 2^127 minor units.
fn units(amount: u128) -> i128 {
    i128::try_from(amount).unwrap_or(i128::MAX)
}

/// The result of a linearizability search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SearchResult {
    /// A sequential order of the operations exists that explains all responses.
    Linearizable,
    /// No sequential order of the operations explains the responses.
    None {
        /// The largest number of operations that the search could order.
        explained: usize,
        /// An operation whose response could not be explained at the furthest point that the search
        /// reached.
        stuck: Option<Op>,
    },
    /// The linearizability search reached its step limit without an answer.
    Undecided,
}

/// The operation histories of all checked accounts.
#[derive(Debug, Default)]
pub struct Histories {
    accounts: BTreeMap<AccountId, (u128, Vec<Op>)>,
    /// The envelopes of unanswered operations, by invocation time.
    unknown: BTreeMap<u64, (Key, CommandId)>,
    /// The number of accounts for which the linearizability search gave up.
    pub undecided: u64,
    /// The number of operations that were checked for linearizability.
    pub operations: u64,
}

impl Histories {
    /// Starts recording the history of an account with the given balance.
    pub fn watch(&mut self, account: AccountId, balance: u128) {
        self.accounts.insert(account, (balance, Vec::new()));
    }

    /// Returns whether an account's history is being recorded.
    pub fn watches(&self, account: &AccountId) -> bool {
        self.accounts.contains_key(account)
    }

    /// Records an operation that completed or that its client abandoned.
    pub fn add(&mut self, account: AccountId, op: Op) {
        if let Some((_, ops)) = self.accounts.get_mut(&account) {
            ops.push(op);
        }
    }

    /// Records that the envelope of the operation invoked at `call` was never answered.
    pub fn record_unanswered(&mut self, call: u64, envelope: (Key, CommandId)) {
        self.unknown.insert(call, envelope);
    }

    /// Checks every account. The log serves only as a hint for where unknown operations took
    /// effect.
    ///
    /// # Errors
    /// Reports the first account whose history is not linearizable.
    pub fn check(&mut self, log: &RootChecker) -> CheckResult {
        let positions = log.log_positions();
        for (_, ops) in self.accounts.values_mut() {
            for op in ops.iter_mut().filter(|op| op.answer.is_none()) {
                let envelope = self.unknown.get(&op.call);
                op.hint = envelope
                    .and_then(|envelope| positions.get(envelope))
                    .copied()
                    .unwrap_or(u64::MAX);
            }
        }
        for (account, (start, ops)) in &self.accounts {
            self.operations += ops.len() as u64;
            match decide(*start, ops, STEPS_MAX) {
                SearchResult::Linearizable => {}
                SearchResult::Undecided => self.undecided += 1,
                SearchResult::None { explained, stuck } => {
                    let details = format!(
                        "no order explains what clients were told about account {account}: \
                         {explained} of {} operations can be ordered, not {stuck:?}",
                        ops.len()
                    );
                    return Err(Violation { invariant: "linearizable", details });
                }
            }
        }
        Ok(())
    }
}

/// Searches for a valid order. If the search gives up, a weaker check of the reads alone may still
/// find a violation.
fn decide(start: u128, ops: &[Op], steps_max: u64) -> SearchResult {
    match search(start, ops, steps_max) {
        SearchResult::Undecided => match reads::search(start, ops, steps_max) {
            SearchResult::Linearizable => SearchResult::Undecided,
            found => found,
        },
        found => found,
    }
}
