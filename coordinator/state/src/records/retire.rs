//! Removes the rows of whatever has ended and can no longer change, and records them.

use super::{append::append, queue};
use crate::{
    access::attribution,
    accounting::usage_id,
    agreements::periods,
    arrays::verifiers::SAMPLING_WINDOW_MS,
    budgets,
    catalog::royalties,
    context::Context,
    custody::encryption,
    disputes::{funds, stalls},
    ids::{AgreementId, JobId, OfferId},
    job_rows::RetiredRows,
    money::Money,
    rows::{
        disputes::DisputeStage,
        records::{Resident, Retiree},
        time::Timer,
    },
    state::State,
};
use matrixai_proto::v1::{self, RecordKind};
use matrixai_protocol::calendar::day_of;
use std::collections::BTreeMap;

/// The number of rows that every log entry may retire. A subject retires as a whole, so the last one
/// can exceed what is left.
const ROWS_PER_ENTRY: u64 = 8_192;
/// An entry may retire one more row for this many of its bytes, so that retirement keeps up with the
/// jobs that large entries create.
const ENTRY_BYTES_PER_ROW: u64 = 2;
/// The work of examining a subject, in rows.
const EXAMINATION_ROWS: u64 = 4;
/// The bounds on the time after which a subject that had to stay is examined again, in ms.
const RETRY_MS_MIN: u64 = 1_000;
const RETRY_MS_MAX: u64 = 3_600_000;

/// Retires what is due before the commands of a log entry of this many bytes.
pub(crate) fn run(state: &mut State, ctx: &mut Context, entry_bytes: usize) {
    let mut left = ROWS_PER_ENTRY.saturating_add(entry_bytes as u64 / ENTRY_BYTES_PER_ROW);
    while left > 0
        && let Some((ended_ms, retiree)) = queue::pop_due(state, ctx.now_ms)
    {
        let rows = examine(state, ctx, retiree, ended_ms);
        left = left.saturating_sub(rows.saturating_add(EXAMINATION_ROWS));
    }
    retire_usage(state, ctx);
}

/// Retires the usage of earlier days.
fn retire_usage(state: &mut State, ctx: &mut Context) {
    let mut left = ROWS_PER_ENTRY;
    while left > 0 {
        let due = state.accounting.take_due(day_of(ctx.now_ms));
        let Some(id) = due.first().map(|(key, _)| usage_id(key.day, key.account)) else { return };
        let mut rows = RetiredRows::default();
        rows.whole("usage", &due);
        let rows = record(state, ctx, (RecordKind::Usage, id), None, rows);
        left = left.saturating_sub(rows.saturating_add(EXAMINATION_ROWS));
    }
}

/// Retires a subject that ended at `ended_ms`, or sets a timer if it must stay. Returns the number of
/// rows that have left the state.
pub(crate) fn examine(
    state: &mut State,
    ctx: &mut Context,
    retiree: Retiree,
    ended_ms: u64,
) -> u64 {
    let retired = match retiree {
        Retiree::Job(job) => retire_job(state, ctx, job),
        Retiree::Offer(offer) => retire_offer(state, ctx, offer),
        Retiree::Agreement(agreement) => retire_agreement(state, ctx, agreement),
        Retiree::Volume(volume) => {
            let mut rows = RetiredRows::default();
            state.storage.take_deletion(volume.0, &mut rows);
            Some(record(state, ctx, (RecordKind::Volume, volume.0), None, rows))
        }
    };
    retired.unwrap_or_else(|| {
        // The delay grows with the age, so that a subject is examined only a few times for each
        // doubling of the time for which it must stay.
        let delay_ms = (ctx.now_ms.saturating_sub(ended_ms) / 4).clamp(RETRY_MS_MIN, RETRY_MS_MAX);
        state.timers.set(ctx.now_ms.saturating_add(delay_ms), Timer::Retire(retiree, ended_ms));
        0
    })
}

fn record(
    state: &mut State,
    ctx: &mut Context,
    subject: (RecordKind, [u8; 20]),
    job: Option<v1::JobSummary>,
    rows: RetiredRows,
) -> u64 {
    let count = rows.count;
    append(state, ctx, subject, job, rows);
    count
}

fn retire_offer(state: &mut State, ctx: &mut Context, offer: OfferId) -> Option<u64> {
    let Some(machine) = state.offer(offer).map(|row| row.machine) else { return Some(0) };
    // A training rents its machines without agreements, so it pins no offer.
    if state.records.is_pinned(offer.0) || state.market.is_rented_under(machine, offer) {
        return None;
    }
    let mut rows = RetiredRows::default();
    state.market.take_offer(offer, &mut rows);
    Some(record(state, ctx, (RecordKind::Offer, offer.0), None, rows))
}

