//! The tables of the administration subsystem.

use crate::{
    ids::{AccountId, ProposalId},
    part::{Singleton, subsystem},
    rows::{
        accounts::AccountRole,
        admin::{Policy, ProposalRow},
    },
    table::Table,
};

subsystem! {
    /// The network policy, the privileged accounts and the open proposals.
    Administration {
        pub(super) policy: Singleton<Policy> = "policy",
        /// The accounts with the role of administrator, operator or auditor.
        pub(super) staff: Table<AccountId, AccountRole> = "staff",
        pub(super) proposals: Table<ProposalId, ProposalRow> = "proposals",
    }
}

impl Administration {
    /// Returns the network-wide policy.
    pub(crate) fn policy(&self) -> &Policy {
        &self.policy
    }

    pub(crate) const fn staff(&self) -> &Table<AccountId, AccountRole> {
        &self.staff
    }

    /// Sets the initial policy from the genesis.
    pub(crate) fn init_policy(&mut self, policy: Policy) {
        *self.policy = policy;
    }

    /// Records that an account has a privileged role.
    pub(crate) fn appoint(&mut self, account: AccountId, role: AccountRole) {
        self.staff.insert(account, role);
    }
}
