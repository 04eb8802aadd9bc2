//! Enrols a machine under an account. The owner's key signs one command that contains the machine
//! key's proof of possession. The owner's key is read for each attempt and dropped afterwards, and
//! is never read again once a coordinator has accepted the machine.

use crate::identity::{DataDir, IdentityError, read_key};
use crate::invitation::Invitation;
use crate::sealer::Sealer;
use matrixai_proto::{
    envelope::{COMMANDS, random},
    v1::{Batch, Command, EnrolMachine, Envelope, Inventory, command::Kind},
};
use matrixai_protocol::ids::account_id;
use prost::Message as _;
use std::path::PathBuf;

/// The enrolment state. It owns the data directory, which records whether enrolment is complete.
#[derive(Debug)]
pub(crate) struct Enrolment {
    data_dir: DataDir,
    /// The path of the owner's key file, or empty if there is none.
    owner_key: PathBuf,
    inventory: Inventory,
}

impl Enrolment {
    pub(crate) fn new(data_dir: DataDir, owner_key: PathBuf, inventory: Inventory) -> Self {
        Self { data_dir, owner_key, inventory }
    }

    /// Checks that the owner's key file is readable, if it will be needed.
    pub(crate) fn check(&self) -> Result<(), IdentityError> {
        let needed = !self.data_dir.enrolled() && !self.owner_key.as_os_str().is_empty();
        if needed { read_key(&self.owner_key).map(drop) } else { Ok(()) }
    }

    /// Returns the enrolment signed by the owner, or `None` if the machine is already enrolled or
    /// no owner key is configured.
    pub(crate) fn envelope(&self, sealer: &Sealer) -> Result<Option<Envelope>, IdentityError> {
        if self.data_dir.enrolled() || self.owner_key.as_os_str().is_empty() {
            return Ok(None);
        }
        let owner = read_key(&self.owner_key)?;
        let account = account_id(sealer.cluster_id(), &owner.public_key());
        let enrol = self.command(sealer, &account);
        let batch = Batch {
            commands: vec![Command { kind: Some(Kind::EnrolMachine(enrol)) }],
            ..Batch::default()
        };
        let (id, expires_ms) = (random()?, sealer.expires_ms());
        Ok(Some(owner.seal(*sealer.cluster_id(), COMMANDS, id, expires_ms, batch.encode_to_vec())))
    }

    /// Returns the command that an account must sign to become this machine's owner.
    pub(crate) fn command(&self, sealer: &Sealer, account: &[u8; 20]) -> EnrolMachine {
        EnrolMachine {
            machine_key: sealer.machine_key().to_vec(),
            possession: sealer.possession(account).to_vec(),
            inventory: Some(self.inventory.clone()),
        }
    }

    /// Records that a coordinator has accepted this machine as enrolled.
    pub(crate) fn mark_enrolled(&mut self) {
        match self.data_dir.set_enrolled() {
            Ok(()) => Invitation::forget(self.data_dir.root()),
            Err(error) => {
                tracing::warn!(%error, "failed to record the enrolment; it will be requested again")
            }
        }
    }
}
