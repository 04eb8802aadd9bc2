//! The tables of members and of the administrators' restrictions.

use crate::{
    ids::{AccountId, JobId, MachineId},
    part::subsystem,
    rows::access::{Attribution, MemberNumber, MemberRow, Membership, Refundable},
    table::Table,
};
use serde::{Deserialize, Serialize};

/// The most members in a chain of sponsors, including the last one.
pub const CHAIN_MAX: usize = 4;

/// The holder of a reservation. An array job has the same id as its order, and each can hold money.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Reservation {
    Job(JobId),
    /// An order or an agreement.
    Rental([u8; 20]),
}

subsystem! {
    /// The members of accounts, and what they have created.
    Access {
        pub(super) members: Table<MemberNumber, MemberRow, 16> = "members",
        pub(super) names: Table<(AccountId, String), MemberNumber, 64> = "member_names",
        /// The number of members of each account that has any.
        pub(super) teams: Table<AccountId, u32, 64> = "teams",
        /// The number of the newest member.
        pub(super) newest: Table<(), MemberNumber> = "newest_member",
        /// The attribution of jobs. A job without a row has neither a member nor a project.
        pub(super) jobs: Table<JobId, Attribution, 64> = "job_attributions" => by_job,
        /// The attribution of waiting orders, of agreements and of volumes.
        pub(super) others: Table<[u8; 20], Attribution, 64> = "attributions",
        /// The members' open reservations.
        pub(super) refundable: Table<Reservation, Refundable, 64> = "refundable",
        pub(crate) membership: Table<(), Membership> = "membership",
        pub(crate) suspended: Table<AccountId, (), 64> = "suspended_accounts",
        /// The machines that administrators have drained, each with whether its owner had paused it.
        pub(crate) drained: Table<MachineId, bool, 64> = "drained_machines",
    }
}

impl Access {
    pub(crate) fn is_team(&self, account: AccountId) -> bool {
        self.teams.contains(&account)
    }

    /// Returns a member and then its sponsors. The list is empty for an account's own key.
    pub(crate) fn chain(&self, member: MemberNumber) -> impl Iterator<Item = &MemberRow> {
        let sponsor = |row: &&MemberRow| self.members.get(&row.sponsor);
        std::iter::successors(self.members.get(&member), sponsor).take(CHAIN_MAX)
    }

    pub(crate) fn all_members(&self) -> impl Iterator<Item = &MemberRow> {
        self.members.iter().map(|(_, row)| row)
    }
}
