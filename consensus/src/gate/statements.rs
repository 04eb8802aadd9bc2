//! The statements that voters sign, and the quorums that make them count.

use super::messages::{Anchor, Committee, Election, Evidence, Position, Signature, Signed};
use crate::storage::SnapshotMeta;
use prost::Message as _;
use raft::eraftpb::Entry;
use ring::digest;
use std::fmt::Debug;

/// A SHA-256 digest.
pub type Sha256Digest = [u8; 32];

/// Returns the SHA-256 digest of the concatenated parts.
pub fn sha256(parts: &[&[u8]]) -> Sha256Digest {
    let mut context = digest::Context::new(&digest::SHA256);
    for part in parts {
        context.update(part);
    }
    let mut hash = Sha256Digest::default();
    hash.copy_from_slice(context.finish().as_ref());
    hash
}

/// A node's private key, and the signature scheme.
pub trait Keyring: Debug + Send {
    /// Signs a digest with this node's key.
    fn sign(&self, digest: &Sha256Digest) -> Vec<u8>;

    /// Returns whether the owner of a key has made this signature.
    fn verify(&self, key: &[u8], digest: &Sha256Digest, signature: &[u8]) -> bool;
}

/// A statement that a voter can sign.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Statement<'a> {
    /// The signer has written this entry as the leader of its term.
    Sealed(&'a Position),
    /// The signer has committed this chain, and will sign no other.
    Final(&'a Position),
    /// The signer has stopped signing, and this is the last chain that it has signed as final.
    Stopped(&'a Position),
    PreVote {
        term: u64,
        candidate: u64,
    },
    Vote(&'a Election),
    /// The signer has taken this snapshot of its certified state.
    Snapshot(&'a Anchor, &'a SnapshotMeta),
}

/// Signs and verifies the statements of one cluster and era.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Notary<'a> {
    pub(crate) scope: &'a Sha256Digest,
    pub(crate) keyring: &'a dyn Keyring,
}

impl Notary<'_> {
    fn digest(self, statement: Statement<'_>) -> Sha256Digest {
        let (kind, numbers, position, more) = match statement {
            Statement::Sealed(position) => (1, [0, 0], Some(position), [0; 32]),
            Statement::Final(position) => (2, [0, 0], Some(position), [0; 32]),
            Statement::Stopped(position) => (3, [0, 0], Some(position), [0; 32]),
            Statement::PreVote { term, candidate } => (4, [term, candidate], None, [0; 32]),
            Statement::Vote(vote) => (5, [vote.term, vote.leader], Some(&vote.head), [0; 32]),
            Statement::Snapshot(anchor, snapshot) => {
                let parts =
                    [&anchor.committee.encode_to_vec(), &snapshot.members.encode(), &snapshot.data];
                let contents = sha256(&[parts.map(|part| sha256(&[part])).as_flattened()]);
                (6, [anchor.link.by.voter, 0], Some(&anchor.link.position), contents)
            }
        };
        let (term, index) = position.map_or((0, 0), Position::recency);
        let numbers = [kind, numbers[0], numbers[1], term, index].map(u64::to_le_bytes);
        let hash = position.map_or(&[][..], |position| &position.hash);
        sha256(&[b"MatrixAI/consensus/v1", self.scope, numbers.as_flattened(), &more, hash])
    }

    pub(crate) fn sign(self, voter: u64, statement: Statement<'_>) -> Signature {
        Signature { voter, bytes: self.keyring.sign(&self.digest(statement)) }
    }

    /// Returns whether a member of the committee has made this signature.
    pub(crate) fn verify(
        self,
        committee: &Committee,
        statement: Statement<'_>,
        by: &Signature,
    ) -> bool {
        let key = committee.voters.get(&by.voter);
        key.is_some_and(|key| self.keyring.verify(key, &self.digest(statement), &by.bytes))
    }

    /// Returns whether at least `needed` members of the committee have signed. At most one signature of
    /// each is verified, so a long list costs nothing.
    pub(crate) fn has(
        self,
        needed: usize,
        committee: &Committee,
        statement: Statement<'_>,
        signatures: &[Signature],
    ) -> bool {
        let of = |voter: &u64| signatures.iter().find(|by| by.voter == *voter);
        let listed = committee.voters.keys().filter_map(of);
        listed.filter(|by| self.verify(committee, statement, by)).take(needed).count() == needed
    }

    /// Returns whether a quorum has voted in an election.
    pub(crate) fn is_won(self, committee: &Committee, election: &Election) -> bool {
        self.has(committee.quorum(), committee, Statement::Vote(election), &election.votes)
    }

    /// Returns the position of an unsealed entry, from which a chain can start.
    pub(crate) fn origin(self, term: u64, index: u64) -> Signed {
        let numbers = [term, index].map(u64::to_le_bytes);
        let hash =
            sha256(&[b"MatrixAI/chain-origin/v1", self.scope, numbers.as_flattened()]).to_vec();
        Signed { position: Position { term, index, hash }, by: Signature::default() }
    }
}

/// Returns the position of an entry that follows `parent`.
pub(crate) fn extend(parent: &Position, entry: &Entry, is_barrier: bool) -> Position {
    let numbers = [entry.term, entry.index, entry.entry_type as u64, is_barrier.into()];
    let numbers = numbers.map(u64::to_le_bytes);
    let hash = sha256(&[b"MatrixAI/chain/v1", &parent.hash, numbers.as_flattened(), &entry.data]);
    Position { term: entry.term, index: entry.index, hash: hash.to_vec() }
}

impl Evidence {
    /// Returns the id of the accused node.
    pub const fn accused(&self) -> u64 {
        self.first.by.voter
    }

    /// Returns the term and the index for which the accused has sealed two entries.
    pub const fn place(&self) -> (u64, u64) {
        self.first.position.recency()
    }

    /// Returns whether the evidence proves that the owner of this key has equivocated in a scope.
    pub fn convicts(&self, key: &[u8], scope: &Sha256Digest, keyring: &dyn Keyring) -> bool {
        let (notary, first, second) = (Notary { scope, keyring }, &self.first, &self.second);
        let is_signed = |link: &Signed| {
            keyring.verify(key, &notary.digest(Statement::Sealed(&link.position)), &link.by.bytes)
        };
        first.position.recency() == second.position.recency()
            && first.position.hash != second.position.hash
            && is_signed(first)
            && is_signed(second)
    }

    /// Serialises the evidence.
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    /// Parses the result of [`Evidence::to_bytes`], without verifying it.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }
}
