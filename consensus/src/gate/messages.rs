//! The encodings of the gate: what it adds to entries and to Raft's messages, and what it stores.

use prost::Message as _;
use raft::eraftpb::Entry;
use std::collections::BTreeMap;

/// The prefix that distinguishes a seal from the caller's context in an entry.
const SEAL_PREFIX: &[u8] = b"\xffseal";
/// The maximum size of a seal in bytes, which fits two signatures of each of 64 members.
pub(crate) const SEAL_BYTES_MAX: usize = 16 << 10;

/// A node's public key.
pub type Key = Vec<u8>;

/// The voters whose signatures count, and the number of dishonest ones among them that is tolerated.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Committee {
    #[prost(btree_map = "uint64, bytes", tag = "1")]
    pub voters: BTreeMap<u64, Key>,
    #[prost(uint32, tag = "2")]
    pub tolerates: u32,
}

impl Committee {
    /// Returns the size of a quorum. Any two quorums share an honest voter.
    pub fn quorum(&self) -> usize {
        self.voters.len().saturating_add(self.tolerates as usize) / 2 + 1
    }

    /// Returns the smallest number of voters that includes an honest one.
    pub const fn one_honest(&self) -> usize {
        (self.tolerates as usize).saturating_add(1)
    }

    /// Returns whether the committee tolerates a dishonest voter, and is large enough for that.
    pub fn is_tolerant(&self) -> bool {
        self.tolerates > 0 && self.voters.len() > (self.tolerates as usize).saturating_mul(3)
    }
}

/// An entry's place in the log, and the hash of the whole log up to it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Position {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
    #[prost(bytes = "vec", tag = "3")]
    pub hash: Vec<u8>,
}

impl Position {
    /// Returns the key by which Raft compares two logs.
    pub(crate) const fn recency(&self) -> (u64, u64) {
        (self.term, self.index)
    }
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Signature {
    #[prost(uint64, tag = "1")]
    pub(crate) voter: u64,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) bytes: Vec<u8>,
}

/// A position with one node's signature. The position before a log's first seal has no signer.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Signed {
    #[prost(message, required, tag = "1")]
    pub(crate) position: Position,
    #[prost(message, required, tag = "2")]
    pub(crate) by: Signature,
}

/// Two seals of one leader for the same term and index, which no honest leader makes.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Evidence {
    #[prost(message, required, tag = "1")]
    pub(crate) first: Signed,
    #[prost(message, required, tag = "2")]
    pub(crate) second: Signed,
}

/// The votes that made a node the leader of a term.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Election {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) leader: u64,
    /// The last entry that the candidate had.
    #[prost(message, required, tag = "3")]
    pub(crate) head: Position,
    #[prost(message, repeated, tag = "4")]
    pub(crate) votes: Vec<Signature>,
}

/// The proof that a term has begun.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct TermProof {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) candidate: u64,
    /// The pre-votes of a quorum, or that of the previous leader if it has handed over.
    #[prost(message, repeated, tag = "3")]
    pub(crate) pre_votes: Vec<Signature>,
    /// The election of this term, or that of the leader that has handed over.
    #[prost(message, optional, tag = "4")]
    pub(crate) election: Option<Election>,
}

/// A leader's signature on an entry, which is stored as the entry's context.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Seal {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) hash: Vec<u8>,
    #[prost(message, required, tag = "2")]
    pub(crate) by: Signature,
    /// The leader's election, in the first entry of its term.
    #[prost(message, optional, tag = "3")]
    pub(crate) election: Option<Election>,
    #[prost(bool, tag = "4")]
    pub(crate) is_barrier: bool,
    /// In a barrier, the certificate of the entry before it. A node that catches up needs it, because
    /// the voters of that time may be gone.
    #[prost(message, repeated, tag = "5")]
    pub(crate) certificate: Vec<Signature>,
}

impl Seal {
    pub(crate) fn is_in(context: &[u8]) -> bool {
        context.starts_with(SEAL_PREFIX)
    }

    pub(crate) fn of(entry: &Entry) -> Option<Self> {
        Self::decode(entry.context.strip_prefix(SEAL_PREFIX)?).ok()
    }

    pub(crate) fn to_context(&self) -> Vec<u8> {
        [SEAL_PREFIX, &self.encode_to_vec()].concat()
    }

    pub(crate) fn link(&self, entry: &Entry) -> Signed {
        let position = Position { term: entry.term, index: entry.index, hash: self.hash.clone() };
        Signed { position, by: self.by.clone() }
    }
}

