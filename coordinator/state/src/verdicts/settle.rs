//! Settlement of training jobs. Once every challenged segment matches, lease times are converted
//! into payments and computing power.

use super::{payments::pay, replay_leases, suspects};
use crate::{
    blocks::weights,
    closing::CloseReason,
    context::Context,
    disputes::{claims, opening, vote},
    earning,
    ids::{AccountId, JobId, MachineId},
    jobs::{close, member_status, rollback},
    market::index_sync,
    money::Money,
    power,
    rows::{
        disputes::Subject,
        jobs::{Accuracy, ExternalVerifier, JobRow, JobState, MemberStatus},
        replays::{ReplayRow, ReplayState},
    },
    state::State,
};
use std::collections::{BTreeMap, BTreeSet};

/// Records the lease time of a replay. It is paid at the settlement, unless the verifier is proven
/// wrong first.
pub(super) fn bill(
    state: &mut State,
    job: JobId,
    machine: MachineId,
    price: Money,
    billed_ms: u64,
    cpu_us: u64,
) {
    let Some(owner) = state.machines.get(&machine).map(|row| row.owner) else { return };
    let Some(row) = state.jobs.get_mut_for_verdicts(&job) else { return };
    if let Some(member) = row.member_mut(machine) {
        member.verified_ms = member.verified_ms.saturating_add(billed_ms);
        member.cpu_us = member.cpu_us.saturating_add(cpu_us);
        return;
    }
    let same = |verifier: &&mut ExternalVerifier| {
        verifier.machine == machine && verifier.price_per_hour == price
    };
    if let Some(verifier) = row.external_verifiers.iter_mut().find(same) {
        verifier.verified_ms = verifier.verified_ms.saturating_add(billed_ms);
        verifier.cpu_us = verifier.cpu_us.saturating_add(cpu_us);
        return;
    }
    row.external_verifiers.push(ExternalVerifier {
        machine,
        owner,
        price_per_hour: price,
        cpu_us,
        verified_ms: billed_ms,
        guilty: false,
        paid: Money::ZERO,
    });
    earning::job_verified(state, job, owner, machine);
}

/// Settles, rejects or rolls back a job whose challenged segments are all decided.
pub(super) fn conclude(state: &mut State, ctx: &mut Context, job: JobId) {
    let is_open = |of: ReplayState| {
        matches!(of, ReplayState::Waiting | ReplayState::Replayed | ReplayState::Disputed)
    };
    if state.jobs.get(&job).is_none_or(|row| row.state != JobState::Verifying)
        || state.disputes.delay(job)
        || state.replays_of(job).any(|replay| is_open(replay.state))
        || suspects::replay_next(state, ctx, job)
    {
        return;
    }
    let Some(row) = state.jobs.get(&job) else { return };
    if let Some(round) = suspects::first_false_round(state, job)
        && rollback::is_possible(state, ctx.now_ms, row)
    {
        return rollback::roll_back(state, ctx, job, round);
    }
    if row.accepted == Some(false) {
        let text = row.reason.clone();
        pay(state, ctx, job);
        return close::close(
            state,
            ctx,
            job,
            JobState::Rejected,
            CloseReason::ProofRejected,
            &text,
        );
    }
    let (reports, is_language) = (accuracies(state, job), row.spec.language().is_some());
    if let Some(((defender, claimed), challenger)) =
        vote::next_game(state, (job, Subject::Accuracy), &reports, |one, other| one != other)
    {
        return opening::challenge(
            state,
            ctx,
            Subject::Accuracy,
            claims::accuracy(state, job, defender, claimed),
            challenger,
        );
    }
    let (protected, others): (Vec<_>, Vec<_>) =
        reports.iter().partition(|(machine, _)| state.is_protected(job, *machine));
    let accuracy =
        majority_accuracy(state, job, if protected.is_empty() { &others } else { &protected });
    if accuracy.is_none() && !state.is_refereed(job) {
        let text = "Its verifiers counted different right answers.";
        return close::close(state, ctx, job, JobState::Failed, CloseReason::Undecided, text);
    }
    for (machine, _) in
        others.into_iter().filter(|(_, counted)| accuracy.is_some_and(|of| of != *counted))
    {
        member_status::mark_guilty(state, job, machine);
    }
    // A language model has no accuracy, which a settled job shows as a count of no rows.
    let accuracy = accuracy.or(is_language.then_some(Accuracy {
        first_correct: 0,
        last_correct: 0,
        total: 0,
    }));
    let credits = if state.is_in_house(job) { Vec::new() } else { credit_work(state, ctx, job) };
    let Some(row) = state.jobs.get_mut_for_verdicts(&job) else { return };
    row.accuracy = accuracy;
    row.accepted = Some(true);
    pay(state, ctx, job);
    for (machine, micro_ut) in credits {
        let fee = |row: &JobRow| row.member(machine)?.paid_training.fee_paid(row.fee_bp);
        let fee = state.jobs.get(&job).and_then(fee).unwrap_or(Money::ZERO);
        weights::credit_training(state, ctx, machine, micro_ut, fee);
    }
    close::close(state, ctx, job, JobState::Settled, CloseReason::Completed, "");
}

/// Returns the accuracy that each verifier has measured, unless the verifier has forfeited its pay.
fn accuracies(state: &State, job: JobId) -> Vec<(MachineId, Accuracy)> {
    let reports = state
        .replays_of(job)
        .filter_map(|replay| Some((replay.verifier?, replay.report.as_ref()?.accuracy)));
    let is_credible = |machine| {
        !state.is_refereed(job) || state.jobs.get(&job).is_some_and(|row| !row.is_guilty(machine))
    };
    reports.filter(|(machine, _)| is_credible(*machine)).collect()
}

