//! Attestations of closed epochs. Each node computes the state root at the epoch's close (off the
//! apply thread) and the hash of the epoch's archive file, and signs both into the log. A node that
//! disagrees with a majority stops with an error, because everything that it serves would be wrong.
//!
//! The archive file is normally sealed just after the root is computed. If a slow or full disk
//! delays it, the root is attested alone and the attestation is completed later.

use matrixai_proto::v1::AttestRoot;
use matrixai_state::{
    State,
    ids::{Hash, NodeId},
    roots::EpochAttestation,
};
use std::collections::BTreeMap;

/// The delay before an attestation that has not reached the log is resent.
const RESEND_MS: u64 = 2_000;
/// The time that an attestation waits for the archive file's hash before the root is sent alone.
const SEGMENT_WAIT_MS: u64 = 500;
/// The number of recent epochs retained for comparison, which matches the number that the state
/// keeps.
const EPOCHS_KEPT: usize = 16;

/// The state root and the archive file hash that this coordinator computed for one epoch.
#[derive(Debug, Default)]
struct LocalEpoch {
    index: u64,
    /// The state root and the time at which it was computed.
    root: Option<(Hash, u64)>,
    segment: Option<Hash>,
    sent_at: Option<u64>,
}

/// The state roots and archive hashes that this node has computed for recent epochs.
#[derive(Debug)]
pub(super) struct EpochAttestations {
    me: u64,
    own: BTreeMap<u64, LocalEpoch>,
}

impl EpochAttestations {
    pub(super) fn new(me: u64) -> Self {
        Self { me, own: BTreeMap::new() }
    }

    /// Records a locally computed state root.
    pub(super) fn computed(&mut self, epoch: u64, index: u64, root: Hash, now: u64) {
        self.entry(epoch, index).root = Some((root, now));
    }

    /// Records the hash of a locally sealed archive file.
    pub(super) fn sealed(&mut self, epoch: u64, index: u64, segment: Hash) {
        self.entry(epoch, index).segment = Some(segment);
    }

    /// Returns an epoch's record and marks it to be attested again as soon as possible.
    fn entry(&mut self, epoch: u64, index: u64) -> &mut LocalEpoch {
        let oldest = self
            .own
            .keys()
            .next_back()
            .map_or(0, |newest| newest.saturating_sub(EPOCHS_KEPT as u64));
        self.own.retain(|epoch, _| *epoch > oldest);
        let own = self.own.entry(epoch).or_default();
        (own.index, own.sent_at) = (index, None);
        own
    }

    /// Marks all attestations for resending, because the new leader may not have received them.
    pub(super) fn leader_changed(&mut self) {
        self.own.values_mut().for_each(|own| own.sent_at = None);
    }

    /// Returns the attestation of the newest epoch that is incomplete in the log, unless it was
    /// sent recently.
    pub(super) fn due(&mut self, state: &State, now: u64) -> Option<AttestRoot> {
        let me = NodeId(self.me);
        self.own.iter_mut().rev().find_map(|(epoch, own)| {
            let (root, since) = own.root?;
            if own.sent_at.is_some_and(|at| now.saturating_sub(at) < RESEND_MS) {
                return None;
            }
            let row = state.epochs().find(|row| row.epoch == *epoch)?;
            let attestation = row.attested.iter().find(|attestation| attestation.node == me);
            let waits = own.segment.is_none() && now.saturating_sub(since) < SEGMENT_WAIT_MS;
            let lacks = attestation
                .is_none_or(|attestation| attestation.segment.is_none() && own.segment.is_some());
            if waits || !lacks {
                return None;
            }
            own.sent_at = Some(now);
            let segment = own.segment.map(Vec::from).unwrap_or_default();
            Some(AttestRoot { epoch: *epoch, index: own.index, root: root.to_vec(), segment })
        })
    }

    /// Returns the reason that this node must stop, if a majority attested a different state root
    /// or log hash.
    pub(super) fn diverged(&self, state: &State) -> Option<String> {
        state.epochs().find_map(|row| {
            let own = self.own.get(&row.epoch)?;
            // Checking that no attestation disagrees is cheaper than counting votes, and is the
            // normal case.
            let other = |theirs: Hash, own: Option<Hash>| own.is_some_and(|own| own != theirs);
            let contradicts = |attestation: &EpochAttestation| {
                let root = own.root.map(|(root, _)| root);
                other(attestation.root, root)
                    || attestation.segment.is_some_and(|segment| other(segment, own.segment))
            };
            if !row.attested.iter().any(contradicts) {
                return None;
            }
            let differs = |theirs: Option<Hash>, own: Option<Hash>| {
                let (theirs, own) = (theirs?, own?);
                (theirs != own).then_some((theirs, own))
            };
            let root = differs(row.root(), own.root.map(|(root, _)| root))
                .map(|hashes| ("state", "root", hashes));
            let log = || differs(row.segment(), own.segment).map(|hashes| ("log", "hash", hashes));
            let (what, name, (theirs, own_hash)) = root.or_else(log)?;
            Some(format!(
                "the {what} of this coordinator differs from the quorum's: at log entry {} (epoch \
                 {}) its {name} is {}, a majority's is {}; replace this coordinator",
                own.index,
                row.epoch,
                hex::encode(own_hash),
                hex::encode(theirs)
            ))
        })
    }
}
