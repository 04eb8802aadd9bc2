//! The record of who computed what in each step, and the commitments that are derived from it.
//!
//! A machine's commitment for a segment is a Merkle root with one leaf per step. A leaf binds the
//! public *claim* of the machine's shares (their examples, loss and integer sum) and their *seals*.
//! A seal is the hash of a share's *trace*, which can be computed only from the unrounded gradients
//! of its examples. Those never leave a machine, so a verifier that presents the trace proves that
//! it has recomputed the share.

use super::{EXAMPLE_LOSS_MAX, SHARES_PER_STEP_MAX};
use crate::{
    Hash, Sha256,
    inclusion::{self, MerkleTree},
    language::{LanguageSpec, ObjectiveTally, is_unanswered},
    sha256,
};
use std::collections::{BTreeMap, BTreeSet};

/// The description of one machine's sum over some examples of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareRecord {
    /// The id of the machine that computed the share.
    pub machine: [u8; 20],
    /// The positions of the share's examples in the batch, in ascending order.
    pub examples: Vec<u32>,
    /// The examples' part of the batch's mean loss, in [`super::LOSS_UNITS`] per nat.
    pub loss: u64,
    /// The hash of the integer sum of the examples' gradients.
    pub sum: Hash,
    /// The [`seal`] of the share's [`trace`].
    pub seal: Hash,
    /// The work and the results of the examples in DPO and GRPO.
    pub tally: ObjectiveTally,
    /// If the buyer supplies the rewards, the entry with which each example was computed, in order.
    /// Verifiers use these entries, so it does not matter which others the buyer has signed.
    pub rewards: Vec<u8>,
}

/// The shares from which a step's total was summed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepRecord {
    /// The step's number, counted from 0.
    pub step: u32,
    /// The shares in the order in which the aggregator accepted them.
    pub shares: Vec<ShareRecord>,
    /// The hash of the integer total.
    pub total: Hash,
    /// The time during which a group has waited for the buyer's rewards, as the aggregator measured it.
    pub waited_ms: u32,
}

/// One machine's work in a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contribution {
    /// The machine's id.
    pub machine: [u8; 20],
    /// The Merkle root over the machine's shares in each step of the segment.
    pub commitment: Hash,
    /// The number of examples in those shares.
    pub examples: u32,
    /// The number of input tokens in those examples.
    pub tokens: u64,
}

/// A verifier's result for one machine's shares in one step, and its position in the commitment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareOpening {
    /// The hash of the shares' examples, losses and sums, as the verifier computed them.
    pub claim: Hash,
    /// The trace of each share, as the verifier computed it.
    pub traces: Vec<Hash>,
    /// The audit path from the step's leaf to the commitment.
    pub path: Vec<Hash>,
}

/// Returns the trace of a share from the digests of its examples, in ascending order of position.
#[must_use]
pub fn trace<'a>(salt: &Hash, digests: impl IntoIterator<Item = &'a Hash>) -> Hash {
    let mut hasher = Sha256::with_prefix(b"MatrixAI/PoT/trace/v1");
    hasher.update(salt);
    digests.into_iter().for_each(|digest| hasher.update(digest));
    hasher.finish()
}

/// Returns the public commitment to a share's trace.
#[must_use]
pub fn seal(trace: &Hash) -> Hash {
    sha256(&[b"MatrixAI/PoT/seal/v2", trace])
}

impl ShareRecord {
    /// Returns whether the share has distinct, ordered examples of this batch and a possible loss.
    #[must_use]
    pub fn is_valid(&self, batch: u32) -> bool {
        self.examples.is_sorted_by(|a, b| a < b)
            && self.examples.last().is_some_and(|last| *last < batch)
            && self.loss <= EXAMPLE_LOSS_MAX * self.examples.len() as u64
    }

