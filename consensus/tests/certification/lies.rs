//! The ways in which the liar changes its messages. Its signatures stay as they are, and the twins of
//! `network` provide it with contradictory ones.

use super::host::FORGED;
use crate::common::random::Random;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

/// Returns a changed message. `seen` are earlier messages of all nodes, whose parts the liar can reuse.
pub(super) fn distort(bytes: &[u8], seen: &[Vec<u8>], random: &mut Random) -> Option<Vec<u8>> {
    let mut message = Message::parse_from_bytes(bytes).ok()?;
    let other = Message::parse_from_bytes(seen.get(random.below(seen.len().max(1)))?).ok()?;
    let small = random.below(4) as u64;
    match random.below(14) {
        0 => message.term += 1 + small,
        1 => message.term += 1 << 40,
        2 => message.commit = message.index + message.entries.len() as u64,
        3 => (message.commit, message.commit_term) = (message.commit + 1 + small, message.term),
        4 => message.index += 1 + small,
        5 => (message.index, message.log_term) = (message.index + 1_000, message.term),
        6 => message.reject = !message.reject,
        7 => message.entries.last_mut()?.data = FORGED.into(),
        // The gate's justification is a field that raft-rs does not know.
        8 => message.unknown_fields = Default::default(),
        9 => message.unknown_fields = other.unknown_fields,
        10 => message = Message { from: message.from, to: message.to, ..other },
        11 => {
            (message.msg_type, message.index, message.log_term, message.entries) =
                (other.msg_type, other.index, other.log_term, other.entries)
        }
        12 => {
            message.msg_type = [
                MessageType::MsgTimeoutNow,
                MessageType::MsgHeartbeat,
                MessageType::MsgRequestVote,
                MessageType::MsgAppend,
            ][small as usize]
        }
        _ => {
            let mut bytes = bytes.to_vec();
            let at = random.below(bytes.len());
            bytes[at] ^= 1 << random.below(8);
            return Some(bytes);
        }
    }
    message.write_to_bytes().ok()
}

/// Returns another leader's message as that of this one.
pub(super) fn resend(bytes: &[u8], from: u64, term: u64) -> Option<Vec<u8>> {
    Message { from, term, ..Message::parse_from_bytes(bytes).ok()? }.write_to_bytes().ok()
}

/// Returns an offer of a snapshot with another state in it, and any other message as it is.
pub(super) fn falsify_snapshot(bytes: Vec<u8>) -> Vec<u8> {
    let Some(mut message) = Message::parse_from_bytes(&bytes).ok().filter(Message::has_snapshot)
    else {
        return bytes;
    };
    message.mut_snapshot().data = vec![1; 33].into();
    message.write_to_bytes().unwrap_or(bytes)
}

/// Returns whether a message is an append with entries.
pub(super) fn has_entries(bytes: &[u8]) -> bool {
    Message::parse_from_bytes(bytes).is_ok_and(|message| !message.entries.is_empty())
}

/// The path to the index of the last final position in a report, and in the gate's record.
pub(super) const REPORTED_FINAL: &[u32] = &[100, 6, 2, 1, 2];
pub(super) const RECORDED_FINAL: &[u32] = &[6, 2];

/// Returns the number at a path of field numbers in an encoded message.
pub(super) fn number_at(bytes: &[u8], path: &[u32]) -> Option<u64> {
    let fields = protobuf::well_known_types::Empty::parse_from_bytes(bytes).ok()?.unknown_fields;
    match path.split_first()? {
        (last, []) => fields.get(*last)?.varint.first().copied(),
        (first, rest) => number_at(fields.get(*first)?.length_delimited.first()?, rest),
    }
}
