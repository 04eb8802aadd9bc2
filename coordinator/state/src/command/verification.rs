//! The commands that request and report checks of answers and of verified programs.

use crate::ids::{Hash, JobId};
use matrixai_protocol::verification::{AnswerCommitment, AnswerOpening};
use serde::{Deserialize, Serialize};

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
    /// The verifier has rerun a program's task, and stored its record in this artifact.
    Stored(Hash),
    /// The coordinators do not have the evidence.
    Missing,
    /// The verifier cannot do the check.
    Failed,
}

/// Reports a coordinator's comparison of a rerun with the earlier results of the same task. A
/// majority of equal reports decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RerunCompared {
    /// The verified program.
    pub job: JobId,
    /// The number of the check within the job.
    pub check: u32,
    /// The fencing token of the rerun.
    pub attempt: u32,
    /// The coordinator's finding.
    pub finding: RerunFinding,
    /// The fuel that the rerun used.
    pub fuel: u64,
}

/// The relation of a rerun to the original result, and to an earlier rerun that differed from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RerunFinding {
    /// The rerun equals the original, and differs from the earlier rerun if there is one.
    Confirms,
    /// The rerun equals only the earlier rerun.
    ConfirmsDissent,
    /// The rerun is within the tolerance of both.
    ConfirmsBoth,
    /// The rerun equals neither.
    Differs,
    /// The original records are missing, or do not match their report.
    BadOriginal,
    /// The rerun's record is missing, or belongs to another task or machine.
    BadRerun,
}

impl RerunFinding {
    /// All findings of a comparison.
    pub const ALL: [Self; 6] = [
        Self::Confirms,
        Self::ConfirmsDissent,
        Self::ConfirmsBoth,
        Self::Differs,
        Self::BadOriginal,
        Self::BadRerun,
    ];

    /// Returns the name of this finding as it appears in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Confirms => "confirms",
            Self::ConfirmsDissent => "confirms_dissent",
            Self::ConfirmsBoth => "confirms_both",
            Self::Differs => "differs",
            Self::BadOriginal => "bad_original",
            Self::BadRerun => "bad_rerun",
        }
    }
}
