//! The pay and the credit of a step-synchronous job's members.
//!
//! A lease lasts for the whole job, including the time in which a member waits for others, so
//! members are billed for their tokens instead: for the time that these take at the speed at which
//! the machine was rented. The total is limited to the time for which it has been a member. A limit
//! on each segment would underpay when several checkpoints are agreed at once after a wait.
//!
//! The time in which a segment has waited for the buyer's rewards counts as the tokens that each of its
//! members could have trained on meanwhile.

use crate::{
    blocks::weights,
    context::Context,
    ids::{JobId, MachineId},
    jobs::language,
    market::index_sync,
    money::Money,
    power,
    rows::{
        jobs::{JobRow, Member, MemberStatus},
        steps::{BilledWork, Participant, SegmentResult, SegmentWork},
    },
    state::State,
};
use matrixai_protocol::{
    spec::TrainingSpec,
    steps::{CHECK_INTERVAL, Synchronisation},
};

const MS_PER_S: u128 = 1_000;

/// Returns `value * numerator / denominator`, rounded up, or 0 if the denominator is 0.
fn scale(value: u128, numerator: u128, denominator: u128) -> u128 {
    if denominator == 0 { 0 } else { value.saturating_mul(numerator).div_ceil(denominator) }
}

fn saturate(value: u128) -> u64 {
    u64::try_from(value).unwrap_or(u64::MAX)
}

/// Returns the number of operations that training on this many input tokens takes.
pub(super) fn operations(spec: &TrainingSpec, tokens: u64) -> u128 {
    spec.language().map_or(0, |language| {
        scale(tokens.into(), language.example_ops().into(), language.mean_work().into())
    })
}

/// Returns the expected number of a contribution's tokens that fall into the checked steps.
pub(super) fn checked_tokens(spec: &TrainingSpec, segment: u32, work: &SegmentWork) -> u64 {
    let steps = spec.steps_of(segment).len() as u128;
    saturate(scale(work.tokens.into(), steps.div_ceil(CHECK_INTERVAL.into()), steps))
}

/// Returns the tokens that a member is billed for its contribution to a segment that has waited for
/// `waited_ms`.
fn trained_tokens(spec: &TrainingSpec, member: &Member, work: &SegmentWork, waited_ms: u32) -> u64 {
    let waited_ms = waited_ms.min(language::reward_wait_ms(spec));
    let ops = scale(waited_ms.into(), member.speed_matched.into(), MS_PER_S);
    work.tokens.saturating_add(saturate(scale(ops, 1, operations(spec, 1))))
}

/// Returns the time, in ms, for which an agreed segment has waited for the buyer's rewards.
fn waited_ms(state: &State, job: JobId, segment: u32) -> u32 {
    state.reading(job, segment.saturating_add(1)).map_or(0, |reading| reading.waited_ms())
}

/// Returns the times, in ms, that a member is billed for training and for checks, if it has done
/// this work within `elapsed_ms`.
fn billed_ms(spec: &TrainingSpec, member: &Member, work: BilledWork, elapsed_ms: u64) -> [u64; 2] {
    let nominal_ms =
        |tokens| saturate(scale(operations(spec, tokens), MS_PER_S, member.speed_matched.into()));
    let BilledWork { trained_tokens, checked_tokens } = work;
    let trained_ms = nominal_ms(trained_tokens).min(elapsed_ms);
    let checked_ms = if trained_tokens == 0 {
        nominal_ms(checked_tokens)
    } else {
        saturate(scale(checked_tokens.into(), trained_ms.into(), trained_tokens.into()))
    };
    [trained_ms, checked_ms.min(elapsed_ms)]
}

/// Bills a segment that has just been verified. The members are paid at the settlement.
pub(super) fn bill_segment(state: &mut State, now_ms: u64, job: JobId, segment: u32) {
    let end = segment.saturating_add(1);
    let agreed_ms = state.jobs.rounds().get(&(job, end)).map_or(now_ms, |round| round.closed_ms);
    let checks: Vec<(SegmentWork, bool, Option<MachineId>)> = state
        .steps
        .checks_in(job, segment..=segment)
        .map(|(_, check)| {
            let vote = state.steps.vote(job, end, check.work.machine);
            (check.work, vote.is_some_and(|vote| vote.endorses), check.verifier)
        })
        .collect();
    let waited_ms = waited_ms(state, job, segment);
    let Some((row, steps)) = state.step_rows_mut(job) else { return };
    // The hold covers only the rental, after which a job that was cut may still agree on checkpoints.
    let agreed_ms = agreed_ms.min(row.rental_end_ms());
    let add = |sum: &mut u64, tokens: u64| *sum = sum.saturating_add(tokens);
    for (work, endorsed, verifier) in checks {
        add(&mut steps.tokens, work.tokens);
        let member = row.member(work.machine).filter(|_| endorsed);
        if let Some((member, prover)) = member.zip(steps.participant_mut(work.machine)) {
            add(
                &mut prover.work.trained_tokens,
                trained_tokens(&row.spec, member, &work, waited_ms),
            );
        }
        if let Some(verifier) = verifier.and_then(|machine| steps.participant_mut(machine)) {
            add(&mut verifier.work.checked_tokens, checked_tokens(&row.spec, segment, &work));
        }
    }
    for (member, participant) in row.members.iter_mut().zip(&steps.participants) {
        // A member that does not compute may have been recruited after the agreement.
        let until_ms = if participant.work.trained_tokens == 0 { now_ms } else { agreed_ms };
        let elapsed_ms = until_ms.saturating_sub(participant.joined_ms);
        [member.trained_ms, member.verified_ms] =
            billed_ms(&row.spec, member, participant.work, elapsed_ms);
    }
}

