//! The invitation for enrolling a machine without the owner's key file: the owner's account ID and
//! a random code known only to the owner and this worker. The data directory stores both until
//! enrolment, so that the enrolment link stays valid across restarts.

use crate::identity::{IdentityError, write_atomically};
use matrixai_proto::envelope::random;
use std::{fs, path::Path};

/// The name of the file that holds the owner's account ID and the invitation code in hex, as
/// `ACCOUNT INVITATION`.
const FILE: &str = "invitation";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Invitation {
    pub(crate) owner: [u8; 20],
    pub(crate) bytes: [u8; 8],
}

impl Invitation {
    /// Resolves the invitation from the configured owner and code, both in hex. An empty value
    /// falls back to the stored one, and a missing code is generated. Returns `None` if there is no
    /// owner.
    pub(crate) fn resolve(
        data: &Path,
        owner: &str,
        bytes: &str,
    ) -> Result<Option<Self>, IdentityError> {
        let earlier = Self::load(data);
        let Some(owner) = parse_hex(owner).or(earlier.map(|earlier| earlier.owner)) else {
            return Ok(None);
        };
        let same = earlier.filter(|earlier| earlier.owner == owner).map(|earlier| earlier.bytes);
        let resolved = Self { owner, bytes: parse_hex(bytes).or(same).map_or_else(random, Ok)? };
        if earlier != Some(resolved) {
            let text = format!("{} {}\n", hex::encode(owner), hex::encode(resolved.bytes));
            write_atomically(&data.join(FILE), text.as_bytes(), 0o600)?;
        }
        Ok(Some(resolved))
    }

    fn load(data: &Path) -> Option<Self> {
        let text = fs::read_to_string(data.join(FILE)).ok()?;
        let (owner, bytes) = text.trim().split_once(' ')?;
        Some(Self { owner: parse_hex(owner)?, bytes: parse_hex(bytes)? })
    }

    /// Removes the stored invitation after enrolment. Failure is harmless, because the file is no
    /// longer read.
    pub(crate) fn forget(data: &Path) {
        fs::remove_file(data.join(FILE)).ok();
    }
}

/// Whether the worker of a data directory has an invitation and is still waiting for enrolment.
pub fn is_invited(data: &Path) -> bool {
    Invitation::load(data).is_some()
}

/// Parses exactly `BYTES` bytes from hex.
pub(crate) fn parse_hex<const BYTES: usize>(text: &str) -> Option<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    hex::decode_to_slice(text, &mut bytes).ok().map(|()| bytes)
}
