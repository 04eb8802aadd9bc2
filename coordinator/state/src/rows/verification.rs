//! Stored rows of the checks of inference jobs' answers.

use crate::ids::{Hash, MachineId};
use matrixai_protocol::verification::{AnswerCommitment, VerificationTerms};
use serde::{Deserialize, Serialize};

/// The terms and the totals of an inference job's checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerificationRow {
    /// The terms, as submitted.
    pub terms: VerificationTerms,
    /// Whether the job's machines send their answers over streams instead of reporting them.
    pub is_serving: bool,
    /// The number of checks so far, which is also the number of the next one.
    pub checks: u32,
    /// The number of checks that have no verdict yet.
    pub open: u32,
    /// The number of checks that have confirmed their answer.
    pub equal: u32,
    /// The number of checks that no machine could do.
    pub unchecked: u32,
    /// The total claimed CPU time of the verifiers, in microseconds.
    pub cpu_us: u64,
    /// The ledger time of the job's timer for checks, in ms, or 0 if none is set.
    pub(crate) due_ms: u64,
}

/// The check of one sampled answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnswerCheck {
    /// The commitment that contains the answer.
    pub commitment: AnswerCommitment,
    /// The task whose answer is checked.
    pub task: u32,
    /// The memory that a verifier needs, in bytes.
    pub(crate) memory_bytes: u64,
    /// The beacon value from which verifiers are elected.
    pub(crate) beacon: Hash,
    /// The number of elections so far, which is the fencing token of the current verifier.
    pub(crate) attempt: u32,
    /// The elected machine or, after the verdict, the machine whose finding decided it.
    pub verifier: Option<MachineId>,
    /// The ledger time by which the verifier must report, or else by which one must be found, in
    /// ms.
    pub(crate) due_ms: u64,
    /// The first verifier that contradicted the answer, and its own leaf for the task. For a
    /// verified program, the hash is that of the verifier's task records.
    pub dissent: Option<(MachineId, Hash)>,
    /// The machines that were elected, and were late or reported no usable finding.
    pub(crate) failed: Vec<MachineId>,
    /// The machines that reported the evidence as missing, each of another owner.
    pub(crate) missing: Vec<MachineId>,
    /// The verdict, once there is one.
    pub verdict: Option<CheckVerdict>,
}

impl AnswerCheck {
    /// Returns the machine that computed the answer.
    pub const fn prover(&self) -> MachineId {
        MachineId(self.commitment.prover)
    }

    /// Returns the prover, and the verifiers that have contradicted it or missed its evidence.
    pub(crate) fn involved(&self) -> impl Iterator<Item = MachineId> {
        let dissenter = self.dissent.map(|(machine, _)| machine);
        [self.prover()].into_iter().chain(dissenter).chain(self.missing.iter().copied())
    }
}

/// The end of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckVerdict {
    /// A verifier computed the same answer and witness.
    Equal,
    /// The prover's answers are discarded, because of this check or another one.
    Rejected,
    /// A verifier contradicted the answer or missed its evidence, and no third owner decided.
    Disputed,
    /// No machine could do the check.
    Unchecked,
}

impl CheckVerdict {
    /// Returns the name of this verdict as it appears in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Equal => "equal",
            Self::Rejected => "rejected",
            Self::Disputed => "disputed",
            Self::Unchecked => "unchecked",
        }
    }
}

/// The standing of a machine that has had an answer sampled in a job, or was convicted in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProverStanding {
    /// Nothing speaks against the machine's answers.
    Sampled,
    /// One of the machine's answers stayed disputed.
    Disputed,
    /// The machine was convicted or withheld its evidence, and gets no more of the job.
    Rejected,
}
