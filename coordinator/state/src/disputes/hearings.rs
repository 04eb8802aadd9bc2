//! Handles the parties' moves, the coordinators' findings and the timers of disputes.

use super::{quorum, standing, turns, verdicts};
use crate::{
    command::disputes::{JudgeDispute, PlayDispute},
    context::Context,
    ids::{DisputeId, NodeId},
    outcome::{Outcome, Refusal},
    rows::disputes::{DisputeRow, DisputeStage, Finding, FindingKind, Player, Side, Verdict},
    state::State,
};

/// The time that a party loses for naming evidence that is not stored, in ms.
const MISSING_PENALTY_MS: u64 = 600_000;
/// The time for which a dispute waits until its cost is covered, in ms. A rented challenger earns
/// meanwhile.
const FUNDING_MS_MAX: u64 = 120_000;
/// The time after which a hearing without a majority counts as undecided, in ms.
const HEARING_MS_MAX: u64 = 21_600_000;
/// A bound on the rounds of a game. The deepest claim has fewer than ten.
const ROUNDS_MAX: usize = 32;
/// The number of hearings after which a game that already has its verdict takes no more moves.
const HEARINGS_MAX: u32 = 64;

impl DisputeRow {
    /// Returns why a dispute with the verdict [`Verdict::Dropped`] was dropped, as a clause.
    pub fn drop_reason(&self) -> &'static str {
        if !self.required.is_empty() {
            "an input of the disputed work is not stored"
        } else if self.rounds.is_empty() && self.waited_ms >= FUNDING_MS_MAX {
            "the challenger could not cover its cost"
        } else {
            "the job no longer depends on the disputed result"
        }
    }
}

/// Records a party's move. A repetition of it changes nothing.
pub(crate) fn play(
    state: &mut State,
    ctx: &mut Context,
    player: Player,
    cmd: &PlayDispute,
) -> Result<Outcome, Refusal> {
    let mut row = state.dispute(cmd.dispute).ok_or(Refusal::UnknownDispute)?.clone();
    let (side, round) = (row.side_of(player).ok_or(Refusal::NotYourTurn)?, cmd.round as usize);
    if row.rounds.get(round).is_some_and(|of| of.moves[side as usize] == Some(cmd.evidence)) {
        return Ok(Outcome::DONE);
    }
    // A party that has lost by silence has no clock left to lose for evidence that is not stored.
    let is_exhausted = row.verdict.is_some() && row.hearing >= HEARINGS_MAX;
    if is_exhausted || !row.is_turn(side) || round.saturating_add(1) != row.rounds.len() {
        return Err(Refusal::NotYourTurn);
    }
    turns::charge(state, &mut row);
    let before = round.checked_sub(1).and_then(|round| row.rounds.get(round)?.finding.as_ref());
    let is_last = before.is_some_and(|finding| finding.is_last);
    let moves = &mut row.rounds.get_mut(round).ok_or(Refusal::NotYourTurn)?.moves;
    moves[side as usize] = Some(cmd.evidence);
    if is_last || moves.iter().all(Option::is_some) {
        turns::set_stage(&mut row, DisputeStage::Judging);
    }
    turns::store(state, ctx, row);
    Ok(Outcome::DONE)
}

/// Records a coordinator's finding, and applies it once a majority has the same.
pub(crate) fn judge(
    state: &mut State,
    ctx: &mut Context,
    node: NodeId,
    cmd: JudgeDispute,
) -> Result<Outcome, Refusal> {
    let mut row = state.dispute(cmd.dispute).ok_or(Refusal::UnknownDispute)?.clone();
    if row.stage != DisputeStage::Judging || row.hearing != cmd.hearing {
        return Err(Refusal::StaleHearing);
    }
    let judges = quorum::add(state, &mut row.findings, node, &cmd.finding)?;
    turns::charge(state, &mut row);
    match judges {
        None => turns::store(state, ctx, row),
        Some(judges) => {
            (row.hearing, row.findings) = (row.hearing.saturating_add(1), Vec::new());
            apply(state, ctx, row, cmd.finding, judges);
        }
    }
    Ok(Outcome::DONE)
}

