//! Access control for a job's inputs and outputs (`docs/decisions/0037-private-jobs.md`).
//!
//! Coordinators record each private artifact's [`AccessScope`] when it is stored. Whether a key may
//! read a scope can be derived from the state at any time:
//!
//! | reader | inputs (`given`) | outputs (`made`) | secrets |
//! |---|---|---|---|
//! | the owner and its members | yes | yes | no |
//! | an account with which the owner shares the job | yes | yes | no |
//! | a machine, while it works for a job of the vault | yes | yes | yes |
//! | a machine, while it works for a job that receives the vault's outputs | no | yes | no |
//!
//! The outputs of a verified program are `withheld`, in one scope for each machine. Nobody reads them
//! until they are released, and then they count as `made`.
//!
//! A volume's contents are `given` in its own vault, and the machines of a job that mounts it read them.
//!
//! The contents of a listing are `given`. Its buyers may read them, and so may its hosts while they
//! work for a job that uses it. A host must ask in the listing's name instead of the job's, so that
//! a hash in a buyer's bundle never opens them.

pub(crate) mod encryption;
pub(crate) mod tables;

pub use crate::rows::encryption::KeyGrant;

use crate::{
    arrays::{parallel_leases, reruns, tables::withheld_vault, verification},
    budgets,
    command::arrays::ShareJob,
    disputes,
    ids::{AccountId, JobId, ListingId, MachineId},
    outcome::{Detail, Outcome, Refusal},
    rows::access::{MemberNumber, OWN_KEY},
    rows::{
        catalog::ListingRow,
        machines::{Lease, MachineRow},
    },
    state::{Signer, State},
};
use matrixai_protocol::array::{Custody, Vault};
use matrixai_protocol::sha256;
use std::collections::BTreeSet;

/// The maximum number of accounts with which one job may be shared.
const READERS_MAX: usize = 256;

/// The role of an artifact in its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contents {
    /// The job's inputs: its bundle, lists, files or data.
    Given,
    /// The job's outputs: its records, output files, checkpoints, deltas or models.
    Made,
    /// The job's secrets.
    Secret,
    /// The outputs of one machine in a verified program.
    Withheld,
}

impl Contents {
    /// All roles that an artifact can have in its job.
    pub const ALL: [Self; 4] = [Self::Given, Self::Made, Self::Secret, Self::Withheld];

    /// Returns the name of this artifact role as it appears in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Given => "given",
            Self::Made => "made",
            Self::Secret => "secret",
            Self::Withheld => "withheld",
        }
    }
}

/// A set of private artifacts that have the same readers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AccessScope {
    /// The owner of the job to which the artifacts belong.
    pub owner: AccountId,
    /// The job's vault: the random id that groups its private artifacts for access control.
    pub vault: Vault,
    /// The role of the artifacts in their job.
    pub contents: Contents,
}

impl AccessScope {
    /// Returns the scope in which a member stores these contents. Each member's secrets have a scope of their
    /// own, because any member could submit a job in another's vault and print them.
    #[must_use]
    pub fn of_member(self, member: MemberNumber) -> Self {
        if self.contents != Contents::Secret || member == OWN_KEY {
            return self;
        }
        let hash = sha256(&[b"MatrixAI/member-secrets/v1", &self.vault, &member.to_le_bytes()]);
        Self { vault: hash.first_chunk().copied().unwrap_or_default(), ..self }
    }
}

impl State {
    /// Returns a job's privacy settings and bundle, or `None` for a public job without a bundle.
    pub fn custody(&self, job: JobId) -> Option<&Custody> {
        self.custodies.get(&job)
    }

    /// Returns the account that submitted a training job or an array job.
    pub fn owner_of(&self, job: JobId) -> Option<AccountId> {
        self.arrays
            .get(&job)
            .map(|row| row.owner)
            .or_else(|| self.jobs.get(&job).map(|row| row.owner))
    }

    /// Returns the access scope of a job's outputs, or `None` if they are public.
    pub fn output_scope(&self, job: JobId) -> Option<AccessScope> {
        let vault = self.custody(job).filter(|custody| !custody.public)?.vault;
        Some(AccessScope { owner: self.owner_of(job)?, vault, contents: Contents::Made })
    }

