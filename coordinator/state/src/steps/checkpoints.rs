//! The members' reports of checkpoints, and their agreement. Checkpoints are agreed in order, each
//! once all active members have reported it and a strict majority of their owners has the same
//! result. That takes two owners, unless only one is left when the job is cut.

use super::{
    billing, ending, members,
    rollback::{self, RollbackCause},
};
use crate::{
    beacon,
    closing::CloseReason,
    context::Context,
    disputes::{claims, opening, vote},
    ids::{Hash, JobId, Key, MachineId},
    jobs::language,
    outcome::Refusal,
    power::speeds,
    rows::{
        disputes::Subject,
        jobs::{JobRow, JobState, Made, Member, MemberStatus, RoundRow, RoundShare, TaskRow},
        steps::{AgreedCheckpoint, CheckpointVote, SegmentResult, SegmentWork, ShareCheck},
    },
    state::State,
};
use matrixai_protocol::{
    language::{LanguageSpec, REWARD_MAX},
    steps::{UNVERIFIED_SEGMENTS_MAX, record_hash},
    training::{leaf, optstate_hash},
};

/// The number of checkpoints after the last verified one for which reports are stored.
pub(super) const REPORTS_AHEAD_MAX: u32 = UNVERIFIED_SEGMENTS_MAX + 1;

/// Records an active member's report of a checkpoint. Its first report of each checkpoint counts.
pub(super) fn record(
    state: &mut State,
    ctx: &mut Context,
    (job, machine): (JobId, MachineId),
    round: u32,
    mut vote: CheckpointVote,
    cpu_us: u64,
) -> Result<(), Refusal> {
    // Members do not know of a cut or of the newest verification, so they can report checkpoints
    // that no longer matter.
    let Some((row, steps)) = state.training_step_rows(job) else { return Ok(()) };
    let was_cut_off = steps.closing_ms.is_some() && round > row.spec.rounds;
    let is_verified = steps.verified > 0 && round <= steps.verified;
    if was_cut_off || is_verified || state.steps.has_reported(job, round, machine) {
        return Ok(());
    }
    if round > row.spec.rounds.min(steps.verified.saturating_add(REPORTS_AHEAD_MAX)) {
        return Err(Refusal::WrongRound);
    }
    if !are_possible(row, round, &vote.result.contributions) {
        return Err(Refusal::BadFigures);
    }
    let is_first = round == state.steps.next_checkpoint(job)
        && !row.active().any(|member| state.steps.has_reported(job, round, member.machine));
    if let Some(agreed) = state.steps.agreed.get(&(job, round))
        && agreed.digest != vote.result.digest()
    {
        let has_same_record = agreed.record == vote.result.record;
        if !(has_same_record && challenge_agreed(state, ctx, (job, round), machine)) {
            punish_dissent(state, ctx, job, machine, has_same_record);
        }
        return Ok(());
    }
    // A worker that has restarted no longer knows which shares it sent under its previous lease.
    let earlier = state.steps.vote(job, round, machine);
    vote.endorses |= earlier.is_some_and(|old| old.endorses && old.result == vote.result);
    state.steps.votes.insert((job, round, machine), vote);
    let Some((row, steps)) = state.step_rows_mut(job) else { return Ok(()) };
    if is_first {
        // The other members' time starts now, because the delay so far may be the aggregator's.
        steps.progress_ms = ctx.now_ms;
    }
    if let Some((member, participant)) = row.member_mut(machine).zip(steps.participant_mut(machine))
    {
        member.cpu_us = member.cpu_us.saturating_add(cpu_us);
        participant.reported_ms = ctx.now_ms;
    }
    Ok(())
}

/// Returns whether members of the job, in order of id, could have made these contributions to the
/// segment before a checkpoint.
fn are_possible(row: &JobRow, round: u32, contributions: &[SegmentWork]) -> bool {
    let steps = round.checked_sub(1).map_or(0, |segment| row.spec.steps_of(segment).len() as u64);
    let work_max = row.spec.language().map_or(0, LanguageSpec::work_max);
    let examples = contributions.iter().map(|work| u64::from(work.examples));
    let is_possible = |work: &SegmentWork| {
        row.member(work.machine).is_some()
            && work.examples > 0
            && work.tokens <= u64::from(work.examples).saturating_mul(work_max)
    };
    contributions.is_sorted_by(|left, right| left.machine < right.machine)
        && contributions.iter().all(is_possible)
        && examples.fold(0, u64::saturating_add) == steps.saturating_mul(row.spec.batch.into())
}