/// Returns the accuracy that a strict majority of the verifiers' owners measured. If a single
/// differing count could end a job unpaid, a buyer would need only one machine to avoid paying.
fn majority_accuracy(
    state: &State,
    job: JobId,
    reports: &[(MachineId, Accuracy)],
) -> Option<Accuracy> {
    let owners = |counted: Option<Accuracy>| {
        let selected =
            reports.iter().filter(|(_, of)| counted.is_none_or(|counted| counted == *of));
        let parties = selected.filter_map(|(machine, _)| {
            Some(state.party_in(job, *machine, state.machines.get(machine)?.owner))
        });
        parties.collect::<BTreeSet<AccountId>>().len()
    };
    let all = owners(None);
    let mut majorities =
        reports.iter().map(|(_, of)| *of).filter(|of| owners(Some(*of)).saturating_mul(2) > all);
    // An owner whose machines report different accuracies counts towards each of them, which could
    // produce two majorities.
    majorities.next().filter(|first| majorities.all(|other| other == *first))
}

/// Excludes the leases with an unopened segment from pay and credit, and credits all others
/// unless a segment has stayed unchecked.
/// Returns each member's credit in micro-ut.
fn credit_work(state: &mut State, ctx: &mut Context, job: JobId) -> Vec<(MachineId, u128)> {
    // The rounds that a rollback has kept have passed an earlier sample, and are paid in any case.
    let kept = state.rollback_rounds(job).last().copied().unwrap_or(0);
    let unopened: BTreeSet<(u32, MachineId, u32)> = state
        .replays_of(job)
        .filter(|replay| replay.state == ReplayState::Unopened && replay.round >= kept)
        .filter_map(|replay| {
            let task = state.jobs.tasks().get(&(job, replay.round, replay.virtual_worker))?;
            Some((replay.round, task.machine, task.attempt))
        })
        .collect();
    let mut unpaid: BTreeMap<MachineId, (u64, u32)> = BTreeMap::new();
    for (round, machine, attempt) in unopened {
        let (ms, tasks) = unpaid.entry(machine).or_default();
        for (_, task) in
            state.tasks_of(job, round).filter(|(_, t)| t.machine == machine && t.attempt == attempt)
        {
            *ms = ms.saturating_add(task.billed_ms);
            *tasks = tasks.saturating_add(1);
        }
    }
    let is_checked = state.sample_of(job).all(|replay| replay.state != ReplayState::Unchecked);
    let Some(row) = state.jobs.get_mut_for_verdicts(&job) else { return Vec::new() };
    let credit = row.spec.credit_micro_ut();
    let mut credits = Vec::new();
    for member in row.members.iter_mut().filter(|member| member.status != MemberStatus::Guilty) {
        let (unpaid_ms, unpaid_tasks) = unpaid.get(&member.machine).copied().unwrap_or_default();
        member.unpaid_ms = unpaid_ms;
        let tasks = member.tasks.saturating_sub(unpaid_tasks);
        credits.extend(is_checked.then_some((member.machine, credit.saturating_mul(tasks.into()))));
    }
    let replayed = replayers(state, job);
    for machine in &replayed {
        power::credit_drilling(state, *machine, credit);
    }
    for (machine, micro_ut) in &credits {
        power::credit_training(state, *machine, *micro_ut);
    }
    for machine in credits.iter().map(|(machine, _)| *machine).chain(replayed) {
        index_sync::machine_changed(state, ctx, machine);
    }
    credits
}

/// Returns the verifier of each segment whose replay matched the prover's sealed trace. These
/// verifiers earn credit as for drilling, because the beacon elected them and their results were
/// compared bit for bit.
fn replayers(state: &State, job: JobId) -> Vec<MachineId> {
    let Some(row) = state.jobs.get(&job) else { return Vec::new() };
    let equal = state.replays_of(job).filter(|replay| replay.state == ReplayState::Equal);
    equal.filter_map(|replay| replay.verifier).filter(|machine| !row.is_guilty(*machine)).collect()
}

/// Names a segment or, if its round is given, a model.
pub(super) fn describe(segment: u64, model: Option<u32>) -> String {
    model.map_or_else(
        || format!("segment {segment} of a training"),
        |round| format!("model {round} of a training"),
    )
}

/// Rejects a job's proof because a machine's claim in a replay has fallen. A refereed job still pays
/// the other machines, or a buyer would need only one cheating machine of its own to train for free.
pub(super) fn reject(
    state: &mut State,
    ctx: &mut Context,
    key @ (job, _): (JobId, u64),
    accused: MachineId,
    (reason, text): (CloseReason, &str),
) {
    replay_leases::withdraw(state, ctx, key, ReplayState::Unequal);
    if let Some(row) = state.jobs.get_mut_for_verdicts(&job).filter(|row| row.accepted.is_none()) {
        (row.accepted, row.reason) = (Some(false), text.to_owned());
    }
    if !state.is_refereed(job) {
        return close::close(state, ctx, job, JobState::Rejected, reason, text);
    }
    member_status::mark_guilty(state, job, accused);
    // A convicted machine's earlier segments decide how far the job is rolled back.
    let false_round = suspects::first_false_round(state, job);
    let is_moot = |replay: &&ReplayRow| {
        replay.prover == accused
            && !(state.is_suspect_segment(job, replay.segment) && Some(replay.round) < false_round)
            && matches!(replay.state, ReplayState::Waiting | ReplayState::Replayed)
    };
    for segment in
        state.replays_of(job).filter(is_moot).map(|replay| replay.segment).collect::<Vec<_>>()
    {
        replay_leases::withdraw(state, ctx, (job, segment), ReplayState::Unchecked);
    }
}
