//! Whose machine this is to become where its worker has no key of the owner: an account, and some random bytes that only its owner and
//! this worker know. The data folder remembers both until the machine is enrolled, so that a link stays good over a restart.

use crate::identity::{IdentityError, write_atomically};
use matrixai_proto::envelope::random;
use std::{fs, path::Path};

/// `ACCOUNT INVITATION`, in hex.
const FILE: &str = "invitation";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Invitation {
    pub(crate) owner: [u8; 20],
    pub(crate) bytes: [u8; 8],
}

impl Invitation {
    /// What the settings name, in hex; what they leave empty as it is remembered, or else made up. None without an owner.
    pub(crate) fn settle(data: &Path, owner: &str, bytes: &str) -> Result<Option<Self>, IdentityError> {
        let earlier = Self::remembered(data);
        let Some(owner) = of_hex(owner).or(earlier.map(|earlier| earlier.owner)) else { return Ok(None) };
        let same = earlier.filter(|earlier| earlier.owner == owner).map(|earlier| earlier.bytes);
        let settled = Self { owner, bytes: of_hex(bytes).or(same).map_or_else(random, Ok)? };
        if earlier != Some(settled) {
            let text = format!("{} {}\n", hex::encode(owner), hex::encode(settled.bytes));
            write_atomically(&data.join(FILE), text.as_bytes(), 0o600)?;
        }
        Ok(Some(settled))
    }

    fn remembered(data: &Path) -> Option<Self> {
        let text = fs::read_to_string(data.join(FILE)).ok()?;
        let (owner, bytes) = text.trim().split_once(' ')?;
        Some(Self { owner: of_hex(owner)?, bytes: of_hex(bytes)? })
    }

    /// The machine is enrolled. A file that stays does no harm: nothing reads it any more.
    pub(crate) fn forget(data: &Path) {
        fs::remove_file(data.join(FILE)).ok();
    }
}

/// Whether the worker of a data folder was told whose machine it is to become, and has not become it yet.
pub fn is_invited(data: &Path) -> bool {
    Invitation::remembered(data).is_some()
}

/// So many bytes from twice as many hex digits.
pub(crate) fn of_hex<const BYTES: usize>(text: &str) -> Option<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    hex::decode_to_slice(text, &mut bytes).ok().map(|()| bytes)
}
