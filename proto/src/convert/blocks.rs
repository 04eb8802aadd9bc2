//! Conversions between a block header and its protobuf message.

use super::{BadMessage, bytes};
use crate::v1;
use matrixai_protocol::{blocks::BlockHeader, lottery::SEATS};

/// Converts the keys of a block's writers, one for each seat.
///
/// # Errors
/// Returns [`BadMessage::Length`] if the number of keys or the length of a key is wrong.
pub fn writers(keys: &[Vec<u8>]) -> Result<[[u8; 32]; SEATS], BadMessage> {
    let read = keys
        .iter()
        .map(|key| bytes("a writer's key", key))
        .collect::<Result<Vec<[u8; 32]>, _>>()?;
    let has = read.as_flattened().len();
    read.try_into().map_err(|_| BadMessage::Length { name: "writers", has, wanted: 32 * SEATS })
}

impl TryFrom<&v1::BlockHeader> for BlockHeader {
    type Error = BadMessage;

    fn try_from(wire: &v1::BlockHeader) -> Result<Self, BadMessage> {
        Ok(Self {
            number: wire.number,
            parent: bytes("parent", &wire.parent)?,
            behind: wire.behind,
            through: wire.through,
            log: bytes("log", &wire.log)?,
            root: bytes("root", &wire.root)?,
            alpha: bytes("alpha", &wire.alpha)?,
            receipts: wire.receipts,
            receipts_root: bytes("receipts_root", &wire.receipts_root)?,
            writers: writers(&wire.writers)?,
        })
    }
}

impl From<&BlockHeader> for v1::BlockHeader {
    fn from(header: &BlockHeader) -> Self {
        Self {
            number: header.number,
            parent: header.parent.to_vec(),
            behind: header.behind,
            through: header.through,
            log: header.log.to_vec(),
            root: header.root.to_vec(),
            alpha: header.alpha.to_vec(),
            receipts: header.receipts,
            receipts_root: header.receipts_root.to_vec(),
            writers: header.writers.map(Vec::from).to_vec(),
        }
    }
}
