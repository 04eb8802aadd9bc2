//! Finds members, the standing of their keys, what is attributed to them, and the administrators' restrictions.

use crate::{
    ids::{AccountId, JobId, Key, MachineId},
    rows::{
        access::{Attribution, MemberNumber, MemberRole, MemberRow, OWN_KEY},
        accounts::KeyOwner,
    },
    state::{Signer, State},
};
use std::ops::Bound;

/// The standing of a delegated key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyStatus<'a> {
    /// The key signs for this member.
    Valid(&'a MemberRow),
    /// The key has expired, and signs for this member again if it is renewed.
    Expired(&'a MemberRow),
    /// The key can never sign again.
    Revoked,
}

impl State {
    /// Returns the member with this number, unless it was revoked.
    pub fn member(&self, number: MemberNumber) -> Option<&MemberRow> {
        self.access.members.get(&number)
    }

    /// Returns an account's member of this name.
    pub fn member_named(&self, account: AccountId, name: &str) -> Option<&MemberRow> {
        self.member(*self.access.names.get(&(account, name.to_owned()))?)
    }

    /// Returns an account's members whose names come after `name`, in order of name.
    pub fn members_after(
        &self,
        account: AccountId,
        name: &str,
    ) -> impl Iterator<Item = &MemberRow> {
        let later = (Bound::Excluded((account, name.to_owned())), Bound::Unbounded);
        let own = self.access.names.range(later).take_while(move |((of, _), _)| *of == account);
        own.filter_map(|(_, number)| self.member(*number))
    }

    /// Returns the standing of a key, or `None` if it was never a delegated key.
    pub fn delegated_key(&self, key: &Key) -> Option<KeyStatus<'_>> {
        let KeyOwner::Delegate(_, number) = *self.accounts.keys().get(key)? else { return None };
        Some(self.key_status(number, key))
    }

    pub(crate) fn key_status(&self, number: MemberNumber, key: &Key) -> KeyStatus<'_> {
        match self.member(number).and_then(|row| Some((row, row.key(key)?.expires_ms))) {
            Some((row, expires_ms)) if self.now_ms() < expires_ms => KeyStatus::Valid(row),
            Some((row, _)) => KeyStatus::Expired(row),
            None => KeyStatus::Revoked,
        }
    }

    /// Returns the member and the project of a job, if it has either.
    pub fn attribution(&self, job: JobId) -> Option<&Attribution> {
        self.access.jobs.get(&job)
    }

    /// Returns the member and the project of an order, an agreement or a volume, if it has either.
    pub fn attribution_of(&self, id: [u8; 20]) -> Option<&Attribution> {
        self.access.others.get(&id)
    }

    /// Returns the member that has submitted a job, or [`OWN_KEY`].
    pub fn submitter(&self, job: JobId) -> MemberNumber {
        self.attribution(job).map_or(OWN_KEY, |of| of.member)
    }

    /// Returns whether a member may change, or connect to, what `creator` has created in its account.
    pub(crate) fn outranks_or_is(&self, member: MemberNumber, creator: MemberNumber) -> bool {
        member == OWN_KEY
            || self.member(member).is_some_and(|row| match row.terms.role {
                MemberRole::Read => false,
                MemberRole::Submit => member == creator,
                MemberRole::Admin => true,
            })
    }

    /// Returns whether a signer may change a job, or connect to its tasks. A suspension is not considered.
    pub fn manages(&self, signer: Signer, job: JobId) -> bool {
        signer.member().is_some_and(|(account, member)| {
            self.owner_of(job) == Some(account) && self.outranks_or_is(member, self.submitter(job))
        })
    }

    /// Returns whether the administrators have suspended an account.
    pub fn is_suspended(&self, account: AccountId) -> bool {
        self.access.suspended.contains(&account)
    }

    /// Returns the suspended accounts, in order of id.
    pub fn suspended_accounts(&self) -> impl Iterator<Item = AccountId> {
        self.access.suspended.iter().map(|(account, ())| *account)
    }

    /// Returns the machines that administrators have drained, in order of id.
    pub fn drained_machines(&self) -> impl Iterator<Item = MachineId> {
        self.access.drained.iter().map(|(machine, _)| *machine)
    }

    /// Returns whether the network is closed, so that only members may open accounts and read.
    pub fn requires_membership(&self) -> bool {
        self.access.membership.get(&()).is_some_and(|of| of.is_required)
    }

    /// Returns whether an account is admitted to a closed network and has not been claimed yet. Anybody can
    /// create an account with a pay-in, so its existence is not enough.
    pub fn is_admitted_without_key(&self, account: AccountId) -> bool {
        self.accounts.get(&account).is_some_and(|row| row.key.is_none())
            && !self.reserve.is_unadmitted(&account)
    }

    /// Returns the URL of the service for single sign-on and notifications, or an empty string.
    pub fn portal(&self) -> &str {
        self.access.membership.get(&()).map_or("", |of| &of.portal)
    }
}
