//! Compares the coordinators' attestations of each epoch with the replay. Votes are counted from
//! the signed attestations themselves, because a tampered log could also falsify the tally in the
//! state.

use super::{Discrepancy, DiscrepancyKind};
use crate::{
    archive::{ArchiveHasher, ArchiveHead},
    state_machine::{Owner, StateMachine},
};
use matrixai_proto::v1::AttestRoot;
use matrixai_protocol::Hash;
use matrixai_state::ids::{Key, NodeId};
use std::collections::BTreeMap;

/// The maximum number of epochs awaiting a majority of attestations. Nodes attest only the newest
/// epoch, so some epochs never get one.
const UNDECIDED_MAX: usize = 16;

/// The values that the replay computed for one epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplayedEpoch {
    /// The index of the epoch's first entry.
    pub first: u64,
    /// The index of the entry that closed the epoch.
    pub index: u64,
    /// The state root after the closing entry.
    pub root: Hash,
    /// The hash of the epoch's archive file, if the previous file's hash is known.
    pub segment: Option<Hash>,
    /// The voting coordinators at the time the epoch closed. Only their attestations count.
    pub voters: Vec<NodeId>,
}

/// One node's attestation of an epoch: the closing index, the state root and the archive file's
/// hash.
type Vote = (u64, Hash, Option<Hash>);

/// Tracks the replayed epochs that a majority of coordinators has not yet confirmed with signed
/// attestations.
#[derive(Debug)]
pub struct AttestationChecker {
    hasher: ArchiveHasher,
    /// Whether the hash of the previous archive file is known.
    chained: bool,
    replayed: BTreeMap<u64, ReplayedEpoch>,
    votes: BTreeMap<u64, BTreeMap<NodeId, Vote>>,
    closed: u64,
    /// The first epoch that the audit's totals include. Earlier epochs are checked, but not
    /// counted.
    counted_from: u64,
    roots: u64,
    segments: u64,
    last: Option<ArchiveHead>,
}

impl AttestationChecker {
    /// Starts checking after the boundary `head`. `chained` says whether the boundary's hash is
    /// known.
    pub fn starting_after(head: ArchiveHead, chained: bool) -> Self {
        Self {
            hasher: ArchiveHasher::after(head),
            chained,
            replayed: BTreeMap::new(),
            votes: BTreeMap::new(),
            closed: head.epoch,
            counted_from: 0,
            roots: 0,
            segments: 0,
            last: None,
        }
    }

    /// Counts confirmed epochs only from `epoch` onwards.
    pub fn count_from(&mut self, epoch: u64) {
        self.counted_from = epoch;
    }

    /// Returns the boundary at which the current archive file starts, and whether its hash is
    /// known.
    pub fn current_boundary(&self) -> (ArchiveHead, bool) {
        (self.hasher.before(), self.chained)
    }

    /// Adds a log entry's hash to the hash of the current archive file.
    pub fn on_entry(&mut self, index: u64, hash: &Hash) {
        self.hasher.push(index, hash);
    }

    /// Records that the last entry closed `epoch`. `state` is the state after that entry.
    pub fn closed(&mut self, epoch: u64, state: &mut StateMachine) {
        let head = self.hasher.sealed().head;
        let first = self.hasher.before().index + 1;
        let (root, voters) = (state.root(), state.voters());
        let segment = self.chained.then_some(head.hash);
        self.replayed
            .insert(epoch, ReplayedEpoch { first, index: head.index, root, segment, voters });
        self.hasher = ArchiveHasher::after(head);
        self.closed = epoch;
        while self.replayed.len() > UNDECIDED_MAX {
            self.replayed.pop_first();
        }
    }

    /// Records the attestations contained in an entry.
    ///
    /// # Errors
    /// Fails if a majority signed values that differ from the replay.
    pub fn on_attestations(
        &mut self,
        index: u64,
        attestations: &[(Key, AttestRoot)],
        state: &mut StateMachine,
    ) -> Result<(), Discrepancy> {
        for (key, attestation) in attestations {
            let Owner::Node(node) = state.owner(key) else { continue };
            let node = NodeId(node);
            let Ok(root) = attestation.root.as_slice().try_into() else { continue };
            let segment = attestation.segment.as_slice().try_into().ok();
            let votes = self.votes.entry(attestation.epoch).or_default();
            let vote = votes.entry(node).or_insert((attestation.index, root, segment));
            vote.2 = vote.2.or(segment);
        }
        if attestations.is_empty() {
            return Ok(());
        }
        let epochs: Vec<u64> = self.votes.keys().copied().collect();
        for epoch in epochs {
            self.decide(index, epoch, state, false)?;
        }
        while self.votes.len() > UNDECIDED_MAX {
            self.votes.pop_first();
        }
        Ok(())
    }

