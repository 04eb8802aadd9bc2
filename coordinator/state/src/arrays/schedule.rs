//! Arrays that are submitted again and again: one in state `scheduled`, of which nothing is ever leased, and each time a copy of it.
//!
//! There is one copy at a time: while the last one is open, or its owner holds the schedule, a time is left out. Times that pass while the cluster is
//! away are made up for once, not one by one.

pub(super) use crate::rows::arrays::ScheduleRow;

use super::{ArrayRow, ArrayState, checkpoints, outages, submit};
use crate::{
    command::PlaceOrder,
    context::Context,
    expiry::Timer,
    ids::{JobId, made_id},
    invariants::ensure,
    outcome::{Detail, Refusal},
    state::State,
};
use matrixai_protocol::{
    array::{ArrayError, Program},
    calendar::format_utc,
    cron::{Cron, CronError},
};

/// Puts an array where it is submitted from. Refused for times that are none, an id that is known, or too many open jobs.
pub(super) fn put(
    state: &mut State,
    ctx: &mut Context,
    row: ArrayRow,
    program: Program,
    every: String,
    rent: Option<PlaceOrder>,
) -> Result<(), Refusal> {
    let bad = |error: CronError| Refusal::BadArray(Detail::new(ArrayError::from(error)));
    let cron = Cron::parse(&every).map_err(bad)?;
    let next_ms = cron.next(ctx.now_ms).ok_or_else(|| bad(CronError::Never))?;
    submit::check_new(state, row.owner, row.id, 1)?;
    let id = row.id;
    ctx.event("job.scheduled", id, format!("Account {} has {:?} submitted at {every:?}.", row.owner, row.name));
    submit::insert(state, ctx, ArrayRow { state: ArrayState::Scheduled, ..row }, program);
    let refused = String::new();
    let schedule = ScheduleRow { every, cron, next_ms, submitted: 0, last: None, left_out: 0, refused, rent };
    state.arrays.schedules.insert(id, schedule);
    state.timers.set(next_ms, Timer::Job(id));
    Ok(())
}

/// It may be time to submit one.
pub(super) fn on_due(state: &mut State, ctx: &mut Context, id: JobId) {
    let (Some(row), Some(schedule)) = (state.arrays.rows.get(&id), state.arrays.schedules.get(&id)) else { return };
    if schedule.next_ms > ctx.now_ms {
        return;
    }
    let (row, mut schedule) = (row.clone(), schedule.clone());
    let last = schedule.last.and_then(|last| state.arrays.rows.get(&last));
    let waits = row.held || last.is_some_and(|last| !last.state.closed());
    let made = if waits { None } else { Some(submit_next(state, ctx, row, &schedule)) };
    let left_out = schedule.left_out.saturating_add(1);
    match made {
        Some(Ok(made)) => {
            schedule.refused.clear();
            (schedule.submitted, schedule.last) = (schedule.submitted.saturating_add(1), Some(made));
        }
        Some(Err(refusal)) => {
            schedule.left_out = left_out;
            schedule.refused = refusal.to_string();
            ctx.event("job.not_submitted", id, format!("It was time for {id}, but {refusal}."));
        }
        None => schedule.left_out = left_out,
    }
    // None for years means never: it ends with its owner.
    if let Some(next_ms) = schedule.cron.next(ctx.now_ms) {
        schedule.next_ms = next_ms;
        state.timers.set(next_ms, Timer::Job(id));
    }
    state.arrays.schedules.insert(id, schedule);
}

/// Submits the next copy; answers its id.
fn submit_next(state: &mut State, ctx: &mut Context, row: ArrayRow, schedule: &ScheduleRow) -> Result<JobId, Refusal> {
    let (mut key, mut number) = ([0; 32], [0; 16]);
    key[..20].copy_from_slice(&row.id.0);
    number[..8].copy_from_slice(&schedule.submitted.to_le_bytes());
    let id = JobId(made_id("job", &key, &number, 0));
    let program = state.arrays.programs.get(&row.id).cloned().unwrap_or_default();
    let rent = schedule.rent.clone().map(|order| {
        let life_ms = order.expires_ms.saturating_sub(row.submitted_ms);
        PlaceOrder { expires_ms: ctx.now_ms.saturating_add(life_ms), ..order }
    });
    let folder = state.arrays.checkpoint_folders.get(&row.id).cloned().unwrap_or_default();
    let (custody, away_s) = (state.custodies.get(&row.id).cloned(), state.away_s(row.id));
    submit::open(state, ctx, ArrayRow { id, state: ArrayState::Waiting, ..row }, program, Vec::new(), rent)?;
    checkpoints::open(state, id, folder, None);
    state.custodies.open(id, custody);
    outages::configure(state, id, away_s);
    Ok(id)
}

/// When an array is submitted next, for people.
pub(super) fn outlook(schedule: &ScheduleRow) -> String {
    let next = format!("It is submitted next at {} UTC.", format_utc(schedule.next_ms));
    match schedule.refused.as_str() {
        "" => next,
        why => format!("{next} The last time it could not be: {why}."),
    }
}

/// Nothing is leased of a schedule, and it has its row.
pub(super) fn check(state: &State, row: &ArrayRow) -> Result<(), String> {
    let id = row.id;
    let idle = row.waiting == 0 && row.done == 0 && state.array_leases(id).next().is_none();
    ensure(idle, || format!("schedule {id} has tasks"))?;
    ensure(state.arrays.schedules.contains(&id), || format!("schedule {id} has no times"))
}