    /// Returns the entry of the example at a position, unless the share lacks that example or does not
    /// have exactly one entry of this size for each of its examples.
    #[must_use]
    pub fn reward_entry(&self, position: u32, entry_bytes: usize) -> Option<&[u8]> {
        let index = self.examples.binary_search(&position).ok()?;
        (self.rewards.len() == self.examples.len() * entry_bytes)
            .then(|| &self.rewards[index * entry_bytes..][..entry_bytes])
    }

    fn hash_claim(&self, hasher: &mut Sha256) {
        hasher.update(&(self.examples.len() as u32).to_le_bytes());
        self.examples.iter().for_each(|example| hasher.update(&example.to_le_bytes()));
        hasher.update(&self.loss.to_le_bytes());
        hasher.update(&self.sum);
        if self.tally != ObjectiveTally::default() {
            // No share has this many examples, so a tally cannot be taken for the next share.
            hasher.update(&u32::MAX.to_le_bytes());
            hasher.update(&self.tally.to_bytes());
        }
        if !self.rewards.is_empty() {
            hasher.update(&(u32::MAX - 1).to_le_bytes());
            hasher.update(&sha256(&[&self.rewards]));
        }
    }
}

impl StepRecord {
    /// Returns whether the shares are valid and contain every example of the batch exactly once.
    /// The other methods assume that they do.
    #[must_use]
    pub fn is_valid(&self, batch: u32) -> bool {
        let examples = || self.shares.iter().flat_map(|share| &share.examples);
        let is_within_limit =
            |share: &ShareRecord| self.shares_of(&share.machine).count() <= SHARES_PER_STEP_MAX;
        examples().count() == batch as usize
            && self.shares.iter().all(|share| share.is_valid(batch))
            && examples().collect::<BTreeSet<_>>().len() == batch as usize
            && self.shares.iter().all(is_within_limit)
    }

    /// Returns the batch's mean loss per token before the step, in [`super::LOSS_UNITS`] per nat.
    #[must_use]
    pub fn loss(&self) -> u64 {
        self.shares.iter().map(|share| share.loss).sum()
    }

    /// Returns the sum of the shares' tallies.
    #[must_use]
    pub fn tally(&self) -> ObjectiveTally {
        self.shares.iter().map(|share| share.tally).sum()
    }

    /// Returns the shares that a machine contributed.
    pub fn shares_of(&self, machine: &[u8; 20]) -> impl Iterator<Item = &ShareRecord> {
        self.shares.iter().filter(move |share| share.machine == *machine)
    }

    /// Returns the hash of the whole record.
    #[must_use]
    pub fn hash(&self) -> Hash {
        let mut hasher = Sha256::with_prefix(b"MatrixAI/PoT/step/v1");
        hasher.update(&self.step.to_le_bytes());
        hasher.update(&self.total);
        for share in &self.shares {
            hasher.update(&share.machine);
            share.hash_claim(&mut hasher);
            hasher.update(&share.seal);
        }
        if self.waited_ms > 0 {
            hasher.update(&self.waited_ms.to_le_bytes());
        }
        hasher.finish()
    }

    fn leaf(&self, machine: &[u8; 20]) -> Hash {
        let seals = self.shares_of(machine).map(|share| share.seal);
        leaf(self.step, &claim(self.shares_of(machine)), seals)
    }
}

impl ShareOpening {
    /// Returns the leaf that the verifier's result gives. Two verifiers agree if their leaves do.
    #[must_use]
    pub fn leaf(&self, step: u32) -> Hash {
        leaf(step, &self.claim, self.traces.iter().map(seal))
    }

    /// Returns whether the result is the one that a commitment has for a step of its segment.
    #[must_use]
    pub fn opens(&self, commitment: &Hash, step: u32, segment: &std::ops::Range<u32>) -> bool {
        let (index, count) = (step.wrapping_sub(segment.start).into(), segment.len() as u64);
        inclusion::root(&self.leaf(step), index, count, &self.path).as_ref() == Some(commitment)
    }
}

/// Returns the hash of a segment's records.
#[must_use]
pub fn record_hash(records: &[StepRecord]) -> Hash {
    let mut hasher = Sha256::with_prefix(b"MatrixAI/PoT/segment/v1");
    records.iter().for_each(|record| hasher.update(&record.hash()));
    hasher.finish()
}