    /// Decides the remaining epochs at the end of the log, without waiting for further
    /// attestations.
    ///
    /// # Errors
    /// Fails like [`AttestationChecker::on_attestations`].
    pub fn finish(&mut self, state: &mut StateMachine) -> Result<(), Discrepancy> {
        let epochs: Vec<u64> = self.votes.keys().copied().collect();
        epochs
            .into_iter()
            .try_for_each(|epoch| self.decide(state.state().index(), epoch, state, true))
    }

    /// Returns the numbers of epochs whose state root and whose archive hash a majority confirmed.
    pub fn confirmed(&self) -> (u64, u64) {
        (self.roots, self.segments)
    }

    /// Returns the last epoch boundary that a majority has attested.
    pub fn last_attested(&self) -> Option<ArchiveHead> {
        self.last
    }

    /// Compares an epoch with the replay once a majority has signed it. The archive hash is
    /// compared first, because a tampered log would explain a different state. The root comparison
    /// therefore waits for a majority on the archive hash, for at most two more epochs.
    fn decide(
        &mut self,
        at: u64,
        epoch: u64,
        state: &mut StateMachine,
        at_end: bool,
    ) -> Result<(), Discrepancy> {
        let voters = self
            .replayed
            .get(&epoch)
            .map_or_else(|| state.voters(), |replayed| replayed.voters.clone());
        let half = voters.len() / 2;
        let votes = self.votes.get(&epoch).into_iter().flatten();
        let votes = votes.filter(|(node, _)| voters.contains(node)).map(|(_, vote)| vote);
        let (mut closings, mut segments): (BTreeMap<(u64, Hash), usize>, BTreeMap<Hash, usize>) =
            Default::default();
        for (index, root, segment) in votes {
            *closings.entry((*index, *root)).or_default() += 1;
            if let Some(segment) = segment {
                *segments.entry(*segment).or_default() += 1;
            }
        }
        let Some(((index, root), _)) = closings.into_iter().find(|(_, votes)| *votes > half) else {
            return Ok(());
        };
        let segment =
            segments.into_iter().find(|(_, votes)| *votes > half).map(|(segment, _)| segment);
        let Some(replayed) = self.replayed.get(&epoch).cloned() else {
            return self.unclosed(at, epoch, index);
        };
        let range = (replayed.first, replayed.index);
        if replayed.index != index {
            let expected =
                format!("epoch {epoch} to close with entry {index}, as a majority signed");
            let found = format!("entry {}", replayed.index);
            return Err(Discrepancy::entries(range, DiscrepancyKind::Segment, expected, found));
        }
        let differs = |what, expected: Hash, found: Hash| {
            let expected =
                format!("{} for epoch {epoch}, as a majority signed", hex::encode(expected));
            Err(Discrepancy::entries(range, what, expected, hex::encode(found)))
        };
        if let (Some(expected), Some(found)) = (segment, replayed.segment)
            && expected != found
        {
            return differs(DiscrepancyKind::Segment, expected, found);
        }
        if segment.is_none() && replayed.root != root && epoch + 2 > self.closed && !at_end {
            return Ok(());
        }
        if replayed.root != root {
            return differs(DiscrepancyKind::Root, root, replayed.root);
        }
        if segment.is_none() && epoch + 2 > self.closed && !at_end {
            return Ok(());
        }
        self.confirm(epoch, index, segment, &replayed);
        Ok(())
    }

    fn confirm(&mut self, epoch: u64, index: u64, segment: Option<Hash>, replayed: &ReplayedEpoch) {
        self.replayed.remove(&epoch);
        self.votes.remove(&epoch);
        let counts = epoch >= self.counted_from;
        self.roots += u64::from(counts);
        if let Some(segment) = segment {
            self.segments += u64::from(counts && replayed.segment.is_some());
            self.last = Some(ArchiveHead { epoch, index, hash: segment });
            if !self.chained && self.hasher.before().epoch == epoch {
                self.hasher.chain_to(segment);
                self.chained = true;
            }
        }
    }

    /// Handles a majority's attestation of an epoch that is not pending in the replay.
    fn unclosed(&mut self, at: u64, epoch: u64, index: u64) -> Result<(), Discrepancy> {
        // The epoch was already decided, or closed before the start of the audit.
        if epoch <= self.closed {
            self.votes.remove(&epoch);
            return Ok(());
        }
        let first = self.hasher.before().index + 1;
        let expected = format!("epoch {epoch} to close with entry {index}, as a majority signed");
        Err(Discrepancy::entries(
            (first, at),
            DiscrepancyKind::Segment,
            expected,
            format!("the epoch still open after entry {at}"),
        ))
    }
}