/// Handles a member whose result differs from the majority's. The records determine the result, so
/// a member with the same records is wrong. One with other records may have been deceived by the
/// aggregator. A member that plays never loses its pay to a vote.
fn punish_dissent(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    machine: MachineId,
    has_same_record: bool,
) {
    if has_same_record && !state.is_protected(job, machine) {
        let reason = "its checkpoint differs from the majority's although their steps are the same";
        rollback::outvote(state, ctx, job, machine, reason);
    } else {
        members::fail(state, ctx, job, machine, "it followed other steps than the majority");
    }
}

/// Lets a member that has caught up challenge an agreed checkpoint. Returns whether a dispute about
/// that checkpoint is pending.
pub(super) fn challenge_agreed(
    state: &mut State,
    ctx: &mut Context,
    (job, round): (JobId, u32),
    joiner: MachineId,
) -> bool {
    let (subject, Some(row)) = (Subject::Checkpoint(round), state.jobs.get(&job)) else {
        return false;
    };
    let vote_of = |member: &Member| {
        Some((member.machine, Some(&state.steps.vote(job, round, member.machine)?.result)))
    };
    let others = row.active().filter(|member| member.machine != joiner);
    let reports: Vec<_> = others.filter_map(vote_of).chain([(joiner, None)]).collect();
    let game = vote::next_game(state, (job, subject), &reports, |one, other| {
        one.is_some() && other.is_none()
    });
    if let Some(((defender, Some(result)), _)) = game {
        let claimed = claims::checkpoint(state, (job, round), defender, result);
        opening::challenge(state, ctx, subject, claimed, joiner);
    }
    state.disputes.is_pending(job, subject)
}

/// Resolves what can be resolved without a vote among the reports of the next checkpoint, and returns
/// whether there was anything. Two members that play and have the same records start a game. A member
/// fails if its records are not signed although others are, or if it cannot play against a member that
/// has another result.
fn resolve_conflict(state: &mut State, ctx: &mut Context, job: JobId, round: u32) -> bool {
    let (subject, Some(row)) = (Subject::Checkpoint(round), state.jobs.get(&job)) else {
        return false;
    };
    let vote_of = |member: &Member| {
        Some((member.machine, &state.steps.vote(job, round, member.machine)?.result))
    };
    let reports: Vec<_> = row.active().filter_map(vote_of).collect();
    let conflict =
        |one: &SegmentResult, other: &SegmentResult| one.record == other.record && one != other;
    if let Some(((defender, result), challenger)) =
        vote::next_game(state, (job, subject), &reports, conflict)
    {
        let claimed = claims::checkpoint(state, (job, round), defender, result);
        opening::challenge(state, ctx, subject, claimed, challenger);
        return true;
    }
    let is_signed = |of: &SegmentResult| has_signed_records(state, job, round, of);
    let trusted: Vec<_> = reports
        .iter()
        .filter(|(machine, of)| state.is_protected(job, *machine) && is_signed(of))
        .collect();
    let loses = |(machine, result): &&(MachineId, &SegmentResult)| {
        trusted.iter().any(|(_, other)| {
            !is_signed(result) || conflict(result, other) && !state.plays_disputes(*machine)
        })
    };
    let losers: Vec<MachineId> =
        reports.iter().filter(loses).map(|(machine, _)| *machine).collect();
    for machine in &losers {
        members::fail(state, ctx, job, *machine, "it cannot substantiate its checkpoint");
    }
    !losers.is_empty()
}

/// Returns whether an aggregator has produced the records of a checkpoint that is not agreed yet.
fn has_signed_records(state: &State, job: JobId, round: u32, result: &SegmentResult) -> bool {
    // Checkpoint 0 has no records, so any that differ from the empty list are invented.
    state.steps.signed.contains(&(job, round, result.record))
        || round == 0 && result.record == record_hash(&[])
}

/// Returns the last checkpoint that is not agreed yet, but that a member that plays has reached with
/// signed records. Returns `None` if there is none, or if no other owner can have received the steps.
pub(super) fn last_reported(state: &State, job: JobId) -> Option<u32> {
    let row = state.jobs.get(&job)?;
    if members::owner_count(state, row.id, row.members.iter()) < members::OWNERS_MIN {
        return None;
    }
    let reached = |member: &Member| {
        let is_reported = |round: &u32| {
            let vote = state.steps.vote(job, *round, member.machine).filter(|vote| vote.current);
            vote.is_some_and(|vote| has_signed_records(state, job, *round, &vote.result))
        };
        (state.steps.next_checkpoint(job)..=row.spec.rounds).take_while(is_reported).last()
    };
    row.active().filter(|member| state.is_protected(job, member.machine)).filter_map(reached).max()
}