/// Returns the buyer's entries in a segment's records, in order of step and position, and the time for
/// which the steps have waited in ms. Both are empty unless the buyer supplies the rewards. A malformed
/// share's entries are replaced by invalid ones.
///
/// An unanswered group counts as the whole time limit, so an aggregator cannot leave out a group without
/// ending the job.
#[must_use]
pub fn segment_rewards(spec: &LanguageSpec, records: &[StepRecord]) -> (Vec<u8>, u32) {
    let Some(terms) = spec.options.buyer_rewards else { return (Vec::new(), 0) };
    let (entry_bytes, mut entries, mut waited_ms) = (spec.reward_entry_bytes(), Vec::new(), 0u32);
    let invalid = vec![u8::MAX; entry_bytes];
    for record in records {
        let mut by_position = BTreeMap::new();
        for share in &record.shares {
            let entry = |at: &u32| (*at, share.reward_entry(*at, entry_bytes).unwrap_or(&invalid));
            by_position.extend(share.examples.iter().map(entry));
        }
        let has_expired = by_position.values().any(|entry| is_unanswered(entry));
        waited_ms = waited_ms.saturating_add(if has_expired { u32::MAX } else { record.waited_ms });
        entries.extend(by_position.into_values().flatten());
    }
    (entries, waited_ms.min(terms.wait_ms()))
}

/// Returns the work of every machine that has a share in a segment's records, in order of machine
/// id. `tokens` gives the number of input tokens of the example at a step and a position.
#[must_use]
pub fn contributions(
    records: &[StepRecord],
    mut tokens: impl FnMut(u32, u32) -> u64,
) -> Vec<Contribution> {
    contributions_by(records, |step, share| share.examples.iter().map(|at| tokens(step, *at)).sum())
}

/// Works like [`contributions`] for DPO and GRPO, whose shares state their work. An example counts with
/// at most `work_max` tokens, so that a false share cannot make the other members' reports invalid.
#[must_use]
pub fn tallied_contributions(records: &[StepRecord], work_max: u64) -> Vec<Contribution> {
    contributions_by(records, |_, share| {
        share.tally.work.min(work_max * share.examples.len() as u64)
    })
}

fn contributions_by(
    records: &[StepRecord],
    mut tokens: impl FnMut(u32, &ShareRecord) -> u64,
) -> Vec<Contribution> {
    let mut work: BTreeMap<[u8; 20], (u32, u64)> = BTreeMap::new();
    for record in records {
        for share in &record.shares {
            let (examples, total) = work.entry(share.machine).or_default();
            *examples += share.examples.len() as u32;
            *total += tokens(record.step, share);
        }
    }
    let contribution = |(machine, (examples, tokens))| Contribution {
        machine,
        commitment: tree(records, &machine).root(),
        examples,
        tokens,
    };
    work.into_iter().map(contribution).collect()
}

/// Builds a verifier's result for a machine's shares in the record at `index`. `recomputed` holds
/// each of these shares as the verifier computed it, with its trace.
#[must_use]
pub fn opening(
    records: &[StepRecord],
    index: usize,
    machine: &[u8; 20],
    recomputed: &[(ShareRecord, Hash)],
) -> ShareOpening {
    ShareOpening {
        claim: claim(recomputed.iter().map(|(share, _)| share)),
        traces: recomputed.iter().map(|(_, trace)| *trace).collect(),
        path: tree(records, machine).path(index),
    }
}

fn tree(records: &[StepRecord], machine: &[u8; 20]) -> MerkleTree {
    MerkleTree::new(records.iter().map(|record| record.leaf(machine)).collect())
}

fn claim<'a>(shares: impl Iterator<Item = &'a ShareRecord>) -> Hash {
    let mut hasher = Sha256::with_prefix(b"MatrixAI/PoT/claim/v1");
    shares.for_each(|share| share.hash_claim(&mut hasher));
    hasher.finish()
}

