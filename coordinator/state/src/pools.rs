//! Computing pools: many owners' machines that are sold under one name and at one price
//! (`docs/decisions/0054-pools.md`).
//!
//! Each member has an ordinary offer, whose price the pool controls, so matching, agreements and
//! deposits work as for any machine. Each payment is divided between the owner of the machine that
//! earned it and the operator (`ledger/pool_fees.rs`).
//!
//! Verification relies on independent *parties*. An account is its own party unless it is
//! affiliated with a pool.

pub(crate) mod commands;
pub(crate) mod departure;
pub(crate) mod invariants;
pub(crate) mod tables;

pub use crate::rows::pools::{
    MemberLimits, POOL_FEE_BP_MAX, POOL_MACHINES_MAX, POOL_NAME_BYTES_MAX, PoolIncome,
    PoolMemberRow, PoolRow,
};

use crate::{
    accounts::keys,
    ids::{AccountId, MachineId},
    rows::machines::MachineRow,
    state::State,
};
use std::ops::Bound;

impl State {
    /// Returns the party that a machine belongs to. Machines of one party never verify each other,
    /// and count once in a quorum.
    pub fn party_of(&self, machine: &MachineRow) -> AccountId {
        self.party_of_owner(machine.owner)
    }

    /// Returns the party of an account's machines: the operator of the pool with which the account
    /// is affiliated, or else the account itself.
    ///
    /// The party depends only on the owner, because otherwise an owner's machine outside a pool
    /// could verify its machine inside. The affiliation outlasts the owner's last work in the pool
    /// by a day, so leaving just before a draw has no effect on it.
    pub fn party_of_owner(&self, owner: AccountId) -> AccountId {
        tables::party_in(&self.pools.affiliations, owner)
    }

    /// Returns the parties that profit from an account's machines: its own and its payee's.
    pub(crate) fn beneficiaries(&self, owner: AccountId) -> [AccountId; 2] {
        [owner, keys::payee(self, owner)].map(|account| self.party_of_owner(account))
    }

    /// Returns the pool with this name.
    pub fn pool(&self, name: &str) -> Option<&PoolRow> {
        self.pools.rows.get(self.pools.names.get(&name.to_owned())?)
    }

    /// Returns the pools whose names come after `name`, in order of name.
    pub fn pools_after(&self, name: &str) -> impl Iterator<Item = &PoolRow> {
        let later = self.pools.names.range((Bound::Excluded(name.to_owned()), Bound::Unbounded));
        later.filter_map(|(_, operator)| self.pools.rows.get(operator))
    }

    /// Returns the pool of which a machine is a member.
    pub fn pool_of(&self, machine: MachineId) -> Option<&PoolRow> {
        self.pools.rows.get(&self.pools.member(machine)?.operator)
    }

    /// Returns the members of an operator's pool, in order of machine id.
    pub fn pool_members(
        &self,
        operator: AccountId,
    ) -> impl Iterator<Item = (&MachineRow, &PoolMemberRow)> {
        let all = (operator, MachineId([0; 20]))..=(operator, MachineId([0xff; 20]));
        self.pools
            .by_pool
            .range(all)
            .filter_map(|((_, id), ())| self.machines.get(id).zip(self.pools.member(*id)))
    }
}
