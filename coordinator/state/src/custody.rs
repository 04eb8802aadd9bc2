//! Who may read what a job is given and makes (`docs/decisions/0037-private-jobs.md`).
//!
//! Coordinators note each private artifact's [`Drawer`] when it is stored. Whether a key opens a drawer follows from the state at any time:
//!
//! | who | given | made | secret |
//! |---|---|---|---|
//! | the owner | yes | yes | no |
//! | an account that he names | yes | yes | no |
//! | a machine, while it works for a job of the vault | yes | yes | yes |
//! | a machine, while it works for a job that finds its files | no | yes | no |

pub(crate) mod tables;

use crate::{
    arrays::parallel_leases,
    command::ShareJob,
    ids::{AccountId, JobId, MachineId},
    outcome::{Detail, Outcome, Refusal},
    rows::machines::Lease,
    state::{Signer, State},
};
use matrixai_protocol::array::{Custody, Vault};

/// Accounts that may be named for one job.
const READERS_MAX: usize = 256;

/// What an artifact is to its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contents {
    /// Its bundle, lists, files or data.
    Given,
    /// Its records, outputs, checkpoints, deltas or models.
    Made,
    /// Its secrets.
    Secret,
}

impl Contents {
    /// Every kind.
    pub const ALL: [Self; 3] = [Self::Given, Self::Made, Self::Secret];

    /// The wire's name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Given => "given",
            Self::Made => "made",
            Self::Secret => "secret",
        }
    }
}

/// Artifacts that have the same readers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Drawer {
    /// Whose job they belong to.
    pub owner: AccountId,
    /// The job's vault.
    pub vault: Vault,
    /// What they are to it.
    pub contents: Contents,
}

impl State {
    /// What the ledger knows of a job's privacy and bundle; nothing for a public job without a bundle.
    pub fn custody(&self, job: JobId) -> Option<&Custody> {
        self.custodies.get(&job)
    }

    /// The account that submitted a training or an array.
    pub fn owner_of(&self, job: JobId) -> Option<AccountId> {
        self.arrays.get(&job).map(|row| row.owner).or_else(|| self.jobs.get(&job).map(|row| row.owner))
    }

    /// Where what a job makes belongs; none where anybody may read it.
    pub fn drawer_of_made(&self, job: JobId) -> Option<Drawer> {
        let vault = self.custody(job).filter(|custody| !custody.public)?.vault;
        Some(Drawer { owner: self.owner_of(job)?, vault, contents: Contents::Made })
    }

    /// The accounts that a job's owner has named, in order of id.
    pub fn readers_of(&self, job: JobId) -> impl Iterator<Item = AccountId> {
        self.drawer_of_made(job).into_iter().flat_map(|Drawer { owner, vault, .. }| {
            let all = (owner, vault, AccountId([0; 20]))..=(owner, vault, AccountId([0xff; 20]));
            self.custodies.readers.range(all).map(|((.., reader), ())| *reader)
        })
    }

    /// Which drawers somebody opens now.
    pub fn opened_by(&self, signer: Signer) -> impl Fn(&Drawer) -> bool {
        self.opened_for(signer, None)
    }

    /// The same; of a machine's only those of this job, if it names one. A job may name any hash, and its machine may work for another job, too.
    pub fn opened_for(&self, signer: Signer, job: Option<JobId>) -> impl Fn(&Drawer) -> bool {
        let leased = match signer {
            Signer::Machine(machine, _) => self.drawers_of(machine, job),
            Signer::Account(_) | Signer::Node(_) => Vec::new(),
        };
        move |drawer| match signer {
            Signer::Account(account) => {
                let named = || self.custodies.readers.contains(&(drawer.owner, drawer.vault, account));
                drawer.contents != Contents::Secret && (account == drawer.owner || named())
            }
            Signer::Machine(..) => leased.contains(drawer),
            // Coordinators prove to each other who they are by other claims.
            Signer::Node(_) => false,
        }
    }

    /// The drawers of all jobs that a machine works for, or of one of them.
    fn drawers_of(&self, machine: MachineId, only: Option<JobId>) -> Vec<Drawer> {
        let Some(row) = self.machines.get(&machine) else { return Vec::new() };
        let replayed = row.slot.and_then(|slot| match slot.lease {
            Lease::Replay { job, .. } => Some(job),
            Lease::Drill { .. } | Lease::Train { .. } | Lease::Array { .. } => None,
        });
        let arrays = parallel_leases::leases_of(self, machine).map(|(job, _)| job);
        let mut drawers = Vec::new();
        for job in arrays.chain(row.job).chain(replayed).filter(|job| only.is_none_or(|only| only == *job)) {
            if let Some((owner, custody)) = self.owner_of(job).zip(self.custody(job)) {
                drawers.extend(Contents::ALL.map(|contents| Drawer { owner, vault: custody.vault, contents }));
            }
            let followed = self.program(job).into_iter().flat_map(|of| of.files_of.iter().chain(&of.each_of));
            drawers.extend(followed.filter_map(|of| self.drawer_of_made(JobId(of.job))));
        }
        drawers
    }
}

/// The owner names a reader, or takes that back. Refused for a job that is unknown, another's or public, for an unknown account, and
/// for too many, in this order.
pub(crate) fn share(state: &mut State, signer: AccountId, cmd: ShareJob) -> Outcome {
    let Some(owner) = state.owner_of(cmd.job) else { return Refusal::UnknownJob.into() };
    if owner != signer {
        return Refusal::NotYourJob.into();
    }
    let Some(drawer) = state.drawer_of_made(cmd.job) else {
        return Refusal::BadArray(Detail::new("this job is public: everybody reads it")).into();
    };
    let key = (owner, drawer.vault, cmd.account);
    if cmd.ends {
        state.custodies.readers.remove(&key);
        return Outcome::DONE;
    }
    if state.accounts.get(&cmd.account).is_none() {
        return Refusal::UnknownAccount.into();
    }
    if !state.custodies.readers.contains(&key) && state.readers_of(cmd.job).count() >= READERS_MAX {
        return Refusal::BadArray(Detail::new(format_args!("a job has at most {READERS_MAX} named readers"))).into();
    }
    state.custodies.readers.insert(key, ());
    Outcome::DONE
}
