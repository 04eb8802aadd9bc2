//! How a machine comes to belong to an account: the owner's key signs once, with the machine key's proof of possession
//! inside. The owner's key is read for each attempt, dropped after it, and never again once a coordinator has welcomed us.

use crate::identity::{Folder, IdentityError, account_id, read_key};
use crate::invitation::Invitation;
use crate::sealer::Sealer;
use matrixai_proto::{
    envelope::{COMMANDS, random},
    v1::{Batch, Command, EnrolMachine, Envelope, Inventory, command::Kind},
};
use prost::Message as _;
use std::path::PathBuf;

/// Owns the data folder, which remembers whether the enrolment is done.
#[derive(Debug)]
pub(crate) struct Enrolment {
    folder: Folder,
    /// Empty for none.
    owner_key: PathBuf,
    inventory: Inventory,
}

impl Enrolment {
    pub(crate) fn new(folder: Folder, owner_key: PathBuf, inventory: Inventory) -> Self {
        Self { folder, owner_key, inventory }
    }

    /// Whether the owner's key can be read, if it will be needed.
    pub(crate) fn check(&self) -> Result<(), IdentityError> {
        let needed = !self.folder.enrolled() && !self.owner_key.as_os_str().is_empty();
        if needed { read_key(&self.owner_key).map(drop) } else { Ok(()) }
    }

    /// The owner's signed enrolment; none when there is nothing to do, or no key to do it with.
    pub(crate) fn envelope(&self, sealer: &Sealer) -> Result<Option<Envelope>, IdentityError> {
        if self.folder.enrolled() || self.owner_key.as_os_str().is_empty() {
            return Ok(None);
        }
        let owner = read_key(&self.owner_key)?;
        let account = account_id(sealer.cluster_id(), &owner.public_key());
        let enrol = self.command(sealer, &account);
        let batch = Batch { commands: vec![Command { kind: Some(Kind::EnrolMachine(enrol)) }], linked: false };
        let (id, expires_ms) = (random()?, sealer.expires_ms());
        Ok(Some(owner.seal(*sealer.cluster_id(), COMMANDS, id, expires_ms, batch.encode_to_vec())))
    }

    /// What an account has to sign for this machine to be its own.
    pub(crate) fn command(&self, sealer: &Sealer, account: &[u8; 20]) -> EnrolMachine {
        EnrolMachine {
            machine_key: sealer.machine_key().to_vec(),
            possession: sealer.possession(account).to_vec(),
            inventory: Some(self.inventory.clone()),
        }
    }

    /// A coordinator knows this machine.
    pub(crate) fn welcomed(&mut self) {
        match self.folder.set_enrolled() {
            Ok(()) => Invitation::forget(self.folder.root()),
            Err(error) => tracing::warn!(%error, "the enrolment could not be noted: the owner is asked for again"),
        }
    }
}
