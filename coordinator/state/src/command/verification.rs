//! The commands that request and report checks of answers.

use crate::ids::{Hash, JobId};
use matrixai_protocol::verification::{AnswerCommitment, AnswerOpening};

/// Asks for a check of an answer that a machine has sent to the signer over a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SampleAnswer {
    /// The serving job.
    pub job: JobId,
    /// The machine's commitment to the answer.
    pub commitment: AnswerCommitment,
    /// The machine's signature on the commitment's statement.
    pub signature: [u8; 64],
    /// The memory that a verifier needs, in bytes.
    pub memory_bytes: u64,
}

/// Reports the check of an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnswerChecked {
    /// The inference job.
    pub job: JobId,
    /// The number of the check within the job.
    pub check: u32,
    /// The fencing token of the verifier's election.
    pub attempt: u32,
    /// The verifier's finding.
    pub finding: AnswerFinding,
    /// The claimed CPU time of the check, in microseconds.
    pub cpu_us: u64,
}

/// The result of recomputing an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AnswerFinding {
    /// The verifier reveals its hashes, with the audit path of the answer's leaf.
    Opened(AnswerOpening, Vec<Hash>),
    /// The verifier has other hashes than the prover, and commits to them with its own leaf.
    Differs(Hash),
    /// The coordinators do not have the evidence.
    Missing,
    /// The verifier cannot do the check.
    Failed,
}
