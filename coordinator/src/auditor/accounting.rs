//! The auditor's independent accounting, which derives every account's balance and held amount from
//! the ledger movements alone. After each entry it compares their sum with minted minus burned. At
//! an epoch's close it checks every account and every state invariant.

use super::{Discrepancy, DiscrepancyKind};
use crate::state_machine::{Account, StateMachine};
use matrixai_state::{Movement, State, ids::AccountId};
use std::collections::HashMap;

/// The balance and held amount of each account as derived from its movements, in minor units.
#[derive(Debug)]
pub struct AuditLedger {
    accounts: HashMap<AccountId, (i128, i128)>,
    total: i128,
    movements: Option<u64>,
    /// The number of commands that had been replayed when the auditor last compared all accounts
    /// with the state.
    compared_at: u64,
}

impl AuditLedger {
    /// Initialises the accounts from the audit's starting state.
    pub fn from_state(state: &mut StateMachine) -> Self {
        let booked =
            |(id, balance, held): Account| (AccountId(id), (signed(balance), signed(held)));
        let accounts: HashMap<_, _> = state.accounts().into_iter().map(booked).collect();
        let total = accounts.values().map(|(balance, held)| balance + held).sum();
        Self { accounts, total, movements: None, compared_at: 0 }
    }

    /// Applies the movements of one entry.
    ///
    /// # Errors
    /// Fails if a movement is inconsistent with the previous one, or if the total differs from
    /// minted minus burned.
    pub fn on_entry(
        &mut self,
        index: u64,
        movements: &[Movement],
        state: &State,
    ) -> Result<(), Discrepancy> {
        let differs = |expected: String, found: String| {
            Err(Discrepancy::entry(index, DiscrepancyKind::Money, expected, found))
        };
        for movement in movements {
            if let Some(last) = self.movements
                && movement.sequence != last + 1
            {
                return differs(
                    format!("movement {}", last + 1),
                    format!("movement {}", movement.sequence),
                );
            }
            self.movements = Some(movement.sequence);
            let (balance, held) = self.accounts.entry(movement.account).or_default();
            *balance += movement.balance_change;
            *held += movement.held_change;
            self.total += movement.balance_change + movement.held_change;
            let after = (signed(movement.balance.units()), signed(movement.held.units()));
            if (*balance, *held) != after || *balance < 0 || *held < 0 {
                let of = movement.account;
                return differs(
                    format!(
                        "a balance of {balance} and {held} on hold for account {of} after \
                         movement {}",
                        movement.sequence
                    ),
                    format!("{} and {}", after.0, after.1),
                );
            }
        }
        let supply = signed(state.minted().units()) - signed(state.burned().units());
        if self.total == supply {
            return Ok(());
        }
        differs(
            format!("minted - burned = {supply} as the sum of all accounts"),
            format!("{}", self.total),
        )
    }

    /// Runs [`AuditLedger::check_all`] if at least as many commands as there are accounts have been
    /// replayed since the last run. This amortises the cost, because checking a million accounts
    /// takes about a second per epoch.
    ///
    /// # Errors
    /// Fails like [`AuditLedger::check_all`].
    pub fn check_all_if_due(
        &mut self,
        index: u64,
        commands: u64,
        state: &mut StateMachine,
    ) -> Result<(), Discrepancy> {
        if commands.saturating_sub(self.compared_at) < self.accounts.len() as u64 {
            return Ok(());
        }
        self.compared_at = commands;
        self.check_all(index, state)
    }

    /// Compares every account with the state, and checks every state invariant.
    ///
    /// # Errors
    /// Returns the first discrepancy.
    pub fn check_all(&self, index: u64, state: &mut StateMachine) -> Result<(), Discrepancy> {
        for (id, balance, held) in state.accounts() {
            let id = AccountId(id);
            let booked = self.accounts.get(&id).copied().unwrap_or_default();
            if booked != (signed(balance), signed(held)) {
                let expected = format!(
                    "a balance of {} and {} on hold for account {id}, according to its movements",
                    booked.0, booked.1
                );
                let found = format!("{balance} and {held}");
                return Err(Discrepancy::entry(index, DiscrepancyKind::Money, expected, found));
            }
        }
        let fault = state.violated_invariant();
        fault.map_or(Ok(()), |found| {
            Err(Discrepancy::entry(
                index,
                DiscrepancyKind::Invariant,
                "all state invariants to hold",
                found,
            ))
        })
    }
}

/// Converts an amount to a signed integer. Amounts are far below 2^127 minor units.
fn signed(units: u128) -> i128 {
    i128::try_from(units).unwrap_or(i128::MAX)
}