fn apply(
    state: &mut State,
    ctx: &mut Context,
    mut row: DisputeRow,
    finding: Finding,
    judges: Vec<NodeId>,
) {
    let Finding { kind, against, .. } = finding;
    if !row.required.is_empty() {
        if kind != FindingKind::Decided || against.contains(&true) {
            return verdicts::conclude(state, ctx, row, Verdict::Dropped);
        }
        row.required.clear();
        turns::set_stage(&mut row, DisputeStage::Queued);
        turns::start(state, ctx, &mut row);
        return turns::store(state, ctx, row);
    }
    if kind == FindingKind::Missing && row.is_game && against.contains(&true) {
        return void_moves(state, ctx, row, against);
    }
    if let Some(round) = row.rounds.last_mut() {
        (round.finding, round.judges) = (Some(finding), judges);
    }
    let verdict = match (kind, against) {
        (FindingKind::Narrowed, _) if row.is_game && row.rounds.len() < ROUNDS_MAX => {
            turns::begin_round(state, &mut row);
            return turns::store(state, ctx, row);
        }
        (FindingKind::Decided, [false, _]) if row.is_about_storage() => Verdict::Stored,
        (_, _) if row.is_about_storage() => {
            return verdicts::conclude(state, ctx, row, Verdict::DefenderLost);
        }
        (FindingKind::Decided, [true, true]) => Verdict::BothLost,
        (FindingKind::Decided, [true, false]) => Verdict::DefenderLost,
        (FindingKind::Decided, [false, true]) => Verdict::ChallengerLost,
        (
            FindingKind::Decided
            | FindingKind::Narrowed
            | FindingKind::Missing
            | FindingKind::Undecided,
            _,
        ) => Verdict::Undecided,
    };
    for (party, side) in row.parties.iter_mut().zip(Side::BOTH) {
        party.is_convicted = verdict.is_against(side);
    }
    verdicts::conclude(state, ctx, row, verdict);
}

/// Takes back the moves whose evidence is not stored, and charges their parties for the delay.
fn void_moves(state: &mut State, ctx: &mut Context, mut row: DisputeRow, against: [bool; 2]) {
    turns::set_stage(&mut row, DisputeStage::Playing);
    let mut exhausted = None;
    for side in Side::BOTH.into_iter().filter(|side| against[*side as usize]) {
        let Some((round, party)) = row.rounds.last_mut().zip(row.parties.get_mut(side as usize))
        else {
            continue;
        };
        round.moves[side as usize] = None;
        party.clock_ms = party.clock_ms.saturating_sub(MISSING_PENALTY_MS);
        // A former winner could otherwise use up the hearings that the silent party needs.
        let is_out = party.clock_ms == 0 || row.verdict.is_some();
        exhausted = (is_out && !party.is_silent).then_some(side).or(exhausted);
    }
    match exhausted {
        Some(side) => verdicts::on_silence(state, ctx, row, side),
        None => turns::store(state, ctx, row),
    }
}

/// Charges a dispute's clocks, and ends or starts it if that is due.
pub(crate) fn on_due(state: &mut State, ctx: &mut Context, id: DisputeId) {
    let Some(mut row) = state.dispute(id).filter(|row| row.stage != DisputeStage::Closed).cloned()
    else {
        return;
    };
    turns::charge(state, &mut row);
    if let Some(side) = standing::eliminated(state, &row) {
        return verdicts::conclude(state, ctx, row, Verdict::against(side));
    }
    if row.stage == DisputeStage::Queued {
        turns::start(state, ctx, &mut row);
    }
    match (row.stage, turns::overdue(&row).filter(|_| !state.are_disputes_stalled())) {
        (_, Some(side)) => verdicts::on_silence(state, ctx, row, side),
        (DisputeStage::Queued, None)
            if row.waited_ms >= FUNDING_MS_MAX || turns::is_withheld(state, &row) =>
        {
            verdicts::conclude(state, ctx, row, Verdict::Dropped)
        }
        (DisputeStage::Judging, None) if row.waited_ms >= HEARING_MS_MAX => {
            let verdict =
                if row.is_about_storage() { Verdict::DefenderLost } else { Verdict::Undecided };
            verdicts::conclude(state, ctx, row, verdict);
        }
        (
            DisputeStage::Queued
            | DisputeStage::Playing
            | DisputeStage::Judging
            | DisputeStage::Closed,
            None,
        ) => turns::store(state, ctx, row),
    }
}