fn is_settled(state: &State, agreement: AgreementId) -> bool {
    state.agreements.exclusive_job(agreement).is_none()
        && state.agreement(agreement).is_none_or(|row| {
            row.closed.is_some() && row.locked.is_zero() && row.due_ms().is_none()
        })
}

fn retire_agreement(state: &mut State, ctx: &mut Context, id: AgreementId) -> Option<u64> {
    if !is_settled(state, id) || state.records.is_pinned(id.0) {
        return None;
    }
    let (mut rows, Some(row)) = (RetiredRows::default(), state.agreements.remove(id)) else {
        return Some(0);
    };
    state.records.pins.remove(&(row.offer.0, id.0));
    attribution::forget(state, id.0);
    state.market.copy_billing(row.offer, &mut rows);
    state.market.keep_pay(row.matched_ms, row.machine, row.paid);
    state.pools.take_sale(row.machine, id, &mut rows);
    rows.one("agreements", Some(row));
    Some(record(state, ctx, (RecordKind::Agreement, id.0), None, rows))
}

/// Returns whether a command or a timer can still change a closed job, or the money paid for it.
fn can_change(state: &State, job: JobId) -> bool {
    let closed_ms = state.closed_ms(job).unwrap_or(0);
    let has_dispute = state
        .disputes
        .in_job(job)
        .any(|row| row.stage != DisputeStage::Closed || state.escrow(row.id).is_some());
    let can_be_checked = state.verification(job).is_some_and(|row| {
        row.is_serving && state.now_ms().saturating_sub(closed_ms) <= SAMPLING_WINDOW_MS
            || state.royalties(job).is_some()
                && stalls::running_ms(state, closed_ms) <= periods::dispute_ms(state)
            || state
                .array_members(job)
                .any(|(machine, _)| funds::rentals(state, job, machine).next().is_some())
    });
    // The order for a replacement machine is cancelled through the agreement that it replaces.
    let can_rent = |agreement| {
        let order = state.agreement(agreement).and_then(|row| row.reorder);
        order.is_some_and(|order| state.market.orders().contains(&order))
    };
    has_dispute
        || can_be_checked
        || state.arrays.is_in_use(job)
        || state.is_disputable(job)
        || royalties::are_reserved(state, job)
        || !state.earnings.locked_in(job).is_empty()
        || state.records.rentals_of(job).any(|of| !is_settled(state, of) || can_rent(of))
}

fn retire_job(state: &mut State, ctx: &mut Context, job: JobId) -> Option<u64> {
    let Some((owner, &resident)) = state.owner_of(job).zip(state.records.residents.get(&job))
    else {
        return Some(0);
    };
    if !resident.is_recalled {
        if can_change(state, job) {
            return None;
        }
        // The sources are released even if this job has to stay. A pipeline whose newest job is open
        // would otherwise keep all its earlier jobs.
        for source in queue::sources(state, job) {
            state.records.pins.remove(&(source, job.0));
        }
    }
    if resident.retained_ms > ctx.now_ms || state.records.is_pinned(job.0) {
        return None;
    }
    budgets::release(state, owner, resident.charged_bytes);
    if resident.is_recalled {
        return Some(take_job(state, job).count);
    }
    let summary = summary(state, job, resident);
    count(state, job, &summary.state);
    state.jobs.forget_submission(owner, resident.index, job);
    for agreement in state.records.rentals_of(job).collect::<Vec<_>>() {
        state.records.pins.remove(&(agreement.0, job.0));
    }
    if let Some(row) = state.jobs.get(&job) {
        for member in &row.members {
            state.market.keep_pay(row.matched_ms, member.machine, member.paid());
        }
        // Stale timers are harmless, but these two can be weeks away.
        state.timers.cancel(row.rental_end_ms().saturating_add(1), Timer::Job(job));
    } else if let Some(row) = state.arrays.get(&job) {
        state.timers.cancel(row.recheck_ms, Timer::Job(job));
    }
    let rows = take_job(state, job);
    Some(record(state, ctx, (RecordKind::Job, job.0), Some(summary), rows))
}