    /// Returns the access scope in which a machine stores its outputs for a job, or `None` if they
    /// are public.
    pub fn upload_scope(&self, job: JobId, machine: MachineId) -> Option<AccessScope> {
        let made = self.output_scope(job)?;
        Some(self.reruns(job).map_or(made, |_| AccessScope {
            vault: withheld_vault(job, machine),
            contents: Contents::Withheld,
            ..made
        }))
    }

    /// Returns the access scope of the evidence in a job's disputes, or `None` if it is public.
    /// Evidence can contain weights, so nobody but the coordinators reads that of a listed model.
    pub fn evidence_scope(&self, job: JobId) -> Option<AccessScope> {
        let listed = self.listings_of(job).next();
        let secret = |row: &ListingRow| AccessScope {
            owner: row.owner,
            vault: row.terms.vault,
            contents: Contents::Secret,
        };
        listed.map(secret).or_else(|| self.output_scope(job))
    }

    /// Returns whether the machines that work for a job may read a scope in its name.
    pub fn is_scope_of(&self, job: JobId, scope: &AccessScope) -> bool {
        let own = self.owner_of(job).zip(self.custody(job).map(|custody| custody.vault));
        own == Some((scope.owner, scope.vault))
    }

    /// Returns the scope whose readers may now read `scope`, or `None` if it is still withheld.
    pub fn effective_scope(&self, scope: &AccessScope) -> Option<AccessScope> {
        if scope.contents == Contents::Withheld {
            self.output_scope(reruns::released_to(self, &scope.vault)?)
        } else {
            Some(*scope)
        }
    }

    /// Returns the accounts with which a job is shared, in order of id.
    pub fn readers_of(&self, job: JobId) -> impl Iterator<Item = AccountId> {
        self.output_scope(job).into_iter().flat_map(|AccessScope { owner, vault, .. }| {
            let all = (owner, vault, AccountId([0; 20]))..=(owner, vault, AccountId([0xff; 20]));
            self.custodies.readers.range(all).map(|((.., reader), ())| *reader)
        })
    }

    /// Returns a predicate for the access scopes that a signer may currently read.
    pub fn readable_by(&self, signer: Signer) -> impl Fn(&AccessScope) -> bool {
        self.readable_for(signer, None)
    }

    /// Returns a predicate for the access scopes that a signer may currently read, restricted for a
    /// machine to those of `job` if it is given. The restriction matters because a job can refer to
    /// any hash, and its machine may also be working for another job.
    pub fn readable_for(
        &self,
        signer: Signer,
        job: Option<JobId>,
    ) -> impl Fn(&AccessScope) -> bool {
        let leased = match signer {
            Signer::Machine(machine, _) => self.scopes_of(machine, job),
            Signer::Account(_) | Signer::Delegate(..) | Signer::Node(_) => Vec::new(),
        };
        move |scope| {
            self.effective_scope(scope).is_some_and(|scope| match signer {
                Signer::Account(account) | Signer::Delegate(account, _)
                    if self.is_suspended(account) && !self.is_in_disputable_job(&scope) =>
                {
                    false
                }
                Signer::Account(account) | Signer::Delegate(account, _) => {
                    let is_reader =
                        || self.custodies.readers.contains(&(scope.owner, scope.vault, account));
                    scope.contents != Contents::Secret && (account == scope.owner || is_reader())
                        || scope.contents == Contents::Given
                            && self.has_bought(account, scope.owner, scope.vault)
                }
                Signer::Machine(..) => leased.contains(&scope),
                // Coordinators authenticate to each other by other means.
                Signer::Node(_) => false,
            })
        }
    }

    /// Returns whether a scope belongs to a job whose results can still be disputed. A suspended account can
    /// read only those.
    fn is_in_disputable_job(&self, scope: &AccessScope) -> bool {
        self.jobs_in_vault(scope.owner, scope.vault).any(|job| self.is_disputable(job))
    }

    /// Returns whether a machine computes, checks or disputes anything of a job now.
    pub fn works_for(&self, machine: MachineId, job: JobId) -> bool {
        self.machines.get(&machine).is_some_and(|row| self.jobs_of(row).contains(&job))
    }

