//! States the results in the ledger as claims that a referee can decide (referee.proto).

use crate::{
    ids::{Hash, JobId, MachineId},
    power::speeds,
    rows::{
        arrays::expected_ms,
        jobs::{Accuracy, Made},
        steps::{SegmentResult, StepFingerprints},
    },
    state::State,
};
use matrixai_proto::v1::{self, dispute_case::Claim};
use matrixai_protocol::{reading::CheckpointReading, verification::AnswerCommitment};

/// The time that a streamed answer is taken to need, in ms. The ledger does not know its size.
const STREAMED_MS: u64 = 10_000;

/// A disputed result.
#[derive(Debug, Clone)]
pub(crate) struct Claimed {
    pub(super) job: JobId,
    /// The machine that is answerable for the result.
    pub(crate) accused: MachineId,
    pub(super) claim: Claim,
    /// The estimated time that the accused machine needs to recompute the result once, in ms.
    pub(super) work_ms: u64,
}

impl Claimed {
    /// Returns the inputs of the claim that a machine does not keep after its job.
    pub(super) fn inputs(&self, is_language: bool) -> Vec<Hash> {
        let hashes = match &self.claim {
            // Every machine computes a language model's checkpoint 0 itself.
            Claim::Segment(claim) if is_language && claim.round == 0 => Vec::new(),
            Claim::Segment(claim) => vec![&claim.weights],
            Claim::Reduction(claim) => {
                let before = claim.before.iter().filter(|_| !is_language || claim.round > 1);
                before.flat_map(|of| [&of.weights, &of.optimiser]).chain(&claim.deltas).collect()
            }
            Claim::Answer(claim) => claim.commitment.iter().map(|of| &of.evidence).collect(),
            Claim::Accuracy(_)
            | Claim::Shares(_)
            | Claim::Checkpoint(_)
            | Claim::Task(_)
            | Claim::Storage(_) => Vec::new(),
        };
        hashes.into_iter().filter_map(|hash| hash.as_slice().try_into().ok()).collect()
    }
}

/// Returns a claim about a training job, whose repetition takes at most about one segment.
fn of_training(state: &State, job: JobId, accused: MachineId, claim: Claim) -> Option<Claimed> {
    let ops = u128::from(state.jobs.get(&job)?.spec.task_ops());
    let work_ms = ops.saturating_mul(1_000).checked_div(speeds::fgemm(state, accused).into());
    Some(Claimed {
        job,
        accused,
        claim,
        work_ms: work_ms.unwrap_or(0).try_into().unwrap_or(u64::MAX),
    })
}

fn model(state: &State, job: JobId, round: u32) -> Option<&Made> {
    Some(&state.jobs.rounds().get(&(job, round))?.model)
}

fn hashes(model: &Made) -> v1::CheckpointHashes {
    v1::CheckpointHashes { weights: model.weights.into(), optimiser: model.momentum.into() }
}

/// Returns the claim of a segment's delta and, if its seal has been opened, its trace.
pub(crate) fn segment(
    state: &State,
    job: JobId,
    (round, virtual_worker): (u32, u32),
    trace_root: Option<Hash>,
) -> Option<Claimed> {
    let task = state.jobs.tasks().get(&(job, round, virtual_worker))?;
    let (weights, delta) = (model(state, job, round)?.weights.into(), task.delta.into());
    let trace_root = trace_root.map(Vec::from).unwrap_or_default();
    let claim = v1::SegmentClaim { round, virtual_worker, weights, delta, trace_root };
    of_training(state, job, task.machine, Claim::Segment(claim))
}

/// Returns a machine's claim of the model after `round` rounds.
pub(crate) fn reduction(
    state: &State,
    (job, round): (JobId, u32),
    accused: MachineId,
    (after, reading): (&Made, Option<&CheckpointReading>),
) -> Option<Claimed> {
    let last = round.checked_sub(1);
    let tasks = last.into_iter().flat_map(|round| state.tasks_of(job, round));
    let claim = v1::ReductionClaim {
        round,
        before: last.and_then(|round| model(state, job, round)).map(hashes),
        deltas: tasks.map(|(_, task)| task.delta.into()).collect(),
        after: Some(hashes(after)),
        watch_correct: after.watch_correct,
        watch_total: after.watch_total,
        reading: reading.map(|reading| (*reading).into()),
    };
    of_training(state, job, accused, Claim::Reduction(claim))
}

/// Returns the claim of a model that is part of the chain.
pub(crate) fn chained(
    state: &State,
    (job, round): (JobId, u32),
    accused: MachineId,
) -> Option<Claimed> {
    reduction(state, (job, round), accused, (model(state, job, round)?, state.reading(job, round)))
}

