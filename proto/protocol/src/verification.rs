//! The proof of inference (§2.11): commitments to answers, and the sample that is checked.
//!
//! A machine commits to two hashes of each answer. The *result* covers what the buyer receives. The
//! *witness* covers values that exist only during the computation, and stays secret behind a *seal*.
//! A verifier can therefore read the answer, which makes its work cheap, and still cannot confirm
//! it without doing that work.

use crate::{Hash, inclusion, philox::Draw, sha256, spec::E6};
use serde::{Deserialize, Serialize};

/// The maximum number of answers that one machine computes at the same time.
pub const AT_ONCE_MAX: u32 = 256;
/// The longest time for which a check may wait for an eligible machine, in seconds.
pub const VERIFIER_WAIT_S_MAX: u32 = 3_600;

/// The terms on which a job's answers are checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerificationTerms {
    /// The probability with which the beacon samples each reported answer, in millionths.
    pub share_e6: u32,
    /// The number of tasks that a machine computes together, which is the size of the smallest
    /// lease.
    pub at_once: u32,
    /// The time after which a check for which no machine is eligible is given up, in seconds.
    pub verifier_wait_s: u32,
}

impl VerificationTerms {
    /// Returns whether all terms are within their limits.
    #[must_use]
    pub const fn is_valid(&self) -> bool {
        self.share_e6 <= E6
            && self.at_once >= 1
            && self.at_once <= AT_ONCE_MAX
            && self.verifier_wait_s <= VERIFIER_WAIT_S_MAX
    }
}

/// The two hashes that only a machine that has computed an answer knows together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AnswerOpening {
    /// The hash of the answer.
    pub result: Hash,
    /// The hash of the model, the request and the logits or inner activations.
    pub witness: Hash,
}

impl AnswerOpening {
    /// Returns a machine's seal on the witness. The machine's ID keeps another machine from
    /// presenting the seal as its own.
    #[must_use]
    pub fn seal(&self, machine: &[u8; 20]) -> Hash {
        sha256(&[b"MatrixAI/answer/seal/v1", machine, &self.witness])
    }

    /// Returns a machine's commitment to this answer of a task.
    #[must_use]
    pub fn leaf(&self, machine: &[u8; 20], task: u32) -> Hash {
        answer_leaf(task, &self.result, &self.seal(machine))
    }
}

/// Returns the Merkle leaf of a task's answer.
#[must_use]
pub fn answer_leaf(task: u32, result: &Hash, seal: &Hash) -> Hash {
    sha256(&[&[0], b"MatrixAI/answer/leaf/v1", &task.to_le_bytes(), result, seal])
}

/// A machine's commitment to the answers of consecutive tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnswerCommitment {
    /// The ID of the machine that computed the answers.
    pub prover: [u8; 20],
    /// The first task, which is 0 for an answer that was sent over a stream.
    pub first: u32,
    /// The number of tasks.
    pub count: u32,
    /// The Merkle root over the answers' leaves.
    pub root: Hash,
    /// The artifact from which a verifier works: the task records of a report, or all inputs of an
    /// answer that was sent over a stream.
    pub evidence: Hash,
}

impl AnswerCommitment {
    /// Returns whether the commitment contains this answer of a task, given the leaf's audit path.
    #[must_use]
    pub fn is_opened_by(&self, task: u32, opening: &AnswerOpening, path: &[Hash]) -> bool {
        let (leaf, count) = (opening.leaf(&self.prover, task), self.count.into());
        let position = task.checked_sub(self.first);
        position.and_then(|at| inclusion::root(&leaf, at.into(), count, path)) == Some(self.root)
    }

    /// Returns the hash that a machine signs for an answer that it sends over a stream.
    #[must_use]
    pub fn statement(&self, cluster: &Hash, job: &[u8; 20]) -> Hash {
        sha256(&[b"MatrixAI/answer/receipt/v1", cluster, job, &self.root, &self.evidence])
    }

    /// Draws the tasks to check, in ascending order, from a beacon value that followed the
    /// commitment. Every task is drawn with a probability of at least the share, so m false answers
    /// all escape with a probability of at most (1 − share)^m.
    ///
    /// The size of the sample is its expected value, rounded at random, and at least `least`.
    #[must_use]
    pub fn sample(&self, beacon: &Hash, share_e6: u32, least: u32) -> Vec<u32> {
        let seed = sha256(&[b"MatrixAI/answer/sample/v1", beacon, &self.root]);
        let (mut draw, count) = (Draw::new(&seed, 0), u64::from(self.count));
        let size = (count * u64::from(share_e6) + draw.below(E6.into())) / u64::from(E6);
        let size = size.max(least.into()).min(count) as usize;
        let positions = draw.draw_distinct(count, size).into_iter();
        let mut tasks: Vec<u32> =
            positions.map(|at| self.first.saturating_add(at as u32)).collect();
        tasks.sort_unstable();
        tasks
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inclusion::MerkleTree;

    const PROVER: [u8; 20] = [7; 20];

    fn commitment(root: Hash) -> AnswerCommitment {
        AnswerCommitment { prover: PROVER, first: 40, count: 5, root, evidence: [0; 32] }
    }

    #[test]
    fn only_the_true_hashes_of_the_same_task_and_machine_open_a_commitment() {
        let opening = |n: u8| AnswerOpening { result: [n; 32], witness: [n + 100; 32] };
        let leaves = (40..45).map(|task| opening(task).leaf(&PROVER, task.into()));
        let tree = MerkleTree::new(leaves.collect());
        let (committed, path) = (commitment(tree.root()), tree.path(2));
        assert!(committed.is_opened_by(42, &opening(42), &path));
        for wrong in [
            AnswerOpening { result: [0; 32], ..opening(42) },
            AnswerOpening { witness: opening(42).seal(&PROVER), ..opening(42) },
        ] {
            assert!(!committed.is_opened_by(42, &wrong, &path));
        }
        assert!([2, 43, 45].iter().all(|task| !committed.is_opened_by(*task, &opening(42), &path)));
        let copied = AnswerCommitment { prover: [8; 20], ..committed };
        assert!(!copied.is_opened_by(42, &opening(42), &path));
    }

    #[test]
    fn every_task_is_sampled_with_the_stated_probability() {
        let (committed, mut counts) = (commitment([1; 32]), [0u32; 5]);
        for round in 0..20_000u32 {
            for task in committed.sample(&sha256(&[&round.to_le_bytes()]), 50_000, 0) {
                counts[task as usize - 40] += 1;
            }
        }
        // The standard deviation of each count is 31.
        assert!(counts.iter().all(|count| count.abs_diff(1_000) < 130), "{counts:?}");
        assert_eq!(committed.sample(&[0; 32], 0, 1).len(), 1);
        assert_eq!(committed.sample(&[0; 32], E6, 0), [40, 41, 42, 43, 44]);
    }
}
