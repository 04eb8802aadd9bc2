//! Recurring array jobs. The template is a job in state `scheduled`, which is never leased, and
//! each run is a copy of it.
//!
//! Only one run is open at a time: an occurrence is skipped while the previous run is open or the
//! owner has put the schedule on hold. Occurrences that are missed while the cluster is down result
//! in a single run.

use super::{authorisations, checkpoints, gang_networks, outages, submit, throttle};
use crate::custody::encryption;
use crate::storage::volumes;
use crate::{
    access::attribution,
    command::market::PlaceOrder,
    context::Context,
    ids::{JobId, derive_object_id},
    invariants::ensure,
    outcome::{Detail, Refusal},
    records::queue,
    rows::{
        arrays::{ArrayRow, ArrayState, ScheduleRow},
        time::Timer,
    },
    state::State,
};
use matrixai_protocol::{
    array::{ArrayError, Program},
    calendar::format_utc,
    cron::{Cron, CronError},
};

/// Stores the template of a recurring job. Refuses an invalid cron expression, an id that already
/// exists, or too many open jobs.
pub(super) fn create(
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
    let bytes = submit::check_new(state, ctx, (&row, &program), 1)?;
    let id = row.id;
    ctx.event(
        "job.scheduled",
        id,
        format!("Account {} scheduled {:?} to be submitted at {every:?}.", row.owner, row.name),
    );
    submit::insert(state, ctx, (ArrayRow { state: ArrayState::Scheduled, ..row }, program), bytes);
    let refused = String::new();
    let schedule =
        ScheduleRow { every, cron, next_ms, submitted: 0, last: None, skipped: 0, refused, rent };
    state.arrays.schedules.insert(id, schedule);
    state.timers.set(next_ms, Timer::Job(id));
    Ok(())
}

/// Submits the next run of a recurring job if it is due.
pub(super) fn on_due(state: &mut State, ctx: &mut Context, id: JobId) {
    let (Some(row), Some(schedule)) = (state.arrays.rows.get(&id), state.arrays.schedules.get(&id))
    else {
        return;
    };
    if schedule.next_ms > ctx.now_ms {
        return;
    }
    let (row, mut schedule) = (row.clone(), schedule.clone());
    let last = schedule.last.and_then(|last| state.arrays.rows.get(&last));
    let skip = row.held || last.is_some_and(|last| !last.state.closed());
    let submitted = if skip { None } else { Some(submit_next(state, ctx, row, &schedule)) };
    let skipped = schedule.skipped.saturating_add(1);
    match submitted {
        Some(Ok(submitted)) => {
            schedule.refused.clear();
            (schedule.submitted, schedule.last) =
                (schedule.submitted.saturating_add(1), Some(submitted));
        }
        Some(Err(refusal)) => {
            schedule.skipped = skipped;
            schedule.refused = refusal.to_string();
            ctx.event(
                "job.not_submitted",
                id,
                format!(
                    "A run of the recurring job {id} was due, but was not submitted: {refusal}."
                ),
            );
        }
        None => schedule.skipped = skipped,
    }
    // If no occurrence is found within years, the schedule never fires again and stays until its
    // owner cancels it.
    if let Some(next_ms) = schedule.cron.next(ctx.now_ms) {
        schedule.next_ms = next_ms;
        state.timers.set(next_ms, Timer::Job(id));
    }
    state.arrays.schedules.insert(id, schedule);
}

/// Submits the next run of a recurring job and returns the run's job id.
fn submit_next(
    state: &mut State,
    ctx: &mut Context,
    row: ArrayRow,
    schedule: &ScheduleRow,
) -> Result<JobId, Refusal> {
    let (mut key, mut number) = ([0; 32], [0; 16]);
    key[..20].copy_from_slice(&row.id.0);
    number[..8].copy_from_slice(&schedule.submitted.to_le_bytes());
    let id = JobId(derive_object_id("job", &key, &number, 0));
    let program = state.arrays.programs.get(&row.id).cloned().unwrap_or_default();
    let rent = schedule.rent.clone().map(|order| {
        let life_ms = order.expires_ms.saturating_sub(row.submitted_ms);
        PlaceOrder { expires_ms: ctx.now_ms.saturating_add(life_ms), ..order }
    });
    let directory = state.arrays.checkpoint_directories.get(&row.id).cloned().unwrap_or_default();
    let (custody, away_s) = (state.custodies.get(&row.id).cloned(), state.away_s(row.id));
    let (network, template) = (state.gang_network(row.id), row.id);
    let mounts = state.mounts(template).to_vec();
    // The detail is dropped, because the sentence of the refusal becomes a part of the state.
    volumes::check_available(state, row.owner, &mounts, |_| false).map_err(|refusal| {
        if matches!(refusal, Refusal::UnknownVolume) {
            refusal
        } else {
            Refusal::VolumeInUse(Detail::default())
        }
    })?;
    ctx.actor = attribution::of_schedule(state, row.owner, template)?;
    let row = ArrayRow { id, state: ArrayState::Waiting, ..row };
    let opened = submit::open(state, ctx, row, program, Vec::new(), rent);
    ctx.actor = None;
    opened.map_err(Refusal::without_member_detail)?;
    checkpoints::open(state, id, directory, None);
    authorisations::inherit(state, template.0, id.0);
    state.custodies.open(id, custody);
    queue::pin_vault(state, id);
    encryption::inherit(state, template, id);
    volumes::mount(state, id, mounts, false);
    outages::configure(state, id, away_s);
    throttle::configure(state, id, throttle::own_limit(state, template).unwrap_or(0));
    gang_networks::configure(state, id, network);
    Ok(id)
}

/// Tells users when a recurring job is submitted next.
pub(super) fn describe_next(schedule: &ScheduleRow) -> String {
    let next = format!("It is submitted next at {} UTC.", format_utc(schedule.next_ms));
    match schedule.refused.as_str() {
        "" => next,
        reason => format!("{next} Its last submission was refused: {reason}."),
    }
}

/// Checks that a recurring job has a schedule row and that none of its tasks is pending or leased.
pub(super) fn check(state: &State, row: &ArrayRow) -> Result<(), String> {
    let id = row.id;
    let idle = row.waiting == 0 && row.done == 0 && state.array_leases(id).next().is_none();
    ensure(idle, || format!("schedule {id} has tasks"))?;
    ensure(state.arrays.schedules.contains(&id), || {
        format!("recurring job {id} has no schedule row")
    })
}
