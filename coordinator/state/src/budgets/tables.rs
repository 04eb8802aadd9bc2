//! The tables of the budgets.

use crate::{
    ids::AccountId,
    part::subsystem,
    rows::budgets::{BudgetTotals, Budgets},
    table::Table,
};

subsystem! {
    /// The budgets for state, and their use.
    BudgetTables {
        pub(super) limits: Table<(), Budgets, 4> = "budgets",
        /// The bytes that each account uses, unless that is 0.
        pub(super) usage: Table<AccountId, u64, 64> = "state_usage",
        /// The accounts whose bytes count towards the share of unfunded accounts.
        pub(super) unfunded: Table<AccountId, (), 64> = "unfunded_accounts",
        pub(super) totals: Table<(), BudgetTotals, 4> = "budget_totals",
    }
}

impl BudgetTables {
    pub(crate) fn set_limits(&mut self, budgets: Budgets) {
        self.limits.insert((), budgets);
    }

    pub(super) fn totals(&self) -> BudgetTotals {
        self.totals.get(&()).copied().unwrap_or_default()
    }

    pub(super) fn used_by(&self, account: AccountId) -> u64 {
        self.usage.get(&account).copied().unwrap_or(0)
    }

    /// Sets an account's bytes and whether it is unfunded, and updates the totals.
    pub(super) fn set_usage(&mut self, account: AccountId, bytes: u64, is_unfunded: bool) {
        let mut totals = self.totals();
        let before = if bytes == 0 {
            self.usage.remove(&account)
        } else {
            self.usage.insert(account, bytes)
        };
        let before = before.unwrap_or(0);
        totals.bytes = totals.bytes.saturating_sub(before).saturating_add(bytes);
        if self.unfunded.remove(&account).is_some() {
            totals.unfunded_bytes = totals.unfunded_bytes.saturating_sub(before);
        }
        if is_unfunded && bytes > 0 {
            self.unfunded.insert(account, ());
            totals.unfunded_bytes = totals.unfunded_bytes.saturating_add(bytes);
        }
        self.totals.insert((), totals);
    }
}
