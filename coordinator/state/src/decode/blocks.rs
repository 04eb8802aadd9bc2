//! Decodes the commands that concern blocks of log entries from their protobuf forms.

use crate::{
    command::blocks::BlockCommand,
    ids::MachineId,
    rows::blocks::{BlockFindings, WriterStatement},
};
use matrixai_proto::{
    convert::{BadMessage, bytes, writers},
    v1,
};
use matrixai_protocol::vrf::PROOF_BYTES;

type Decoded<T = BlockCommand> = Result<T, BadMessage>;

pub(super) fn own_unit(wire: &v1::CommitOwnUnit) -> Decoded {
    Ok(BlockCommand::CommitOwnUnit {
        number: wire.number,
        size: wire.size,
        digest: bytes("digest", &wire.digest)?,
    })
}

pub(super) fn ticket(wire: &v1::EnterTicket) -> Decoded {
    let (machine, proof) =
        (MachineId(bytes("machine", &wire.machine)?), bytes("proof", &wire.proof)?);
    Ok(BlockCommand::EnterTicket { block: wire.block, machine, proof })
}

pub(super) fn draw(wire: &v1::SignDraw) -> Decoded {
    Ok(BlockCommand::SignDraw { block: wire.block, writers: writers(&wire.writers)? })
}

pub(super) fn write(wire: v1::WriteBlock) -> Decoded {
    statement(wire).map(|statement| BlockCommand::WriteBlock(Box::new(statement)))
}

pub(crate) fn statement(wire: v1::WriteBlock) -> Decoded<WriterStatement> {
    Ok(WriterStatement {
        header: (&wire.header.unwrap_or_default()).try_into()?,
        key: bytes("key", &wire.key)?,
        ticket: bytes::<PROOF_BYTES>("ticket", &wire.ticket)?.to_vec(),
        checked: bytes("checked", &wire.checked)?,
        signature: signature(&wire.signature)?,
    })
}

pub(super) fn attestation(wire: &v1::AttestBlock) -> Decoded {
    let (log, root) = (bytes("log", &wire.log)?, bytes("root", &wire.root)?);
    let findings = BlockFindings { log, root, secret: bytes("secret", &wire.secret)? };
    Ok(BlockCommand::AttestBlock {
        block: wire.block,
        findings,
        signature: signature(&wire.signature)?,
    })
}

pub(super) fn handover(wire: &v1::SignHandover) -> Decoded {
    Ok(BlockCommand::SignHandover { signature: signature(&wire.signature)? })
}

fn signature(found: &[u8]) -> Decoded<Vec<u8>> {
    bytes::<64>("signature", found).map(Vec::from)
}