/// Removes and returns all rows of a job. The rows of its vault are copied, and removed only with the
/// vault's last job.
pub(super) fn take_job(state: &mut State, job: JobId) -> RetiredRows {
    let mut rows = RetiredRows::default();
    copy_vault_rows(state, job, &mut rows);
    let is_last = queue::vault_pin(state, job).is_some_and(|vault| {
        state.records.pins.remove(&(vault, job.0));
        !state.records.is_pinned(vault)
    });
    encryption::forget(state, job, is_last);
    if let Some((owner, custody)) = state.owner_of(job).zip(state.custodies.get(&job))
        && is_last
    {
        state.storage.forget_urls(owner, custody.vault);
    }
    state.records.residents.remove(&job);
    state.storage.take_deletion(job.0, &mut rows);
    state.storage.forget_user(job);
    state.disputes.take_disputes(job, &mut rows);
    state.arrays.forget_dependencies(job);
    state.arrays.take_withheld(job, &mut rows);
    state.pools.take_hires(job, &mut rows);
    state.visit_job_tables(&mut |name, table| table.take(name, job, &mut rows));
    rows
}

/// Copies the rows that a job shares with its retries.
pub(super) fn copy_vault_rows(state: &State, job: JobId, rows: &mut RetiredRows) {
    if let Some((owner, custody)) = state.owner_of(job).zip(state.custodies.get(&job)) {
        state.custodies.copy_owners_key(owner, custody.vault, rows);
        state.storage.copy_urls(owner, custody.vault, rows);
    }
}

fn summary(state: &State, job: JobId, resident: Resident) -> v1::JobSummary {
    let rentals = state.records.rentals_of(job).filter_map(|id| state.agreement(id));
    let cost = (rentals.flat_map(|row| [row.paid, row.fees]))
        .chain(state.hold(job).into_iter().flat_map(|hold| [hold.paid, hold.fees]))
        .try_fold(Money::ZERO, Money::checked_add);
    let attribution = state.attribution(job).cloned().unwrap_or_default();
    let common = v1::JobSummary {
        member: attribution.name,
        project: attribution.project,
        index: resident.index,
        cost: cost.unwrap_or(Money::MAX).to_string(),
        ..v1::JobSummary::default()
    };
    if let Some(row) = state.arrays.get(&job) {
        return v1::JobSummary {
            owner: row.owner.0.into(),
            name: row.name.clone(),
            state: row.state.as_str().to_owned(),
            submitted_ms: row.submitted_ms,
            started_ms: row.started_ms,
            closed_ms: row.closed_ms,
            tasks: row.done,
            machines: row.members,
            cores: row.spec.form.cores,
            gpus_e2: row.spec.form.gpus_e2,
            cpu_us: row.ran_us,
            ..common
        };
    }
    let Some(row) = state.jobs.get(&job) else { return common };
    let machines = || row.members.iter().filter_map(|member| state.machine(member.machine));
    let gpus = machines().map(|of| of.inventory.gpus.len()).fold(0, usize::saturating_add);
    v1::JobSummary {
        owner: row.owner.0.into(),
        name: row.name.clone(),
        state: row.state.as_str().to_owned(),
        is_training: true,
        submitted_ms: row.submitted_ms,
        started_ms: row.matched_ms,
        closed_ms: row.closed_ms,
        tasks: row.members.iter().map(|member| member.tasks.into()).fold(0, u64::saturating_add),
        machines: u32::try_from(row.members.len()).unwrap_or(u32::MAX),
        cores: machines().map(|of| of.inventory.cores).fold(0, u32::saturating_add),
        gpus_e2: u32::try_from(gpus.saturating_mul(100)).unwrap_or(u32::MAX),
        cpu_us: row.members.iter().map(|member| member.cpu_us).fold(0, u64::saturating_add),
        ..common
    }
}

/// Adds a job that is about to retire in this final state to the totals.
fn count(state: &mut State, job: JobId, final_state: &str) {
    let increment = |counts: &mut BTreeMap<String, u64>, name: &str| match counts.get_mut(name) {
        Some(count) => *count = count.saturating_add(1),
        None => drop(counts.insert(name.to_owned(), 1)),
    };
    let lost_saves = state.unsaved_volumes(job).count() as u64;
    if state.records.totals.is_empty() {
        state.records.totals.insert((), Default::default());
    }
    let Some(totals) = state.records.totals.get_mut(&()) else { return };
    increment(&mut totals.jobs, final_state);
    totals.lost_saves = totals.lost_saves.saturating_add(lost_saves);
    if let Some(row) = state.arrays.get(&job) {
        totals.done_tasks = totals.done_tasks.saturating_add(row.done);
        totals.failed_tasks = totals.failed_tasks.saturating_add(row.failed);
    }
    for row in state.disputes.in_job(job) {
        row.verdict.iter().for_each(|verdict| increment(&mut totals.verdicts, verdict.as_str()));
        let convicted = row.parties.iter().filter(|of| of.is_convicted && of.machine().is_some());
        totals.convictions = totals.convictions.saturating_add(convicted.count() as u64);
    }
}
