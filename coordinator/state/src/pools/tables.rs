//! The tables of computing pools. Lookups on frequent paths return at once if a table is empty.

use crate::{
    ids::{AccountId, AgreementId, JobId, MachineId},
    job_rows::RetiredRows,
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
        /// The terms that applied when a member was hired. They retire with their agreement or job.
        pub(super) sales: Table<(MachineId, Earning), PoolTerms, 64> = "pool_sales",
        /// The sales to training jobs, indexed by job. A job's own rows do not name all these
        /// machines, because it forgets a verifier that it has replaced.
        hires: Table<(JobId, MachineId), (), 64> = "pool_hires",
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
            if let Earning::Job(job) = work {
                self.hires.insert((job, machine), ());
            }
        }
    }

    /// Moves the terms on which a machine was rented under an agreement into a record.
    pub(crate) fn take_sale(&mut self, machine: MachineId, id: AgreementId, out: &mut RetiredRows) {
        let key = (machine, Earning::Agreement(id));
        out.one("pool_sales", self.sales.remove(&key).map(|terms| (key, terms)));
    }

    /// Moves the terms on which members were hired for a training job into a record.
    pub(crate) fn take_hires(&mut self, job: JobId, out: &mut RetiredRows) {
        let all = self.hires.range((job, MachineId([0; 20]))..=(job, MachineId([0xff; 20])));
        let machines: Vec<MachineId> = all.map(|((_, machine), ())| *machine).collect();
        let take = |machine| {
            self.hires.remove(&(job, machine));
            let key = (machine, Earning::Job(job));
            Some((key, self.sales.remove(&key)?))
        };
        out.many("pool_sales", machines.into_iter().filter_map(take));
    }

    /// Builds the index of the sales to training jobs, which the previous rules did not have.
    pub(crate) fn index_hires(&mut self) {
        for ((machine, work), _) in self.sales.iter() {
            if let Earning::Job(job) = work {
                self.hires.insert((*job, *machine), ());
            }
        }
    }

    /// Returns the agreement or job of every sale and of every entry in the index of sales.
    pub(crate) fn sold_work(&self) -> impl Iterator<Item = Earning> {
        let indexed = self.hires.iter().map(|((job, _), ())| Earning::Job(*job));
        self.sales.iter().map(|((_, work), _)| *work).chain(indexed)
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
