//! Stored rows of delegated keys, and of the attribution of jobs and rentals to members and projects.

use super::arrays::{RUNNING_PENALTY_MS, decay};
use crate::{
    ids::{AccountId, Key},
    money::Money,
};
use serde::{Deserialize, Serialize};

/// The number of a member, which is unique in the cluster and never reused.
pub type MemberNumber = u32;
/// The number that stands for an account's own key.
pub const OWN_KEY: MemberNumber = 0;

/// The role of a member. Each role includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MemberRole {
    /// The member reads the account's private data.
    Read,
    /// The member submits jobs and orders, and manages its own.
    Submit,
    /// The member manages the other members, and all jobs and orders.
    Admin,
}

impl MemberRole {
    /// All roles, from the weakest to the strongest.
    pub const ALL: [Self; 3] = [Self::Read, Self::Submit, Self::Admin];

    /// Returns the role's name in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Submit => "submit",
            Self::Admin => "admin",
        }
    }
}

/// A member's role and limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberTerms {
    /// The member's role.
    pub role: MemberRole,
    /// The money that the member may reserve in one UTC day.
    pub daily_budget: Money,
    /// The only accounts that the member may pay, in order of id. An empty list allows all.
    pub sellers: Vec<AccountId>,
    /// The cores that the member's jobs may use at once; 0 means no limit.
    pub cores_max: u32,
    /// The GPUs that the member's jobs may use at once; 0 means no limit.
    pub gpus_max: u32,
    /// The member's fair-share weight within its account, at least 1.
    pub weight: u32,
}

/// A key with which a member signs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelegatedKey {
    /// The public key.
    pub key: Key,
    /// The key's signature on the account's id. A command that renews the key has to repeat it.
    pub possession: Vec<u8>,
    /// The ledger time at which the key expires, in ms, or `u64::MAX` if it never does.
    pub expires_ms: u64,
}

/// A member of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRow {
    /// The member's number.
    pub number: MemberNumber,
    /// The account for which the member acts.
    pub account: AccountId,
    /// The member's public label.
    pub name: String,
    /// The member's role and limits.
    pub terms: MemberTerms,
    /// The member's keys, including those that have expired.
    pub keys: Vec<DelegatedKey>,
    /// The member that has added this one, or [`OWN_KEY`].
    pub sponsor: MemberNumber,
    /// Whether the member has ever added another one.
    pub(crate) has_sponsored: bool,
    /// The ledger time at which the member was added, in ms.
    pub created_ms: u64,
    /// The last UTC day on which the member, or one that it sponsors, has reserved money.
    pub(crate) spent_day: u32,
    /// The money that was reserved on that day, and not refunded on the same day.
    pub(crate) spent: Money,
}

impl MemberRow {
    /// Returns the money that counts against the member's budget on a UTC day.
    pub fn spent_on(&self, day: u32) -> Money {
        if self.spent_day == day { self.spent } else { Money::ZERO }
    }

    /// Returns one of the member's keys, whether or not it has expired.
    pub fn key(&self, key: &Key) -> Option<&DelegatedKey> {
        self.keys.iter().find(|own| own.key == *key)
    }
}

/// The member and the project under which a job, an order or a rental was created.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attribution {
    /// The member's number, or [`OWN_KEY`].
    pub member: MemberNumber,
    /// The member's label, which outlasts the member. It is empty for the account's own key.
    pub name: String,
    /// The project, which may be empty.
    pub project: String,
    /// Whether the account had members, so that its jobs take turns by member.
    pub(crate) in_team: bool,
    /// For a retry of another member's job, the member whose secrets it may still read.
    pub(crate) inherited: Option<MemberNumber>,
}

/// The part of a reservation whose refund would restore a member's budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Refundable {
    pub(crate) payer: MemberNumber,
    /// The UTC day of the reservation. A refund on a later day restores nothing.
    pub(crate) day: u32,
    pub(crate) amount: Money,
}

/// A member's recent use of machines that cost nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberShare {
    /// The number of machines that work for the member now, counted once for each job.
    pub(crate) machines: u32,
    /// The usage in core milliseconds as of `used_ms`. It decays like that of a loan.
    used: u64,
    used_ms: u64,
}

impl MemberShare {
    pub(crate) fn add(&mut self, now_ms: u64, core_ms: u64) {
        let used = decay(self.used, now_ms.saturating_sub(self.used_ms));
        (self.used, self.used_ms) = (used.saturating_add(core_ms), now_ms);
    }

    /// Returns the member's fair-share rank. The member with the smallest rank goes first.
    pub(crate) fn rank(&self, now_ms: u64, weight: u32) -> u128 {
        let penalty = u64::from(self.machines).saturating_mul(RUNNING_PENALTY_MS);
        let used = decay(self.used, now_ms.saturating_sub(self.used_ms)).saturating_add(penalty);
        (u128::from(used) << 10_u32).checked_div(weight.into()).unwrap_or(u128::MAX)
    }
}

/// The administrators' settings for an organisation's network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Membership {
    /// Whether only members may open accounts and read the ledger.
    pub(crate) is_required: bool,
    /// The URL of the service for single sign-on and notifications, or an empty string.
    pub(crate) portal: String,
}
