//! The signatures of an entry's envelopes. The state machine takes them on trust, so whoever vouches for a log has to check them.

use matrixai_proto::{
    envelope::{KnownKeys, verify_all},
    v1::{Envelope, LogEntry},
};
use prost::Message as _;

/// Checks entries, and remembers the keys that it has met.
#[derive(Debug, Default)]
pub(super) struct Signatures(KnownKeys);

impl Signatures {
    /// # Errors
    /// Names the first envelope that its key has not signed.
    pub(super) fn check(&self, index: u64, entry: &[u8]) -> Result<(), String> {
        let unreadable = |error| format!("entry {index} cannot be read: {error}");
        let envelopes = LogEntry::decode(entry).map_err(unreadable)?.envelopes;
        let envelopes = envelopes.iter().map(|bytes| Envelope::decode(bytes.as_slice()).map_err(unreadable));
        let envelopes = envelopes.collect::<Result<Vec<_>, _>>()?;
        let results = verify_all(&envelopes.iter().collect::<Vec<_>>(), &self.0);
        match results.iter().position(Result::is_err) {
            Some(place) => Err(format!("envelope {place} of entry {index} is not signed by its key")),
            None => Ok(()),
        }
    }
}
