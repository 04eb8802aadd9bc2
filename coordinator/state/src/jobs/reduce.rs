//! Reductions. Every member computes the next model from the same deltas and reports its hash. The
//! hashes must agree, so that no machine aggregates for the others unchecked.

use super::{
    REDUCE_MS_MAX,
    close::close,
    failures,
    false_deltas::{self, ProvenFalseDelta},
    language, rounds,
};
use crate::{
    closing::CloseReason,
    command::rounds::RoundReduced,
    context::Context,
    disputes::{
        claims, opening,
        vote::{self, Ballot, Poll, Referee, Tally},
    },
    ids::{Hash, JobId, Key, MachineId},
    outcome::{Outcome, Refusal},
    rows::{
        disputes::{DisputeRow, Side, Subject, Verdict},
        jobs::{JobRow, JobState, Made, Member, MemberStatus, RoundRow, Stage, Vote},
        machines::MachineRow,
        time::Timer,
    },
    state::State,
    verdicts::commitment,
};
use matrixai_protocol::{
    reading::CheckpointReading,
    training::{leaf, optstate_hash},
};

/// The hash that precedes the first link in the hash chain of a training job's model checkpoints.
const NO_LEAF: Hash = [0; 32];

impl State {
    /// Returns the fencing token of the reduction that produces the model after `round` rounds. It is
    /// the newest token of the leases under which its deltas were computed, or 0 for the initial model.
    pub(crate) fn reduction_attempt(&self, job: JobId, round: u32) -> u32 {
        let tasks = round.checked_sub(1).into_iter().flat_map(|before| self.tasks_of(job, before));
        tasks.map(|(_, task)| task.attempt).max().unwrap_or(0)
    }
}

/// Starts the reduction, in which the job's machines combine their weight updates into the model
/// after `round` training rounds.
pub(super) fn open(state: &mut State, ctx: &mut Context, job: JobId, round: u32) {
    let Some(row) = state.jobs.rows.get_mut(&job) else { return };
    (row.stage, row.round, row.tasks_done) = (Stage::Reducing, round, 0);
    row.due_ms =
        ctx.now_ms.saturating_add(REDUCE_MS_MAX).saturating_add(language::reduction_ms(row));
    for member in &mut row.members {
        member.vote = None;
        ctx.notify_machine(member.machine);
    }
    state.timers.set(row.due_ms, Timer::Job(job));
    failures::advance(state, ctx, job);
}

/// Records a member's reduced model. The job continues once all active members have reported.
pub(crate) fn round_reduced(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    cmd: &RoundReduced,
) -> Outcome {
    // A late report may be the correct model of deltas that have been replaced since. Its machine
    // could not defend it in a dispute.
    let is_current = [0, state.reduction_attempt(cmd.job, cmd.round)].contains(&cmd.attempt);
    let Some(row) = state.jobs.rows.get_mut(&cmd.job) else { return Refusal::UnknownJob.into() };
    if row.member(machine).is_none() {
        return Refusal::NotAMember.into();
    }
    if cmd.watch_correct > cmd.watch_total || cmd.reading.is_some() != row.spec.language().is_some()
    {
        return Refusal::BadFigures.into();
    }
    let model = Made {
        weights: cmd.weights,
        momentum: cmd.momentum,
        watch_correct: cmd.watch_correct,
        watch_total: cmd.watch_total,
    };
    if state
        .jobs
        .rounds
        .get(&(cmd.job, cmd.round))
        .is_some_and(|round_row| round_row.model == model)
    {
        return Outcome::DONE;
    }
    if row.state.closed() {
        return Refusal::JobClosed.into();
    }
    if row.state != JobState::Training {
        return Refusal::WrongState.into();
    }
    if row.stage != Stage::Reducing || row.round != cmd.round {
        return Refusal::WrongRound.into();
    }
    let Some(member) = row
        .member_mut(machine)
        .filter(|member| is_current && member.status == MemberStatus::Active)
    else {
        return Refusal::StaleAttempt.into();
    };
    let vote = match cmd.reading {
        Some(reading) => Vote::Read(model, reading),
        None => Vote::Made(model),
    };
    match &member.vote {
        None => member.vote = Some(vote),
        Some(before) if *before == vote => return Outcome::DONE,
        Some(_) => return Refusal::AlreadyDone.into(),
    }
    member.cpu_us = member.cpu_us.saturating_add(cmd.cpu_us);
    ctx.notify_machine(machine);
    ctx.schedule_machine(machine);
    decide(state, ctx, cmd.job);
    Outcome::DONE
}

