//! The tables of computing pools. Lookups on frequent paths return at once if a table is empty.

use crate::{
    ids::{AccountId, MachineId},
    part::subsystem,
    rows::{
        agreements::Earning,
        machines::MachineRow,
        pools::{Affiliation, PoolIncome, PoolMemberRow, PoolRow, PoolTerms},
    },
    table::Table,
};

/// The accounts that are affiliated with a pool.
pub(crate) type Affiliations = Table<AccountId, Affiliation, 64>;

subsystem! {
    /// The pools, their members, and the work that was sold through them.
    Pools {
        /// The pools by operator. Rows are never removed, so a name cannot change hands.
        pub(super) rows: Table<AccountId, PoolRow> = "pools",
        pub(super) names: Table<String, AccountId> = "pool_names",
        pub(super) members: Table<MachineId, PoolMemberRow> = "pool_members",
        /// The members, indexed by operator.
        pub(super) by_pool: Table<(AccountId, MachineId), (), 64> = "pool_machines",
        pub(super) affiliations: Affiliations = "pool_affiliations",
        /// The terms that applied when a member was hired. Like the agreements and jobs
        /// themselves, these rows are never removed.
        pub(super) sales: Table<(MachineId, Earning), PoolTerms, 64> = "pool_sales",
    }
}

/// Returns the party of an account's machines.
pub(crate) fn party_in(affiliations: &Affiliations, owner: AccountId) -> AccountId {
    if affiliations.is_empty() {
        return owner;
    }
    affiliations.get(&owner).map_or(owner, |row| row.operator)
}

impl Pools {
    pub(crate) const fn affiliations(&self) -> &Affiliations {
        &self.affiliations
    }

    pub(crate) fn member(&self, machine: MachineId) -> Option<&PoolMemberRow> {
        if self.members.is_empty() { None } else { self.members.get(&machine) }
    }

    /// Returns the terms of a machine's agreement or job, if it was sold through a pool.
    pub(crate) fn sale(&self, machine: MachineId, work: Earning) -> Option<PoolTerms> {
        if self.sales.is_empty() { None } else { self.sales.get(&(machine, work)).copied() }
    }

    /// Returns the pool that queries see for a machine. A machine that leaves during a rental keeps
    /// it, because the buyer would otherwise pay for a machine that its job no longer accepts.
    pub(crate) fn listed(&self, machine: &MachineRow) -> Option<&PoolRow> {
        let operator = match self.member(machine.id) {
            Some(member) => member.operator,
            None => self.sale(machine.id, Earning::Agreement(machine.agreement?))?.operator,
        };
        self.rows.get(&operator)
    }

    /// Fixes the fee of the agreement or job for which a machine is hired, if it is a member.
    pub(crate) fn record_sale(&mut self, machine: MachineId, work: Earning) {
        let pool = self.member(machine).and_then(|member| self.rows.get(&member.operator));
        if let Some(&PoolRow { operator, fee_bp, .. }) = pool
            && self.sale(machine, work).is_none()
        {
            self.sales.insert((machine, work), PoolTerms { operator, fee_bp });
        }
    }

    /// Adds a payment to the totals of a pool, and of the machine if it is still a member.
    pub(crate) fn record_income(
        &mut self,
        operator: AccountId,
        machine: MachineId,
        income: PoolIncome,
    ) {
        if let Some(pool) = self.rows.get_mut(&operator) {
            pool.income.add(income);
        }
        if let Some(row) = self.members.get_mut(&machine).filter(|row| row.operator == operator) {
            row.income.add(income);
        }
    }

    /// Counts a completed or failed rental. The caller must set the timer that refreshes the pool's
    /// offers.
    pub(crate) fn record_reliability(&mut self, operator: AccountId, completed: bool) {
        if let Some(pool) = self.rows.get_mut(&operator) {
            pool.reliability.count(completed);
        }
    }
}
