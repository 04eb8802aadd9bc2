//! The stateless checks of a log entry: its encoding and the signature of each envelope. They take
//! nearly all of an audit's time and are pure, so entries can be checked in any order on any number
//! of threads.

use super::{Discrepancy, DiscrepancyKind, EnvelopeLocation};
use crate::archive::{ArchiveEntry, hasher::entry_hash};
use matrixai_proto::{
    decode_strict,
    envelope::{self, COMMANDS},
    v1::{self, Batch, Command, Envelope, LogEntry, command::Kind},
};
use matrixai_protocol::Hash;
use matrixai_state::ids::Key;

/// A log entry with verified signatures, plus the decoded parts that the replay needs.
#[derive(Debug, Clone)]
pub struct CheckedEntry {
    /// The log entry.
    pub entry: ArchiveEntry,
    /// The entry's hash.
    pub hash: Hash,
    /// The number of envelopes in the entry.
    pub envelopes: u64,
    /// The commands that register a key, whose proof of possession can only be checked against the
    /// state.
    pub key_registrations: Vec<(EnvelopeLocation, Envelope, Command)>,
    /// The epoch attestations in the entry, each with the key that signed it.
    pub attestations: Vec<(Key, v1::AttestRoot)>,
}

/// Checks the encoding and the signatures of a log entry.
///
/// # Errors
/// Returns the first discrepancy: a malformed entry or envelope, an envelope of another cluster, or
/// an invalid signature.
pub fn check(entry: ArchiveEntry, cluster_id: &Hash) -> Result<CheckedEntry, Discrepancy> {
    let hash = entry_hash(&entry);
    let mut checked = CheckedEntry {
        entry,
        hash,
        envelopes: 0,
        key_registrations: Vec::new(),
        attestations: Vec::new(),
    };
    let index = checked.entry.index;
    if checked.entry.data.is_empty() {
        return Ok(checked);
    }
    let wire: LogEntry = decode_strict(&checked.entry.data).map_err(|error| {
        Discrepancy::entry(index, DiscrepancyKind::Entry, "a LogEntry", error.to_string())
    })?;
    for (position, bytes) in wire.envelopes.iter().enumerate() {
        checked.envelopes += 1;
        check_envelope(&mut checked, position, bytes, cluster_id)?;
    }
    Ok(checked)
}

fn check_envelope(
    checked: &mut CheckedEntry,
    position: usize,
    bytes: &[u8],
    cluster_id: &Hash,
) -> Result<(), Discrepancy> {
    let index = checked.entry.index;
    let unread = EnvelopeLocation { position, key: [0; 32], command_id: [0; 16] };
    let malformed = |at: &EnvelopeLocation, reason: &dyn std::fmt::Display| {
        Discrepancy::envelope(
            index,
            at.clone(),
            DiscrepancyKind::Envelope,
            "an envelope of commands",
            reason.to_string(),
        )
    };
    let wire: Envelope = decode_strict(bytes).map_err(|error| malformed(&unread, &error))?;
    let at = EnvelopeLocation {
        key: wire.key.as_slice().try_into().unwrap_or(unread.key),
        command_id: wire.command_id.as_slice().try_into().unwrap_or(unread.command_id),
        position,
    };
    let found = |what, expected: String, found: String| {
        Discrepancy::envelope(index, at.clone(), what, expected, found)
    };
    if wire.cluster_id != cluster_id {
        return Err(found(
            DiscrepancyKind::Cluster,
            hex::encode(cluster_id),
            hex::encode(&wire.cluster_id),
        ));
    }
    envelope::verify(&wire).map_err(|error| {
        found(
            DiscrepancyKind::Signature,
            "the key's signature over the contents".to_owned(),
            error.to_string(),
        )
    })?;
    if wire.method != COMMANDS {
        return Err(malformed(&at, &format_args!("the method {:?}", wire.method)));
    }
    let batch: Batch = decode_strict(&wire.payload).map_err(|error| malformed(&at, &error))?;
    for command in batch.commands {
        match command.kind {
            Some(
                Kind::EnrolMachine(_)
                | Kind::RotateKey(_)
                | Kind::RecoverAccount(_)
                | Kind::GrantAccess(_),
            ) => {
                checked.key_registrations.push((at.clone(), wire.clone(), command));
            }
            Some(Kind::AttestRoot(attestation)) => checked.attestations.push((at.key, attestation)),
            _ => {}
        }
    }
    Ok(())
}