/// The committee of a sealed log.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Chain {
    /// The index of the first barrier, or 0 if the log was sealed from its start.
    #[prost(uint64, tag = "1")]
    pub(crate) start: u64,
    /// The committee after the last entry.
    #[prost(message, required, tag = "2")]
    pub(crate) committee: Committee,
    /// The index of the newest barrier, and the committee before it. Earlier barriers are certified.
    #[prost(uint64, tag = "3")]
    pub(crate) barrier: u64,
    #[prost(message, optional, tag = "4")]
    pub(crate) previous: Option<Committee>,
}

impl Chain {
    /// Returns whether the newest barrier has removed a voter. The remaining ones can then certify it alone, because
    /// the removed one may never get it.
    pub(crate) fn has_shrunk(&self) -> bool {
        self.previous
            .as_ref()
            .is_some_and(|previous| previous.voters.len() > self.committee.voters.len())
    }

    /// Returns the chain of the log up to an entry that is not before the last but one barrier.
    pub(crate) fn through(&self, index: u64) -> Option<Self> {
        let committee = match &self.previous {
            _ if index < self.start => return None,
            Some(previous) if index < self.barrier => previous.clone(),
            _ => return Some(self.clone()),
        };
        Some(Self { start: self.start, committee, barrier: 0, previous: None })
    }
}

/// The position from which a log continues after a snapshot.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Anchor {
    #[prost(message, required, tag = "1")]
    pub(crate) link: Signed,
    #[prost(message, required, tag = "2")]
    pub(crate) committee: Committee,
    /// The signatures of the voters that have taken the same snapshot.
    #[prost(message, repeated, tag = "3")]
    pub(crate) vouchers: Vec<Signature>,
}

/// A node's status, which it sends to all other members. The transport authenticates the sender, so only
/// the statements that are passed on need signatures.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Report {
    /// The last entry on its disk, if that entry belongs to its current term.
    #[prost(message, optional, tag = "1")]
    pub(crate) stored: Option<Position>,
    /// Its newest share of a certificate.
    #[prost(message, optional, tag = "2")]
    pub(crate) finality: Option<Signed>,
    /// The leader that it wants to depose, or 0.
    #[prost(uint64, tag = "3")]
    pub(crate) complaint: u64,
    /// Its signature on its newest snapshot.
    #[prost(message, optional, tag = "4")]
    pub(crate) voucher: Option<Signed>,
    /// From a leader, the index at which all voters are to take a snapshot, or 0.
    #[prost(uint64, tag = "5")]
    pub(crate) snapshot_at: u64,
    #[prost(message, repeated, tag = "6")]
    pub(crate) evidence: Vec<Evidence>,
    /// The shares of its newest certificate, in a periodic report. A dishonest voter may have sent its own share
    /// to only some nodes.
    #[prost(message, repeated, tag = "7")]
    pub(crate) certificate: Vec<Signed>,
    /// The index of the last snapshot that it has refused because it knows too few of the vouchers, or 0.
    #[prost(uint64, tag = "8")]
    pub(crate) refused_snapshot: u64,
}

/// The gate's addition to one of Raft's messages, or a report that travels alone.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Justification {
    #[prost(message, optional, tag = "1")]
    pub(crate) term: Option<TermProof>,
    /// The entry before an append's entries, or a candidate's last entry.
    #[prost(message, optional, tag = "2")]
    pub(crate) link: Option<Signed>,
    /// The signature of a vote, a pre-vote or a handover.
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) vote: Vec<u8>,
    /// The elections of the terms after an append's previous entry, which justify truncations.
    #[prost(message, repeated, tag = "4")]
    pub(crate) elections: Vec<Election>,
    #[prost(message, optional, tag = "5")]
    pub(crate) anchor: Option<Anchor>,
    #[prost(message, optional, tag = "6")]
    pub(crate) report: Option<Report>,
}

/// The gate's durable state. It is written atomically with the entries and the vote that it refers to.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Record {
    #[prost(message, optional, tag = "1")]
    pub(crate) chain: Option<Chain>,
    /// The entry before the first one in the log.
    #[prost(message, optional, tag = "2")]
    pub(crate) base: Option<Signed>,
    /// The snapshot that is being fetched. A restart may find it installed before the log is.
    #[prost(message, optional, tag = "3")]
    pub(crate) offered: Option<Anchor>,
    #[prost(message, optional, tag = "4")]
    pub(crate) term: Option<TermProof>,
    /// This node's newest vote, without signatures. It votes for one head per term.
    #[prost(message, optional, tag = "5")]
    pub(crate) vote: Option<Election>,
    /// The last position that this node has signed as final.
    #[prost(message, optional, tag = "6")]
    pub(crate) signed: Option<Position>,
    #[prost(uint64, tag = "7")]
    pub(crate) certified: u64,
    #[prost(message, repeated, tag = "8")]
    pub(crate) evidence: Vec<Evidence>,
    /// The shares with which the index `certified` was reached.
    #[prost(message, repeated, tag = "9")]
    pub(crate) certificate: Vec<Signed>,
}