/// Returns whether a machine still has to report the model that results from combining a training
/// round's weight updates.
pub(crate) fn owes_reduction(state: &State, machine: &MachineRow) -> bool {
    machine.job.and_then(|job| state.jobs.rows.get(&job)).is_some_and(|row| {
        row.state == JobState::Training
            && row.stage == Stage::Reducing
            && row.active().any(|member| member.machine == machine.id && member.vote.is_none())
    })
}

/// Decides the open reduction if the active members' votes allow it.
///
/// Members that play settle their differences in games, and their model is taken. Without such a
/// member, a model needs a strict majority once all have voted, and the job fails as soon as a strict
/// majority reports bad data.
pub(super) fn decide(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some(row) = state.jobs.rows.get(&job).filter(|_| !state.disputes.delay(job)) else {
        return;
    };
    let is_protected = |member: &Member| state.is_protected(job, member.machine);
    let is_complete = row.active().all(|member| member.vote.is_some());
    let is_refereed = row.active().any(is_protected);
    if is_refereed
        && (!is_complete || challenge_delta(state, ctx, job) || challenge_model(state, ctx, job))
    {
        return;
    }
    let Some(row) = state.jobs.rows.get(&job) else { return };
    let is_protected = |member: &Member| state.is_protected(job, member.machine);
    let proven = false_deltas::find_proven(state, row)
        .filter(|of| !state.is_protected(job, of.culprit) || state.withholds_evidence(job));
    if let Some(ProvenFalseDelta { round, culprit, bystanders }) = proven {
        // Bystanders may still report a checkpoint made from the false delta, which must not count
        // against them. They rejoin in the next round.
        for machine in bystanders.into_iter().filter(|_| !is_refereed) {
            failures::exclude(state, ctx, job, machine, MemberStatus::Lost);
        }
        let reason =
            "its delta for a round differs from what the machines of two other owners computed";
        if state.is_protected(job, culprit) {
            // No referee may examine the delta, so its machine leaves the job but keeps its pay.
            failures::exclude(state, ctx, job, culprit, MemberStatus::Left);
        } else {
            failures::outvote(state, ctx, job, culprit, reason);
        }
        return rounds::reopen(state, ctx, job, round, culprit);
    }
    let members = row.active().count();
    let is_majority = |votes: usize| votes.saturating_mul(2) > members;
    let support =
        |vote: &Vote| row.active().filter(|member| member.vote.as_ref() == Some(vote)).count();
    let models = row
        .active()
        .filter(|member| is_protected(member))
        .filter_map(|member| member.vote.as_ref());
    let refereed = models.filter(|vote| vote.model().is_some()).max_by_key(|vote| support(vote));
    let complaints: Vec<&String> =
        row.active().filter_map(|member| complaint(&member.vote)).collect();
    if let Some(detail) =
        complaints.first().filter(|_| refereed.is_none() && is_majority(complaints.len()))
    {
        let text = format!("Its members found the data wrong: {detail}");
        return fail_or_wait(state, ctx, job, CloseReason::BadInput, &text);
    }
    if members == 0 || !is_complete {
        return;
    }
    let winner = refereed.or_else(|| {
        row.active()
            .filter_map(|member| member.vote.as_ref())
            .find(|vote| is_majority(support(vote)))
    });
    let Some((model, reading)) =
        winner.and_then(Vote::model).map(|(model, read)| (model.clone(), read.copied()))
    else {
        let text = "Its members disagree on the model and none has a majority.";
        return fail_or_wait(state, ctx, job, CloseReason::Undecided, text);
    };
    let (agreeing, dissenters): (Vec<_>, Vec<_>) =
        row.active().partition(|member| member.vote.as_ref() == winner);
    let alone = agreeing.first().filter(|_| agreeing.len() == 1).map(|only| only.machine);
    let reducer = agreeing.iter().find(|member| is_protected(member)).map(|member| member.machine);
    // A language model's inputs are not stored on a quorum, so a member that cannot get the base
    // model or a delta has not lied.
    let is_excused = |member: &Member| {
        is_protected(member)
            || !is_majority(agreeing.len())
            || reading.is_some() && complaint(&member.vote).is_some()
    };
    let dissenters: Vec<_> =
        dissenters.into_iter().map(|member| (member.machine, is_excused(member))).collect();
    if let Some(reducer) = reducer {
        state.jobs.reducers.insert((job, row.round), reducer);
    }
    for (machine, is_excused) in dissenters {
        if is_excused {
            failures::exclude(state, ctx, job, machine, MemberStatus::Left);
        } else {
            failures::outvote(
                state,
                ctx,
                job,
                machine,
                "its reduction of a round differs from the majority's",
            );
        }
    }
    close_round(state, ctx, job, (model, reading), alone);
}

