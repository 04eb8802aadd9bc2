//! A model of the coordinators' referee. It compares a disputed claim with the ground truth, and never
//! asks who made the claim. Every game takes three rounds, like a bisection of a step, an example and
//! a layer.

use super::{
    aggregator::Aggregator,
    behaviour::Evidence,
    training::{self, ACCURACY, Checkpoint},
    verified::{self, JobScript},
};
use matrixai_proto::v1::{self, command::Kind, dispute_case::Claim};
use matrixai_state::{
    State,
    disputes::{DisputeRow, Finding, FindingKind},
};

const ROUNDS: usize = 3;

/// Builds a party's move in a round of a dispute.
pub(crate) fn play(dispute: [u8; 20], round: usize, evidence: Evidence) -> Kind {
    let (dispute, evidence) = (dispute.into(), evidence.hash().into());
    Kind::PlayDispute(v1::PlayDispute { dispute, round: round as u32, evidence })
}

/// Returns the commands that every voter owes: its comparisons of reruns, and its findings in hearings.
pub(crate) fn findings(state: &State, aggregator: &Aggregator) -> Vec<Kind> {
    let comparisons = state.comparisons().filter_map(|due| {
        let (finding, fuel) = verified::compare(state, &due)?;
        let (job, finding) = (due.job.0.into(), finding.as_str().to_owned());
        let (check, attempt) = (due.check, due.attempt);
        Some(Kind::RerunCompared(v1::RerunCompared { job, check, attempt, finding, fuel }))
    });
    let hearings = state.hearings().map(|row| {
        let (kind, against) = hear(row, JobScript::of(state, row.job), aggregator);
        judge(row, kind, against)
    });
    comparisons.chain(hearings).collect()
}

/// Builds a coordinator's finding in the current hearing of a dispute.
pub(crate) fn judge(row: &DisputeRow, kind: FindingKind, against: [bool; 2]) -> Kind {
    let is_last = row.rounds.len() + 1 == ROUNDS;
    let finding = Some((&Finding { kind, index: 0, is_last, against, text: String::new() }).into());
    Kind::JudgeDispute(v1::JudgeDispute { dispute: row.id.0.into(), hearing: row.hearing, finding })
}

/// Returns the kind of finding, and whether it marks the defender and the challenger.
fn hear(
    row: &DisputeRow,
    script: Option<JobScript>,
    aggregator: &Aggregator,
) -> (FindingKind, [bool; 2]) {
    // Only the task records of a verified job can be missing.
    let is_missing = |hash: &[u8]| script.is_some_and(|script| script.author(hash).is_none());
    if !row.required.is_empty() {
        return (FindingKind::Decided, [row.required.iter().any(|of| is_missing(of)), false]);
    }
    let [unstored, conceding] =
        [Evidence::Unstored, Evidence::Conceding].map(|evidence| presenting(row, evidence));
    if unstored.contains(&true) {
        return (FindingKind::Missing, unstored);
    }
    if row.is_game && row.rounds.len() < ROUNDS {
        return (FindingKind::Narrowed, [false; 2]);
    }
    let against = match row.case().claim {
        _ if conceding.contains(&true) => Some(conceding),
        Some(Claim::Storage(of)) => Some([of.artifacts.iter().any(|of| is_missing(of)), false]),
        Some(Claim::Task(claim)) => script.and_then(|script| replay(script, &claim)),
        claim => claim
            .and_then(|claim| is_true(&claim, script, aggregator))
            .map(|is_true| [!is_true, is_true]),
    };
    against.map_or((FindingKind::Undecided, [false; 2]), |against| (FindingKind::Decided, against))
}

/// Returns whether the defender and the challenger have presented this evidence in any round.
pub(crate) fn presenting(row: &DisputeRow, evidence: Evidence) -> [bool; 2] {
    let hash = Some(evidence.hash());
    [0, 1].map(|side| row.rounds.iter().any(|round| round.moves[side] == hash))
}

/// Returns whether the report of a WASI task is false, and whether its challenge is.
fn replay(script: JobScript, claim: &v1::TaskClaim) -> Option<[bool; 2]> {
    let original = script.is_false(&claim.report.as_ref()?.evidence, claim.task, false);
    let is_from_buyer = claim.rerun.is_empty();
    let challenge =
        if is_from_buyer { !original } else { script.is_false(&claim.rerun, claim.task, true) };
    Some([original, challenge])
}

/// Returns whether the claim of a game is true, or `None` if its inputs are unknown.
fn is_true(claim: &Claim, script: Option<JobScript>, aggregator: &Aggregator) -> Option<bool> {
    Some(match claim {
        Claim::Segment(v1::SegmentClaim { round, virtual_worker, weights, delta, trace_root }) => {
            *delta == training::delta(*round, *virtual_worker, weights)
                && (trace_root.is_empty()
                    || *trace_root == training::trace(*round, *virtual_worker, weights))
        }
        Claim::Reduction(claim) => {
            let before = checkpoint(claim.before.as_ref());
            checkpoint(claim.after.as_ref())? == training::reduced(before, &claim.deltas.concat())
        }
        Claim::Accuracy(claim) => {
            (claim.first_correct, claim.last_correct, claim.total) == ACCURACY
        }
        Claim::Shares(claim) => aggregator.confirms_shares(claim)?,
        Claim::Checkpoint(claim) => {
            checkpoint(claim.after.as_ref())?
                == aggregator.checkpoint_after(claim.recorded.as_ref())?
        }
        Claim::Answer(claim) => {
            !script?.is_false(&claim.commitment.as_ref()?.evidence, claim.task, false)
        }
        Claim::Task(_) | Claim::Storage(_) => return None,
    })
}

fn checkpoint(hashes: Option<&v1::CheckpointHashes>) -> Option<Checkpoint> {
    Some((hashes?.weights[..].try_into().ok()?, hashes?.optimiser[..].try_into().ok()?))
}
