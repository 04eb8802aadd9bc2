//! The commands that open, play and judge disputes.

use super::verification::SampleAnswer;
use crate::{
    ids::{DisputeId, Hash, JobId},
    money::Money,
    rows::disputes::Finding,
};

/// A command that concerns a dispute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DisputeCommand {
    /// Command 150 challenges a result of one of the signer's jobs.
    Open(OpenDispute),
    /// Command 151 is a party's move.
    Play(PlayDispute),
    /// Command 152 is a coordinator's finding.
    Judge(JudgeDispute),
    /// Command 153 reports whether a coordinator lacks the space for evidence.
    ReportEvidenceSpace {
        /// Whether the coordinator has to refuse evidence.
        is_full: bool,
        /// Whether it has to refuse the checkpoints of trainings.
        refuses_checkpoints: bool,
    },
}

impl DisputeCommand {
    /// Returns the command's field number on the wire.
    pub(crate) const fn number(&self) -> u32 {
        match self {
            Self::Open(_) => 150,
            Self::Play(_) => 151,
            Self::Judge(_) => 152,
            Self::ReportEvidenceSpace { .. } => 153,
        }
    }
}

/// Challenges one result of a job with a bond.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenDispute {
    /// The signer's job.
    pub job: JobId,
    /// The result that the signer holds to be wrong.
    pub result: ChallengedResult,
    /// The largest bond that the signer accepts.
    pub bond_limit: Money,
}

/// A result that a buyer can challenge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChallengedResult {
    /// A segment of a training in rounds.
    Segment(u64),
    /// The checkpoint of a training in rounds after this many rounds.
    Checkpoint(u32),
    /// A task of an inference batch or of a WASI program.
    Task(u32),
    /// An answer that was sent over a stream.
    Streamed(SampleAnswer),
    /// The result that a machine defended in this dispute, whose challenger has been convicted after a
    /// verdict by silence.
    Vindicated(DisputeId),
}

/// Names a party's evidence for one round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlayDispute {
    /// The dispute.
    pub dispute: DisputeId,
    /// The round, counted from 0.
    pub round: u32,
    /// The artifact with the evidence.
    pub evidence: Hash,
}

/// Reports what one coordinator has found in a hearing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JudgeDispute {
    /// The dispute.
    pub dispute: DisputeId,
    /// The number of earlier hearings, which is a fencing token.
    pub hearing: u32,
    /// The coordinator's finding.
    pub finding: Finding,
}
