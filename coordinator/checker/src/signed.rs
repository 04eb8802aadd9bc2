//! Verifies the signatures of an entry's envelopes. The state machine trusts them, so anyone who
//! vouches for a log must check them.

use matrixai_proto::{
    envelope::{KnownKeys, verify_all},
    v1::{Envelope, LogEntry},
};
use prost::Message as _;

/// A signature verifier that caches the public keys that it has seen.
#[derive(Debug, Default)]
pub struct SignatureChecker(KnownKeys);

impl SignatureChecker {
    /// Verifies the signature of every envelope in an entry.
    ///
    /// # Errors
    /// Names the first envelope whose signature is invalid.
    pub fn check(&self, index: u64, entry: &[u8]) -> Result<(), String> {
        let unreadable = |error| format!("entry {index} cannot be decoded: {error}");
        let envelopes = LogEntry::decode(entry).map_err(unreadable)?.envelopes;
        let envelopes =
            envelopes.iter().map(|bytes| Envelope::decode(bytes.as_slice()).map_err(unreadable));
        let envelopes = envelopes.collect::<Result<Vec<_>, _>>()?;
        let results = verify_all(&envelopes.iter().collect::<Vec<_>>(), &self.0);
        match results.iter().position(Result::is_err) {
            Some(position) => {
                Err(format!("envelope {position} of entry {index} is not signed by its key"))
            }
            None => Ok(()),
        }
    }
}
