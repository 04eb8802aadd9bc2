//! Converts the wire commands of step-synchronous training into typed commands.

use crate::{
    command::{
        Command,
        steps::{MemberReport, StepCommand},
    },
    ids::{JobId, MachineId, NodeId},
    outcome::{Detail, Refusal},
    rows::steps::{SegmentResult, SegmentWork, StepFingerprints},
};
use matrixai_proto::{convert::bytes, v1};
use matrixai_protocol::steps::{
    CHECK_INTERVAL, MEMBERS_MAX, SEGMENT_STEPS_MAX, SHARES_PER_STEP_MAX,
};

/// The maximum number of checked steps in a segment.
const OPENINGS_MAX: usize = SEGMENT_STEPS_MAX.div_ceil(CHECK_INTERVAL) as usize;
/// The maximum length of the audit path from a step's leaf to a commitment.
const PATH_HASHES_MAX: usize = SEGMENT_STEPS_MAX.next_power_of_two().ilog2() as usize;

pub(super) fn checkpoint_reached(wire: v1::CheckpointReached) -> Result<Command, Refusal> {
    check_length("contributions", wire.contributions.len(), MEMBERS_MAX)?;
    let reading =
        wire.reading.ok_or_else(|| Refusal::Malformed(Detail::new("the reading is missing")))?;
    let result = SegmentResult {
        weights: bytes("weights", &wire.weights)?,
        optimiser: bytes("optimiser", &wire.optimiser)?,
        reading: reading
            .try_into()
            .map_err(|_| Refusal::Malformed(Detail::new("excerpt must have 32 bytes")))?,
        record: bytes("record", &wire.record)?,
        contributions: wire.contributions.iter().map(work).collect::<Result<_, _>>()?,
    };
    let v1::CheckpointReached { round, endorses, cpu_us, .. } = wire;
    let signature = wire
        .signature
        .map(|of| bytes("signature", &of.signature).map(|bytes| (NodeId(of.node), bytes)));
    let report = MemberReport::CheckpointReached {
        round,
        result,
        endorses,
        signature: signature.transpose()?,
        cpu_us,
    };
    command(&wire.job, wire.attempt, report)
}

pub(super) fn shares_checked(wire: v1::SharesChecked) -> Result<Command, Refusal> {
    check_length("openings", wire.openings.len(), OPENINGS_MAX)?;
    for opening in &wire.openings {
        check_length("traces", opening.traces.len(), SHARES_PER_STEP_MAX)?;
        check_length("path", opening.path.len(), PATH_HASHES_MAX)?;
    }
    let report = MemberReport::SharesChecked {
        round: wire.round,
        openings: wire.openings.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
        fingerprints: StepFingerprints {
            shares: wire.shares_fingerprint,
            totals: wire.totals_fingerprint,
        },
        cpu_us: wire.cpu_us,
    };
    command(&wire.job, wire.attempt, report)
}

pub(super) fn aggregator_lost(wire: &v1::AggregatorLost) -> Result<Command, Refusal> {
    command(&wire.job, wire.attempt, MemberReport::AggregatorLost)
}

pub(super) fn model_delivered(wire: &v1::ModelDelivered) -> Result<Command, Refusal> {
    command(&wire.job, wire.attempt, MemberReport::ModelDelivered)
}

fn command(job: &[u8], attempt: u32, report: MemberReport) -> Result<Command, Refusal> {
    Ok(Command::Step(Box::new(StepCommand { job: JobId(bytes("job", job)?), attempt, report })))
}

fn work(wire: &v1::SegmentContribution) -> Result<SegmentWork, Refusal> {
    Ok(SegmentWork {
        machine: MachineId(bytes("machine", &wire.machine)?),
        commitment: bytes("commitment", &wire.commitment)?,
        examples: wire.examples,
        tokens: wire.tokens,
    })
}

fn check_length(name: &str, length: usize, length_max: usize) -> Result<(), Refusal> {
    if length <= length_max {
        return Ok(());
    }
    Err(Refusal::Malformed(Detail::new(format_args!(
        "{name} may have at most {length_max} entries"
    ))))
}
