//! The gate before Raft and the finality certificates, which keep a log safe against f dishonest voters
//! among at least 3f + 1. `tests/certification.rs` model-checks these rules.
//!
//! A quorum is q = ⌊(n + f) / 2⌋ + 1 of the n voters, so any two quorums share an honest voter.
//!
//! 1. **Seals.** A leader signs the chain hash of each entry. The first entry of a term carries a quorum's
//!    votes, each of which names the entry before it. The log therefore authenticates itself.
//! 2. **Terms.** A node enters a term only with a quorum's pre-votes, with votes, or with a handover
//!    that the previous leader has signed.
//! 3. **Truncation.** A node removes an entry only if a later election proves that it is not committed.
//! 4. **Commits.** A node ignores the commit index in messages. It commits an entry once a quorum has
//!    itself reported storing that entry during the entry's term.
//! 5. **Certificates.** A voter signs the chain that it has committed, and syncs that before it sends the
//!    signature. The caller gets an entry only when a quorum has signed it, so nothing that the caller
//!    derives from its state is uncertified.
//! 6. **Barriers.** An entry that changes the members or f is stored only after the entry before it has been
//!    applied, and only if the caller's state asks for that change.
//! 7. **Snapshots.** A snapshot is installed only if f + 1 voters have taken the same one.
//!
//! A dishonest leader can halt the cluster by sealing two entries for one position. The two seals are
//! [`Evidence`], with which the other operators can [recover](recovery).
//!
//! A log without seals is plain Raft, and costs nothing. Its first barrier starts the chain, and the
//! rules apply as soon as that barrier is committed.

pub(crate) mod messages;
pub mod recovery;
pub(crate) mod statements;
pub(crate) mod suspicion;
pub(crate) mod tally;

pub use messages::{Committee, Evidence, Key, Position};
pub use statements::{Keyring, Sha256Digest, sha256};

use std::collections::BTreeSet;

/// The settings with which a node can seal and verify a log.
#[derive(Debug)]
pub struct GateConfig {
    /// The hash that identifies the cluster and its era. No statement is valid in another scope.
    pub scope: Sha256Digest,
    pub keyring: Box<dyn Keyring>,
    /// The committee of a log whose first entry is already sealed. It is used only with an empty store.
    pub founders: Option<Committee>,
    /// The members that a joining node was given. They vouch for terms and snapshots until it is a voter.
    pub introducers: Option<Committee>,
    /// The rule that a test leaves out. It has no effect in a build without debug assertions.
    pub skipped: Option<Rule>,
}

/// The membership that the caller's state asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Target {
    /// The index of the last entry in that state.
    pub index: u64,
    /// The nodes that may vote, and the number of dishonest ones to tolerate.
    pub committee: Committee,
    /// All nodes that have not been removed.
    pub members: BTreeSet<u64>,
}

/// The caller's judgement of an entry that a leader has sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryVerdict {
    Valid,
    /// The entry may become valid, for example because its time is ahead. The leader will send it again.
    Early,
    /// No honest leader sends this entry, for this reason.
    Invalid(&'static str),
}

/// A rule that a test can leave out, to show that its campaign notices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    Entries,
    Terms,
    Truncation,
    Commits,
    SyncBeforeSigning,
    Barriers,
    Snapshots,
    Complaints,
}
