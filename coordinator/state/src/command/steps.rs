//! The commands that the members of a step-synchronous training job sign.

use crate::{
    ids::{JobId, NodeId},
    rows::steps::{SegmentResult, StepFingerprints},
};
use matrixai_protocol::steps::ShareOpening;

/// A member's report to a step-synchronous training job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StepCommand {
    /// The training job.
    pub job: JobId,
    /// The fencing token of the member's lease or, in [`MemberReport::SharesChecked`], of the
    /// check.
    pub attempt: u32,
    /// The subject of the report.
    pub report: MemberReport,
}

/// The kinds of reports that a member sends.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "most reports are checkpoints, and none is stored")]
pub enum MemberReport {
    /// Command 130 reports a checkpoint and the segment that led to it.
    CheckpointReached {
        /// The number of segments before the checkpoint; 0 is the initial model.
        round: u32,
        /// The checkpoint and the segment.
        result: SegmentResult,
        /// Whether the member sent every share that the segment's records attribute to it.
        endorses: bool,
        /// The coordinator that has signed the segment's records, and its signature.
        signature: Option<(NodeId, [u8; 64])>,
        /// The claimed CPU time since the member's previous report, in microseconds.
        cpu_us: u64,
    },
    /// Command 131 reports the recomputation of another member's shares in a segment.
    SharesChecked {
        /// The segment, counted from 0.
        round: u32,
        /// One opening for each checked step, in order.
        openings: Vec<ShareOpening>,
        /// The fingerprints of the recomputed shares and of the received totals.
        fingerprints: StepFingerprints,
        /// The claimed CPU time, in microseconds.
        cpu_us: u64,
    },
    /// Command 132 reports that the member cannot reach the job's aggregator.
    AggregatorLost,
    /// Command 133 reports that a quorum of coordinators stores the job's final artifacts.
    ModelDelivered,
}

impl StepCommand {
    /// Returns the command's field number in the protobuf encoding.
    pub const fn number(&self) -> u32 {
        match self.report {
            MemberReport::CheckpointReached { .. } => 130,
            MemberReport::SharesChecked { .. } => 131,
            MemberReport::AggregatorLost => 132,
            MemberReport::ModelDelivered => 133,
        }
    }
}
