//! The tables of accounts and of their keys.

use crate::{
    ids::{AccountId, Key},
    part::subsystem,
    registry::{Registry, RowPosition},
    rows::accounts::{AccountRole, AccountRow, KeyChanges, KeyOwner, KeyRow},
    table::Table,
};

subsystem! {
    /// The accounts and the owners of all registered keys.
    Accounts {
        pub(super) rows: Registry<AccountRow> = "accounts",
        /// The owner of each key, including the keys of machines and coordinators.
        pub(super) keys: Registry<KeyRow> = "keys",
        /// The number of times that each account has changed its key.
        pub(super) key_changes: Table<AccountId, KeyChanges> = "key_changes",
        /// The account to which each account redirects its earnings.
        pub(super) payouts: Table<AccountId, AccountId> = "payouts",
    }
}

impl Accounts {
    /// Returns all accounts, in the order in which they were opened.
    pub(crate) const fn rows(&self) -> &Registry<AccountRow> {
        &self.rows
    }

    /// Returns the table that maps each key to its owner.
    pub(crate) const fn keys(&self) -> &Registry<KeyRow> {
        &self.keys
    }

    pub(crate) fn get(&self, account: &AccountId) -> Option<&AccountRow> {
        self.rows.get(account)
    }

    pub(crate) fn contains(&self, account: &AccountId) -> bool {
        self.rows.contains(account)
    }

    /// Returns the position of an account's row, which never changes.
    pub(crate) fn find(&self, account: &AccountId) -> Option<RowPosition> {
        self.rows.find(account)
    }

    pub(crate) fn at(&self, place: RowPosition) -> Option<&AccountRow> {
        self.rows.at(place)
    }

    /// Inserts an account that does not exist yet.
    pub(crate) fn open(&mut self, row: AccountRow) -> RowPosition {
        let id = row.id;
        self.rows.insert(id, row);
        self.rows.find(&id).expect("the row was just inserted")
    }

    /// Registers the owner of a key.
    pub(crate) fn register_key(&mut self, key: Key, owner: KeyOwner) {
        self.keys.insert(key, owner);
    }

    /// Returns an account's row for modification. Only the ledger may call this, because only the
    /// ledger changes balances.
    pub(crate) fn at_mut_for_ledger(&mut self, place: RowPosition) -> Option<&mut AccountRow> {
        self.rows.at_mut(place)
    }

    /// Increments an account's machine count, which never decreases.
    pub(crate) fn increment_machine_count(&mut self, owner: &AccountId) {
        if let Some(row) = self.rows.get_mut(owner) {
            row.machines = row.machines.saturating_add(1);
        }
    }

    /// Updates the number of open offers, orders and jobs of an account.
    pub(crate) fn update_open_count(
        &mut self,
        account: &AccountId,
        change: impl FnOnce(u32) -> u32,
    ) {
        if let Some(row) = self.rows.get_mut(account) {
            row.open = change(row.open);
        }
    }

    /// Sets an account's role, and returns the previous role and the updated row.
    pub(crate) fn set_role(
        &mut self,
        account: &AccountId,
        role: AccountRole,
    ) -> Option<(AccountRole, &AccountRow)> {
        let row = self.rows.get_mut(account)?;
        Some((std::mem::replace(&mut row.role, role), row))
    }
}
