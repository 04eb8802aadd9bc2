//! Contexts of linearizable reads (ReadIndex, section 6.4 of Ongaro's dissertation).
//!
//! raft-rs matches an answer to a read by its context bytes alone. The caller's number is unique
//! only while its process lives, so the bytes also carry the node's id (a leader serves reads of
//! several nodes) and its incarnation: an answer to a read from before a restart must not satisfy a
//! read of the same number after it, whose index could be higher.

/// The length in bytes of the context that identifies a linearizable read: the node id, the node's
/// incarnation and the caller's number for the read.
pub(crate) const CONTEXT_BYTES: usize = 24;
/// Reads a leader keeps waiting for a quorum's heartbeats. Each is a map entry and a broadcast.
pub(crate) const READS_PENDING_MAX: usize = 16_384;

/// Identifies the source of a read: one incarnation (process run) of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reader {
    pub(crate) id: u64,
    pub(crate) incarnation: u64,
}

impl Reader {
    /// Returns the bytes that raft-rs carries to identify the linearizable read with the caller's
    /// number `context`.
    pub(crate) fn encode(self, context: u64) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(CONTEXT_BYTES);
        for word in [self.id, self.incarnation, context] {
            bytes.extend_from_slice(&word.to_le_bytes());
        }
        bytes
    }

    /// Returns the caller's context if this incarnation of this node issued the read.
    pub(crate) fn decode(self, bytes: &[u8]) -> Option<u64> {
        let (words, rest) = bytes.as_chunks::<8>();
        match (words, rest) {
            ([id, incarnation, context], []) => {
                let asked = Self {
                    id: u64::from_le_bytes(*id),
                    incarnation: u64::from_le_bytes(*incarnation),
                };
                (asked == self).then_some(u64::from_le_bytes(*context))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_incarnation_accepts_a_response() {
        let reader = Reader { id: 3, incarnation: 9 };
        let bytes = reader.encode(77);
        assert_eq!(bytes.len(), CONTEXT_BYTES);
        assert_eq!(reader.decode(&bytes), Some(77));
        assert_eq!(Reader { incarnation: 10, ..reader }.decode(&bytes), None);
        assert_eq!(Reader { id: 4, ..reader }.decode(&bytes), None);
        assert_eq!(reader.decode(&bytes[1..]), None);
        assert_eq!(reader.decode(&[]), None);
    }
}