/// Decides the members' reports that the job's data are invalid. A majority fails the job. A
/// minority has failed itself as soon as the others have shown that the data can be trained on.
pub(super) fn decide_bad_data(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some((row, steps)) = state.training_step_rows(job) else { return };
    let complaints: Vec<(MachineId, String)> = steps
        .active(row)
        .filter_map(|(member, participant)| Some((member.machine, participant.bad_data.clone()?)))
        .collect();
    let Some((_, detail)) = complaints.first() else { return };
    let next = state.steps.next_checkpoint(job);
    let complaining = steps.active(row).filter(|(_, participant)| participant.bad_data.is_some());
    let owners = members::owner_count(state, row.id, complaining.map(|(member, _)| member));
    // An owner that is left alone must not be able to void the work that others have agreed on.
    let mut content = steps.active(row).filter(|(_, participant)| participant.bad_data.is_none());
    let is_refuted = next > 0 && content.any(|(member, _)| state.is_protected(job, member.machine));
    drop(content);
    if members::is_majority(state, row, owners) && (next == 0 || owners > 1) && !is_refuted {
        let text = format!("Its members found the data wrong: {detail}");
        return ending::close_job(
            state,
            ctx,
            job,
            (JobState::Failed, CloseReason::BadInput),
            &text,
        );
    }
    let round = next.min(row.spec.rounds);
    let has_answered = steps.active(row).all(|(member, participant)| {
        participant.bad_data.is_some() || state.steps.has_reported(job, round, member.machine)
    });
    for (machine, detail) in complaints.into_iter().filter(|_| has_answered) {
        members::fail(state, ctx, job, machine, &detail);
    }
}

/// Decides the next checkpoint if all active members have reported it, and returns whether they
/// have.
pub(super) fn decide_next(state: &mut State, ctx: &mut Context, job: JobId) -> bool {
    let Some((row, _)) = state.training_step_rows(job) else { return false };
    let round = state.steps.next_checkpoint(job);
    if state.disputes.delay(job)
        || !row.active().all(|member| state.steps.has_reported(job, round, member.machine))
    {
        return false;
    }
    if resolve_conflict(state, ctx, job, round) {
        return true;
    }
    let Some((row, steps)) = state.step_rows(job) else { return false };
    let result_of = |member: &Member| {
        let vote = state.steps.vote(job, round, member.machine).filter(|vote| vote.current)?;
        Some(&vote.result)
    };
    let votes: Option<Vec<_>> =
        row.active().map(|member| Some((member, result_of(member)?))).collect();
    // An owner that is left alone waits for a second one until the job is cut.
    let is_alone = members::lacks_second_owner(state, row);
    let may_agree = !is_alone || steps.closing_ms.is_some() && last_reported(state, job).is_some();
    let Some(votes) = votes.filter(|_| may_agree) else { return false };
    let Some(result) = majority_result(state, row, &votes).cloned() else {
        let text = format!("The members disagree on checkpoint {round} and none has a majority.");
        rollback::roll_back(state, ctx, job, RollbackCause::Disagreement, &text);
        return true;
    };
    let dissenters: Vec<(MachineId, bool)> = votes
        .iter()
        .filter(|(_, other)| **other != result)
        .map(|(member, other)| (member.machine, other.record == result.record))
        .collect();
    state.steps.remove_votes(job, |of, _, vote| of == round && vote.result != result);
    for (machine, has_same_record) in dissenters {
        punish_dissent(state, ctx, job, machine, has_same_record);
    }
    let is_affordable = |segment| billing::can_pay_for(state, ctx.now_ms, job, segment, &result);
    let unpaid = (JobState::Expired, CloseReason::Expired);
    if !round.checked_sub(1).is_none_or(is_affordable) {
        ending::cut(state, ctx, job, unpaid, "Its reserved funds do not cover another segment.");
        return true;
    }
    append(state, ctx, job, round, &result);
    if is_alone {
        let text = format!(
            "Only one owner is left in job {job}, so nobody has confirmed checkpoint {round}. `proof verify --all` recomputes it."
        );
        ctx.event("job.unconfirmed", job, text);
    }
    let unfinished = state.jobs.get(&job).filter(|row| round < row.spec.rounds);
    if let Some(text) = unfinished.and_then(|row| language::early_stop_reason(state, row, round)) {
        ending::cut(state, ctx, job, unpaid, &text);
    }
    true
}

/// Returns the only result that a majority of the owners has reported. An owner counts once for
/// each result of its members, so one faulty machine does not cancel the vote of its sound ones.
fn majority_result<'a>(
    state: &State,
    row: &JobRow,
    votes: &[(&Member, &'a SegmentResult)],
) -> Option<&'a SegmentResult> {
    let has_majority = |result: &&SegmentResult| {
        let agreeing = votes.iter().filter(|(_, other)| other == result);
        members::is_majority(
            state,
            row,
            members::owner_count(state, row.id, agreeing.map(|(member, _)| *member)),
        )
    };
    let results = || votes.iter().map(|(_, result)| *result);
    let first = results().find(has_majority)?;
    results().all(|other| other == first || !has_majority(&other)).then_some(first)
}