fn leaf(step: u32, claim: &Hash, seals: impl Iterator<Item = Hash>) -> Hash {
    // The first byte is the leaf prefix of RFC 6962.
    let mut hasher = Sha256::with_prefix(b"\0share");
    hasher.update(&step.to_le_bytes());
    hasher.update(claim);
    seals.for_each(|seal| hasher.update(&seal));
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROVER: [u8; 20] = [1; 20];
    const TRACE: Hash = [9; 32];

    fn share(machine: u8, examples: &[u32]) -> ShareRecord {
        let (machine, examples) = ([machine; 20], examples.to_vec());
        let tally = ObjectiveTally::default();
        ShareRecord {
            machine,
            examples,
            loss: 5,
            sum: [3; 32],
            seal: seal(&TRACE),
            tally,
            rewards: Vec::new(),
        }
    }

    fn step(step: u32, shares: Vec<ShareRecord>) -> StepRecord {
        StepRecord { step, shares, total: [4; 32], waited_ms: 0 }
    }

    fn records() -> Vec<StepRecord> {
        vec![
            step(10, vec![share(2, &[1]), share(1, &[0, 2])]),
            step(11, vec![share(2, &[0, 1, 2])]),
            step(12, vec![share(1, &[1]), share(2, &[2]), share(1, &[0])]),
        ]
    }

    #[test]
    fn a_record_must_contain_every_example_exactly_once() {
        assert!(records().iter().all(|record| record.is_valid(3)));
        let excessive = ShareRecord { loss: u64::MAX, ..share(1, &[0, 1, 2]) };
        for shares in [
            vec![share(1, &[0, 1])],
            vec![share(1, &[0, 1]), share(2, &[1])],
            vec![share(1, &[0, 1, 3])],
            vec![share(1, &[1, 0, 2])],
            vec![share(1, &[0, 1, 2]), share(2, &[])],
            vec![excessive],
        ] {
            assert!(!step(0, shares.clone()).is_valid(3), "{shares:?}");
        }
    }

    #[test]
    fn contributions_count_each_machines_examples_and_tokens() {
        let work = contributions(&records(), |step, position| u64::from(100 * step + position));
        let counts: Vec<_> = work.iter().map(|one| (one.examples, one.tokens)).collect();
        assert_eq!(counts, [(4, 2002 + 2401), (5, 1001 + 3303 + 1202)]);
    }

    #[test]
    fn the_work_that_a_share_states_is_limited() {
        let mut records = records();
        (records[0].shares[1].tally.work, records[1].shares[0].tally.work) = (17, u64::MAX);
        let work = tallied_contributions(&records, 10);
        assert_eq!([work[0].tokens, work[1].tokens], [17, 30]);
    }

    #[test]
    fn only_a_recomputation_of_the_committed_shares_opens_a_commitment() {
        let records = records();
        let commitment = contributions(&records, |_, _| 1)[0].commitment;
        let opens = |index: usize, change: fn(&mut (ShareRecord, Hash))| {
            let shares = records[index].shares_of(&PROVER).map(|share| (share.clone(), TRACE));
            let mut recomputed: Vec<_> = shares.collect();
            recomputed.last_mut().into_iter().for_each(change);
            let opening = opening(&records, index, &PROVER, &recomputed);
            opening.opens(&commitment, records[index].step, &(10..13))
        };
        assert!((0..3).all(|index| opens(index, |_| {})));
        assert!(!opens(2, |(share, _)| share.sum[0] ^= 1));
        assert!(!opens(2, |(share, _)| share.loss += 1));
        assert!(!opens(2, |(share, _)| share.tally.work += 1));
        assert!(!opens(2, |(share, _)| share.rewards.push(0)));
        // A verifier that copies the public record knows the seal, but not the trace.
        assert!(!opens(2, |(share, trace)| *trace = share.seal));
        assert!(!opening(&records, 0, &PROVER, &[]).opens(&commitment, 10, &(10..13)));
    }
}