    /// Returns the jobs for which a machine trains, runs tasks, verifies or plays.
    pub fn jobs_of(&self, row: &MachineRow) -> Vec<JobId> {
        let replayed = row.slot.and_then(|slot| match slot.lease {
            Lease::Replay { job, .. } => Some(job),
            Lease::Drill { .. } | Lease::Train { .. } | Lease::Array { .. } => None,
        });
        let arrays = parallel_leases::leases_of(self, row.id).map(|(job, _)| job);
        let checked: BTreeSet<JobId> =
            verification::elected(self, row.id).map(|(job, _)| job).collect();
        let played = disputes::views::turns_of(self, row.id).map(|dispute| dispute.job);
        arrays.chain(row.job).chain(replayed).chain(checked).chain(played).collect()
    }

    /// Returns the access scopes of all jobs that a machine works for, or of only one of them.
    fn scopes_of(&self, machine: MachineId, only: Option<JobId>) -> Vec<AccessScope> {
        let Some(row) = self.machines.get(&machine) else { return Vec::new() };
        let mut jobs = self.jobs_of(row).into_iter();
        if let Some(listing) = only.and_then(|id| self.catalog_entry(ListingId(id.0))) {
            let is_hosted = jobs.any(|job| {
                self.listings_of(job).any(|of| of.id == listing.id) && self.may_host(row, job)
            });
            let (owner, vault) = (listing.owner, listing.terms.vault);
            return Vec::from_iter(is_hosted.then_some(AccessScope {
                owner,
                vault,
                contents: Contents::Given,
            }));
        }
        let mut scopes = Vec::new();
        for job in jobs.filter(|job| only.is_none_or(|only| only == *job)) {
            if let Some((owner, custody)) = self.owner_of(job).zip(self.custody(job)) {
                let scope = |contents| AccessScope { owner, vault: custody.vault, contents };
                scopes.extend([Contents::Given, Contents::Made].map(scope));
                let inherited = self.attribution(job).and_then(|of| of.inherited);
                let members = inherited.into_iter().chain([self.submitter(job)]);
                scopes.extend(members.map(|member| scope(Contents::Secret).of_member(member)));
            }
            let volumes = self.mounts(job).iter().filter_map(|of| self.volume(of.volume));
            scopes.extend(volumes.map(|row| AccessScope {
                owner: row.owner,
                vault: matrixai_protocol::storage::vault(&row.id.0),
                contents: Contents::Given,
            }));
            let dependencies =
                self.program(job).into_iter().flat_map(|of| of.files_of.iter().chain(&of.each_of));
            scopes.extend(dependencies.filter_map(|of| self.output_scope(JobId(of.job))));
        }
        scopes
    }
}

/// Shares a private job with an account, or revokes its access. The refusals are, in order: the job
/// is unknown, belongs to another account or is public; the account is unknown; the job has too
/// many readers; a budget is used up.
pub(crate) fn share(state: &mut State, signer: AccountId, cmd: ShareJob) -> Outcome {
    let Some(owner) = state.owner_of(cmd.job) else { return Refusal::UnknownJob.into() };
    if owner != signer {
        return Refusal::NotYourJob.into();
    }
    let Some(scope) = state.output_scope(cmd.job) else {
        return Refusal::BadArray(Detail::new(
            "this job is public, so everybody can already read it",
        ))
        .into();
    };
    let key = (owner, scope.vault, cmd.account);
    if cmd.ends {
        if state.custodies.readers.remove(&key).is_some() {
            budgets::release(state, owner, budgets::SHARE_BYTES);
        }
        if cmd.account != owner {
            state.custodies.account_keys.remove(&key);
        }
        return Outcome::DONE;
    }
    if state.accounts.get(&cmd.account).is_none() {
        return Refusal::UnknownAccount.into();
    }
    if !state.custodies.readers.contains(&key) && state.readers_of(cmd.job).count() >= READERS_MAX {
        return Refusal::BadArray(Detail::new(format_args!(
            "a job can be shared with at most {READERS_MAX} accounts"
        )))
        .into();
    }
    if !state.custodies.readers.contains(&key) {
        if let Err(refusal) = budgets::check(state, state.now_ms(), owner, budgets::SHARE_BYTES) {
            return refusal.into();
        }
        budgets::charge(state, state.now_ms(), owner, budgets::SHARE_BYTES);
        state.custodies.readers.insert(key, ());
    }
    Outcome::DONE
}