/// Appends an agreed checkpoint to the chain, and creates the checks of the segment before it.
fn append(state: &mut State, ctx: &mut Context, job: JobId, round: u32, result: &SegmentResult) {
    if let Some(segment) = round.checked_sub(1) {
        record_contributions(state, job, segment, &result.contributions);
    }
    let Some(row) = state.jobs.get(&job) else { return };
    let checkpoint = chain_link(state, row, ctx.now_ms, round, result);
    state.jobs.append_checkpoint(job, checkpoint, result.reading);
    let beat = state.beats.newest().after_now();
    let Some((row, steps)) = state.step_rows_mut(job) else { return };
    (row.round, steps.progress_ms) = (round, ctx.now_ms);
    steps.participants.iter_mut().for_each(|participant| participant.lost_aggregator = false);
    let loss_e6 = i64::from(result.reading.loss_e6);
    let (name, value_e6) = match row.spec.language().and_then(|of| of.options.objective.groups()) {
        Some(_) => {
            ("reward", i64::from(REWARD_MAX).saturating_mul(1_000_000).saturating_sub(loss_e6))
        }
        None => ("loss", loss_e6),
    };
    let text = format!(
        "Job {job} has completed {} of {} steps: the {name} is {}{}.{:06}.",
        row.spec.steps_before(round),
        row.spec.steps(),
        if value_e6 < 0 { "-" } else { "" },
        value_e6.abs() / 1_000_000,
        value_e6.abs() % 1_000_000
    );
    // A job with the buyer's rewards has no reward before its first step.
    if round > 0 || language::reward_wait_ms(&row.spec) == 0 {
        ctx.event("job.round", job, text);
    }
    let agreed = AgreedCheckpoint {
        digest: result.digest(),
        record: result.record,
        aggregator: steps.aggregator,
        beat,
        beacon: None,
    };
    state.steps.agreed.insert((job, round), agreed);
    state.steps.remove_signed(job, round..=round);
    if round > 0 {
        beacon::wait_for(state, job, beat);
    }
}

/// Returns a checkpoint's link in the chain (protocol.md §2.4), whose leaf binds the commitments of
/// the segment before it and the machines that made them.
fn chain_link(
    state: &State,
    row: &JobRow,
    now_ms: u64,
    round: u32,
    result: &SegmentResult,
) -> RoundRow {
    let key_of = |work: &SegmentWork| row.member(work.machine).map_or([0; 32], |member| member.key);
    let (commitments, keys): (Vec<Hash>, Vec<Key>) =
        result.contributions.iter().map(|work| (work.commitment, key_of(work))).unzip();
    let previous = state.rounds_of(row.id).next_back().map_or([0; 32], |previous| previous.leaf);
    let auxiliary = optstate_hash(&result.reading.bound_to(&result.optimiser), &commitments, &keys);
    let (weights, momentum) = (result.weights, result.optimiser);
    let step = row.spec.steps_before(round).into();
    RoundRow {
        round,
        model: Made { weights, momentum, watch_correct: 0, watch_total: 0 },
        closed_ms: now_ms,
        leaf: leaf(round.into(), step, &weights, &auxiliary, &previous),
        sole_reducer: None,
        shares: Vec::new(),
    }
}

/// Stores the contributions to an agreed segment, each as a task and a check.
fn record_contributions(state: &mut State, job: JobId, segment: u32, all: &[SegmentWork]) {
    let Some(row) = state.jobs.get(&job) else { return };
    let share = |member: &Member| {
        let work = all.iter().find(|work| work.machine == member.machine);
        let takes_part = work.is_some() || member.status == MemberStatus::Active;
        RoundShare {
            tasks: work.map_or(0, |work| work.examples),
            speed: if takes_part { speeds::fgemm(state, member.machine) } else { 0 },
        }
    };
    let shares: Vec<RoundShare> = row.members.iter().map(share).collect();
    let Some(row) = state.jobs.get_mut_for_steps(&job) else { return };
    for (member, share) in row.members.iter_mut().zip(&shares) {
        member.tasks = member.tasks.saturating_add(share.tasks);
    }
    // These jobs have no sealed traces, and their time is billed per member instead of per task.
    let task = |work: &SegmentWork| TaskRow {
        machine: work.machine,
        attempt: 0,
        delta: work.commitment,
        seal: [0; 32],
        cpu_us: 0,
        billed_ms: 0,
    };
    state.jobs.record_segment(job, segment, shares, all.iter().map(task));
    for (work, position) in all.iter().zip(0u32..) {
        let check = ShareCheck {
            work: *work,
            verifier: None,
            attempt: 0,
            elections: 0,
            due_ms: 0,
            dissent: None,
            fingerprints: None,
        };
        state.steps.checks.insert((job, segment, position), check);
    }
}