/// Returns whether a job's hold covers its agreed segments and one more with this result.
/// The hold pays for the ordered machines over the whole rental, so only a job with recruits can
/// exceed it.
pub(super) fn can_pay_for(
    state: &State,
    now_ms: u64,
    job: JobId,
    segment: u32,
    result: &SegmentResult,
) -> bool {
    let Some((row, steps)) = state.step_rows(job) else { return false };
    if row.members.len() <= row.order.machines as usize {
        return true;
    }
    let agreed = state
        .steps
        .unverified_checks(job)
        .map(|((_, of, _), check)| (of, check.work, waited_ms(state, job, of)));
    let next = result.contributions.iter().map(|work| (segment, *work, result.reading.waited_ms()));
    let pending: Vec<(u32, SegmentWork, u32)> = agreed.chain(next).collect();
    let (mut total, mut checks_max) = (Money::ZERO, Money::ZERO);
    for (member, participant) in row.members.iter().zip(&steps.participants) {
        if member.status != MemberStatus::Guilty {
            let [without, with] = projected_pay(row, (member, participant), &pending, now_ms);
            total = total.checked_add(without).unwrap_or(Money::MAX);
            checks_max = checks_max.max(with.saturating_sub(without));
        }
    }
    // The verifiers are not known yet, so the most expensive member is assumed to do all checks.
    let cost =
        total.checked_add(checks_max).and_then(|pay| pay.checked_add(pay.fee_held(row.fee_bp)?));
    cost.zip(state.hold(job)).is_some_and(|(cost, hold)| cost <= hold.remaining())
}

/// Returns a member's pay once the pending contributions are verified: first if it checks none of
/// them, and then if it checks all those of other members. Each contribution has its segment and that
/// segment's time of waiting.
fn projected_pay(
    row: &JobRow,
    (member, participant): (&Member, &Participant),
    pending: &[(u32, SegmentWork, u32)],
    now_ms: u64,
) -> [Money; 2] {
    let mut all = participant.work;
    for (segment, work, waited_ms) in pending {
        if work.machine == member.machine {
            let tokens = trained_tokens(&row.spec, member, work, *waited_ms);
            all.trained_tokens = all.trained_tokens.saturating_add(tokens);
        } else {
            let tokens = checked_tokens(&row.spec, *segment, work);
            all.checked_tokens = all.checked_tokens.saturating_add(tokens);
        }
    }
    let own = BilledWork { checked_tokens: participant.work.checked_tokens, ..all };
    [own, all].map(|work| {
        let elapsed_ms = now_ms.saturating_sub(participant.joined_ms);
        let [trained_ms, checked_ms] = billed_ms(&row.spec, member, work, elapsed_ms);
        member.price_per_hour.rent_paid(trained_ms.saturating_add(checked_ms)).unwrap_or(Money::MAX)
    })
}

/// Credits the members of a job that has been paid with computing power and election weight for
/// their tokens. A seeded job earns neither, because its gradients could be stored and sent again.
/// Nor does a job with reward programs, whose author could skip the fuel that they burn, a job
/// whose tokens include the wait for its buyer's rewards, or an in-house job.
pub(super) fn credit(state: &mut State, ctx: &mut Context, job: JobId) {
    let Some((row, steps)) = state.step_rows(job) else { return };
    let has_programs = row.spec.language().is_some_and(|language| language.reward_fuel() > 0);
    if row.spec.sync != (Synchronisation::Step { seeded: false })
        || has_programs
        || language::reward_wait_ms(&row.spec) > 0
        || state.is_in_house(job)
    {
        return;
    }
    let (segment_credit, segment_ops) = (row.spec.credit_micro_ut(), row.spec.task_ops());
    let credit = |(member, participant): (&Member, &Participant)| {
        let ops = operations(&row.spec, participant.work.trained_tokens);
        let micro_ut = ops.saturating_mul(segment_credit).checked_div(segment_ops.into())?;
        let fee = member.paid_training.fee_paid(row.fee_bp).unwrap_or(Money::ZERO);
        (member.status != MemberStatus::Guilty).then_some((member.machine, micro_ut, fee))
    };
    let credits: Vec<_> = row.members.iter().zip(&steps.participants).filter_map(credit).collect();
    for (machine, micro_ut, fee) in credits {
        power::credit_training(state, machine, micro_ut);
        index_sync::machine_changed(state, ctx, machine);
        weights::credit_training(state, ctx, machine, micro_ut, fee);
    }
}
