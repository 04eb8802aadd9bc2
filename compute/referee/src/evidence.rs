//! The artifact with a party's move: a list with one entry for each step, and attachments.
//!
//! The entry of a step that has failed is one zero byte. Any other entry is a one, followed by each
//! output's length as a little-endian u64 and its SHA-256.

use crate::value::{Bytes, Value};
use matrixai_proto::{bounded, v1};
use matrixai_protocol::{ARTIFACT_BYTES_MAX, Hash, sha256};
use prost::Message as _;
use std::collections::BTreeMap;

/// The maximum size of a party's evidence in one round, in bytes.
pub const EVIDENCE_BYTES_MAX: u64 = ARTIFACT_BYTES_MAX;
/// A bound on the size of an attachment's description in the header, in bytes.
const DESCRIPTION_BYTES: u64 = 64;
/// The size of an output in an entry, in bytes.
const OUTPUT_BYTES: usize = 40;
/// The largest length of an output, which keeps sums of lengths from overflowing.
const LENGTH_MAX: u64 = 1 << 40;

#[derive(Debug, Default)]
pub(crate) struct Evidence {
    pub(crate) steps: Vec<Vec<u8>>,
    /// The contents of values, by their hashes.
    pub(crate) values: BTreeMap<Hash, Bytes>,
    pub(crate) witnesses: BTreeMap<Hash, Bytes>,
    /// The hash mask of an encrypted job, in the form of [`HashMask::disclosure`](matrixai_encryption::HashMask::disclosure).
    pub(crate) disclosure: Vec<u8>,
}

impl Evidence {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let values = self.values.values().map(|bytes| (&[][..], bytes.bytes()));
        let witnesses = self.witnesses.iter().map(|(name, bytes)| (&name[..], bytes.bytes()));
        let (names, contents): (Vec<_>, Vec<_>) = values.chain(witnesses).unzip();
        let describe = |(name, bytes): (&[u8], &&[u8])| v1::EvidenceAttachment {
            bytes: bytes.len() as u64,
            name: name.to_vec(),
        };
        let attachments = names.into_iter().zip(&contents).map(describe).collect();
        let header = v1::DisputeEvidence {
            steps: self.steps.clone(),
            attachments,
            disclosure: self.disclosure.clone(),
        }
        .encode_to_vec();
        [[&(header.len() as u32).to_le_bytes()[..], &header].as_slice(), &contents]
            .concat()
            .concat()
    }

    /// Reads untrusted evidence, without copying its attachments.
    pub(crate) fn decode(artifact: &Bytes) -> Option<Self> {
        let (length, rest) = artifact.bytes().split_first_chunk()?;
        let header = rest.get(..u32::from_le_bytes(*length) as usize)?;
        let v1::DisputeEvidence { steps, attachments, disclosure } =
            bounded::decode(header).ok()?;
        let (mut evidence, mut end) =
            (Self { steps, disclosure, ..Self::default() }, 4 + header.len());
        for v1::EvidenceAttachment { bytes, name } in attachments {
            let start = end;
            end = start.checked_add(bytes.try_into().ok()?)?;
            let contents = artifact.bytes().get(start..end)?;
            if name.is_empty() {
                evidence.values.insert(sha256(&[contents]), artifact.slice(start..end));
            } else {
                evidence.witnesses.insert(name.try_into().ok()?, artifact.slice(start..end));
            }
        }
        (end == artifact.bytes().len()).then_some(evidence)
    }
}

/// Returns whether the evidence that reveals these values stays within its limit.
pub(crate) fn fits(values: &[Value]) -> bool {
    let sizes = values.iter().map(|value| value.len() as u64 + DESCRIPTION_BYTES);
    sizes.sum::<u64>() + DESCRIPTION_BYTES <= EVIDENCE_BYTES_MAX
}

/// Returns the entry of a step with these outputs, or of one that has failed.
pub(crate) fn entry(outputs: Option<&[Value]>) -> Vec<u8> {
    let mut entry = vec![u8::from(outputs.is_some())];
    for output in outputs.unwrap_or_default() {
        entry.extend((output.len() as u64).to_le_bytes());
        entry.extend(output.hash());
    }
    entry
}

/// Reads the outputs in an entry. Returns `None` if the step has failed or the entry is malformed.
pub(crate) fn outputs(entry: &[u8]) -> Option<Vec<Value>> {
    let (outputs, []) = entry.strip_prefix(&[1])?.as_chunks::<OUTPUT_BYTES>() else { return None };
    let output = |bytes: &[u8; OUTPUT_BYTES]| {
        let (length, hash) = bytes.split_first_chunk()?;
        let length = Some(u64::from_le_bytes(*length)).filter(|length| *length <= LENGTH_MAX)?;
        Some(Value::named(hash.try_into().ok()?, length as usize, None))
    };
    outputs.iter().map(output).collect()
}