/// Fails a job whose active members cannot produce the next model, unless a member that plays and has
/// worked is absent. The active members then leave and the job waits for that member, or a buyer's
/// accomplices could void all its work while it is paused.
fn fail_or_wait(state: &mut State, ctx: &mut Context, job: JobId, reason: CloseReason, text: &str) {
    let Some(row) = state.jobs.rows.get(&job) else { return };
    let is_awaited = |member: &&Member| {
        member.status == MemberStatus::Lost
            && member.tasks > 0
            && complaint(&member.vote).is_none()
            && state.is_protected(job, member.machine)
    };
    let Some(awaited) = row.members.iter().find(is_awaited).map(|member| member.machine) else {
        return close(state, ctx, job, JobState::Failed, reason, text);
    };
    for machine in row.active().map(|member| member.machine).collect::<Vec<_>>() {
        failures::exclude(state, ctx, job, machine, MemberStatus::Left);
    }
    ctx.event(
        "job.reduction_failed",
        job,
        format!("Job {job} waits for machine {awaited} to return. {text}"),
    );
    failures::advance(state, ctx, job);
}

/// Acts on the first objection to a delta by a member that plays, and returns whether there is one.
fn challenge_delta(state: &mut State, ctx: &mut Context, job: JobId) -> bool {
    let Some((row, round)) =
        state.jobs.rows.get(&job).and_then(|row| Some((row, row.round.checked_sub(1)?)))
    else {
        return false;
    };
    let accusers = row.active().filter(|member| state.is_protected(job, member.machine));
    let objections: Vec<_> = accusers
        .filter_map(|member| Some((member.machine, false_deltas::accused(member)?)))
        .collect();
    let has_majority = false_deltas::find_proven(state, row).is_some();
    for (verifier, worker) in objections {
        let task = state.jobs.tasks.get(&(job, round, worker));
        let Some(accused) = task.map(|task| task.machine).filter(|accused| *accused != verifier)
        else {
            continue;
        };
        let subject = Subject::Delta(round, worker);
        let poll =
            Poll { job, subject, accused, dissenter: None, verifier, referee: Referee::Game };
        let is_guilty = state.jobs.rows.get(&job).is_some_and(|row| row.is_guilty(accused));
        if !is_guilty
            && vote::tally(state, &poll, Ballot::Differs) == (Tally::Contested { challenges: true })
        {
            opening::challenge(
                state,
                ctx,
                subject,
                claims::segment(state, job, (round, worker), None),
                verifier,
            );
            return true;
        }
        // A machine that cannot defend its delta loses only this round, unless a majority outvotes it.
        if is_guilty || !state.plays_disputes(accused) && !has_majority {
            failures::exclude(
                state,
                ctx,
                job,
                accused,
                if is_guilty { MemberStatus::Guilty } else { MemberStatus::Left },
            );
            rounds::reopen(state, ctx, job, round, accused);
            return true;
        }
    }
    false
}

