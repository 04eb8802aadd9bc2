//! Decodes sealed keys, and the commands that carry them, from their wire forms.

use crate::{
    command::encryption::{JobTrust, KeyCommand},
    ids::{AccountId, JobId, MachineId},
    outcome::{Detail, Refusal},
    rows::encryption::{KeyGrant, TrustTermsRow},
};
use matrixai_proto::{convert::bytes, v1};
use matrixai_protocol::encryption::{
    KEYS_PER_COMMAND_MAX, SEALED_KEY_BYTES, TERMS_BYTES_MAX, TRUSTED_OWNERS_MAX,
};

pub(super) fn key(wire: v1::SealedKey) -> Result<KeyGrant, Refusal> {
    let ciphertext: [u8; SEALED_KEY_BYTES] = bytes("ciphertext", &wire.ciphertext)?;
    Ok(KeyGrant {
        recipient: bytes("recipient", &wire.recipient)?,
        sender: bytes("sender", &wire.sender)?,
        ciphertext: ciphertext.into(),
    })
}

fn keys(wire: Vec<v1::SealedKey>) -> Result<Vec<KeyGrant>, Refusal> {
    if wire.len() > KEYS_PER_COMMAND_MAX {
        return Err(Refusal::Malformed(Detail::new("a command has at most 256 sealed keys")));
    }
    wire.into_iter().map(key).collect()
}

pub(super) fn trust(wire: v1::Trust) -> Result<JobTrust, Refusal> {
    if !(1..=TRUSTED_OWNERS_MAX).contains(&wire.owners.len()) {
        return Err(Refusal::BadArray(Detail::new("an encrypted job trusts 1 to 12 owners")));
    }
    let owners =
        wire.owners.iter().map(|of| bytes("owner", of).map(AccountId)).collect::<Result<_, _>>()?;
    if wire.terms.len() > TERMS_BYTES_MAX {
        return Err(Refusal::Malformed(Detail::new(
            "the terms of an encrypted job have at most 1 KiB",
        )));
    }
    Ok(JobTrust {
        owners,
        keys: keys(wire.keys)?,
        terms: TrustTermsRow { encrypted: wire.terms, discloses: wire.discloses },
    })
}

pub(super) fn grant(c: v1::GrantKeys) -> Result<KeyCommand, Refusal> {
    Ok(KeyCommand::Grant(JobId(bytes("job", &c.job)?), keys(c.keys)?))
}

pub(super) fn confirm(c: &v1::ConfirmMachine) -> Result<KeyCommand, Refusal> {
    Ok(KeyCommand::ConfirmMachine(MachineId(bytes("machine", &c.machine)?)))
}