/// Returns a verifier's claim of an MLP's accuracy.
pub(crate) fn accuracy(
    state: &State,
    job: JobId,
    accused: MachineId,
    counted: Accuracy,
) -> Option<Claimed> {
    let (first, last) =
        (model(state, job, 0)?, model(state, job, state.jobs.get(&job)?.spec.rounds)?);
    let Accuracy { first_correct, last_correct, total } = counted;
    let claim = v1::AccuracyClaim {
        first: first.weights.into(),
        last: last.weights.into(),
        first_correct,
        last_correct,
        total,
    };
    of_training(state, job, accused, Claim::Accuracy(claim))
}

fn recorded(state: &State, job: JobId, segment: u32, record: &Hash) -> v1::RecordedSegment {
    let start = model(state, job, segment).filter(|_| segment > 0).map(hashes);
    v1::RecordedSegment { segment, start, record: record.into() }
}

/// Returns the claim of a member's shares in an agreed segment or, if `checked` is given, a
/// verifier's claim of their fingerprints.
pub(crate) fn shares(
    state: &State,
    (job, segment): (JobId, u32),
    (prover, record): (MachineId, &Hash),
    checked: Option<(MachineId, StepFingerprints)>,
) -> Option<Claimed> {
    let claim = v1::SharesClaim {
        recorded: Some(recorded(state, job, segment, record)),
        prover: prover.0.into(),
        rho: state.segment_rho(job, segment)?.into(),
        fingerprints: checked.into_iter().flat_map(|(_, of)| [of.shares, of.totals]).collect(),
    };
    of_training(state, job, checked.map_or(prover, |(verifier, _)| verifier), Claim::Shares(claim))
}

/// Returns a member's claim of a checkpoint of a step-synchronous job.
pub(crate) fn checkpoint(
    state: &State,
    (job, round): (JobId, u32),
    accused: MachineId,
    result: &SegmentResult,
) -> Option<Claimed> {
    let contributions = result.contributions.iter().map(|work| v1::SegmentContribution {
        machine: work.machine.0.into(),
        commitment: work.commitment.into(),
        examples: work.examples,
        tokens: work.tokens,
    });
    let claim = v1::CheckpointClaim {
        recorded: round.checked_sub(1).map(|segment| recorded(state, job, segment, &result.record)),
        after: Some(v1::CheckpointHashes {
            weights: result.weights.into(),
            optimiser: result.optimiser.into(),
        }),
        reading: Some(result.reading.into()),
        contributions: contributions.collect(),
    };
    of_training(state, job, accused, Claim::Checkpoint(claim))
}

/// Returns the time that a machine needs for one task of an array job, in ms.
fn task_ms(state: &State, job: JobId, machine: MachineId) -> u64 {
    let at_once = state.verification(job).map_or(1, |row| row.terms.at_once);
    expected_ms(at_once.into(), state.arrays.speed(job, machine))
}

/// Returns the claim of one answer of an inference job.
pub(crate) fn answer(
    state: &State,
    job: JobId,
    commitment: &AnswerCommitment,
    task: u32,
) -> Option<Claimed> {
    let (accused, streamed) = (MachineId(commitment.prover), state.verification(job)?.is_serving);
    let claim = v1::AnswerClaim {
        bundle: state.custody(job)?.bundle?.into(),
        commitment: Some((*commitment).into()),
        task,
        streamed,
        tokens: state.claimed_tokens(job, commitment),
    };
    let work_ms = if streamed { STREAMED_MS } else { task_ms(state, job, accused) };
    Some(Claimed { job, accused, claim: Claim::Answer(claim), work_ms })
}

/// Returns the claim of one task of a WASI program, with the rerun that contradicts it.
pub(crate) fn task(
    state: &State,
    job: JobId,
    (report, task): (&AnswerCommitment, u32),
    rerun: Option<(MachineId, Hash)>,
) -> Option<Claimed> {
    let (accused, program) = (MachineId(report.prover), state.program(job)?);
    let (verifier, rerun) =
        rerun.map(|(machine, records)| (machine.0.into(), records.into())).unwrap_or_default();
    let claim = v1::TaskClaim {
        bundle: state.custody(job)?.bundle?.into(),
        tasks: state.arrays.get(&job)?.spec.tasks,
        lines: program.lines.map(Vec::from).unwrap_or_default(),
        indices: program.indices.map(Vec::from).unwrap_or_default(),
        listings: state.granted_listings(job).into_iter().map(Into::into).collect(),
        report: Some((*report).into()),
        task,
        verifier,
        rerun,
    };
    Some(Claimed { job, accused, claim: Claim::Task(claim), work_ms: task_ms(state, job, accused) })
}

/// Returns the claim that artifacts are stored, each with `bytes` unless that is 0.
pub(crate) fn storage(job: JobId, accused: MachineId, artifacts: &[Hash], bytes: u64) -> Claimed {
    let claim = v1::StorageClaim { artifacts: artifacts.iter().map(Vec::from).collect(), bytes };
    Claimed { job, accused, claim: Claim::Storage(claim), work_ms: 0 }
}
