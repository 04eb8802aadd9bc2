//! The commands about the keys of encrypted jobs.

use crate::{
    ids::{AccountId, JobId, MachineId},
    rows::encryption::{KeyGrant, TrustTermsRow},
};

/// A command that distributes a job's key, or that vouches for a machine's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyCommand {
    /// Gives a job's key to further machines or readers.
    Grant(JobId, Vec<KeyGrant>),
    /// States again that a machine belongs to the signer.
    ConfirmMachine(MachineId),
}

impl KeyCommand {
    /// Returns the command's field number on the wire.
    pub(crate) const fn number(&self) -> u32 {
        match self {
            Self::Grant(..) => 190,
            Self::ConfirmMachine(_) => 191,
        }
    }
}

/// The parties that may decrypt a new job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobTrust {
    /// The accounts whose machines may get the job's key.
    pub owners: Vec<AccountId>,
    /// The key for the job's owner, and for some of those machines.
    pub keys: Vec<KeyGrant>,
    /// The terms, which only a training or an inference job needs.
    pub terms: TrustTermsRow,
}