/// Opens a dispute if two members that play have different models, and returns whether it did.
fn challenge_model(state: &mut State, ctx: &mut Context, job: JobId) -> bool {
    let Some(row) = state.jobs.rows.get(&job) else { return false };
    let models: Vec<_> = row
        .active()
        .filter_map(|member| Some((member.machine, member.vote.as_ref()?.model()?)))
        .collect();
    let subject = Subject::Reduction(row.round);
    let Some(((defender, model), challenger)) =
        vote::next_game(state, (job, subject), &models, |one, other| one != other)
    else {
        return false;
    };
    let claimed = claims::reduction(state, (job, row.round), defender, model);
    opening::challenge(state, ctx, subject, claimed, challenger);
    true
}

/// Continues a reduction after the verdict on one of its deltas or models.
pub(crate) fn on_verdict(
    state: &mut State,
    ctx: &mut Context,
    dispute: &DisputeRow,
    verdict: Verdict,
) {
    let is_training =
        state.jobs.rows.get(&dispute.job).is_some_and(|row| row.state == JobState::Training);
    if let Subject::Delta(round, _) = dispute.subject
        && is_training
        && verdict.is_against(Side::Defender)
    {
        return rounds::reopen(state, ctx, dispute.job, round, dispute.accused);
    }
    failures::advance(state, ctx, dispute.job);
}

fn complaint(vote: &Option<Vote>) -> Option<&String> {
    match vote {
        Some(Vote::BadData(detail) | Vote::FalseDelta(_, detail)) => Some(detail),
        Some(Vote::Made(_) | Vote::Read(..)) | None => None,
    }
}

/// Appends a model to the checkpoint chain, and then opens the next round or, after the last one,
/// commits the chain.
fn close_round(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    (model, reading): (Made, Option<CheckpointReading>),
    alone: Option<MachineId>,
) {
    let Some(row) = state.jobs.rows.get(&job) else { return };
    let (round, rounds) = (row.round, row.spec.rounds);
    let leaf = leaf_of(state, row, &model, reading.as_ref());
    let metrics = match reading.map(|reading| reading.loss_e6) {
        Some(loss_e6) => format!("the loss is {}.{:06}", loss_e6 / 1_000_000, loss_e6 % 1_000_000),
        None => format!(
            "{} of {} monitored rows are predicted correctly",
            model.watch_correct, model.watch_total
        ),
    };
    let round_row = RoundRow {
        round,
        model,
        closed_ms: ctx.now_ms,
        leaf,
        sole_reducer: alone,
        shares: Vec::new(),
    };
    state.jobs.rounds.insert((job, round), round_row);
    if let Some(reading) = reading {
        state.jobs.readings.insert((job, round), reading);
        row.members.iter().for_each(|member| ctx.notify_machine(member.machine));
    }
    ctx.event(
        "job.round",
        job,
        format!("Job {job} has completed {round} of {rounds} rounds: {metrics}."),
    );
    if round < rounds {
        let Some(reason) = language::early_stop_reason(state, row, round) else {
            return rounds::open(state, ctx, job, round);
        };
        ctx.event(
            "job.cut",
            job,
            format!("{reason} The {round} complete rounds of {rounds} will be proven and paid."),
        );
        state.jobs.cut(job, round, &reason);
    }
    commitment::commit(state, ctx, job);
}

/// Computes the chain leaf of the open reduction's model (protocol.md §2.4). The leaf binds the
/// deltas that were reduced and the machines that computed them.
fn leaf_of(state: &State, row: &JobRow, model: &Made, reading: Option<&CheckpointReading>) -> Hash {
    let before = row.round.checked_sub(1);
    let mut deltas: Vec<Hash> = Vec::new();
    let mut keys: Vec<Key> = Vec::new();
    for (_, task) in before.into_iter().flat_map(|round| state.tasks_of(row.id, round)) {
        deltas.push(task.delta);
        keys.push(row.member(task.machine).map_or([0; 32], |member| member.key));
    }
    let previous = before
        .and_then(|round| state.jobs.rounds.get(&(row.id, round)))
        .map_or(NO_LEAF, |round_row| round_row.leaf);
    let step = u64::from(row.round).saturating_mul(row.spec.steps_per_round.into());
    leaf(
        row.round.into(),
        step,
        &model.weights,
        &optstate_hash(&model.auxiliary_hash(reading), &deltas, &keys),
        &previous,
    )
}
