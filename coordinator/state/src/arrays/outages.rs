//! Short network outages: an unreachable machine keeps its leases for as long as each job allows
//! (`run --away`).
//!
//! The state cannot tell a dropped link from a dead machine, and a worker runs its tasks without a
//! session. The leases of a lost machine therefore stay in its slot and queue, and are only marked
//! as *suspended*. One of three things ends a suspension:
//!
//! - The machine returns, and the lease continues. A worker that was restarted meanwhile reports
//!   the lease as crashed.
//! - The job's waiting time runs out, and the chunks are leased again. With `--away 0` this happens
//!   immediately.
//! - Another machine finishes the chunks. If the job allows speculative copies, idle machines start
//!   them without delay, each for other chunks.
//!
//! A worker that is paused or stopped reports this and returns its leases (`capacity.rs`), so no
//! job waits for it.

use super::{
    copies,
    lease::{self, LeaseStart},
    lost_leases, parallel_leases, pools, remaining,
};
use crate::{
    catalog::royalties,
    context::Context,
    ids::{JobId, MachineId},
    invariants::ensure,
    leases,
    plants::{InjectedBug, is_injected},
    rows::{
        agreements::{MS_PER_S, after},
        arrays::ArrayLease,
        machines::Lease,
        time::Timer,
    },
    state::State,
};
use matrixai_protocol::array::OFFLINE_S_DEFAULT;

/// The maximum number of suspended leases of one job that an idle machine examines.
const SCANNED_MAX: usize = 256;

impl State {
    /// Returns how long an unreachable machine keeps the tasks of a job, in seconds.
    pub fn away_s(&self, job: JobId) -> u32 {
        self.arrays.away.get(&job).copied().unwrap_or(OFFLINE_S_DEFAULT)
    }

    /// Returns how long an unreachable machine keeps the tasks of a job, in ms.
    pub(super) fn away_ms(&self, job: JobId) -> u64 {
        u64::from(self.away_s(job)).saturating_mul(MS_PER_S)
    }

    /// The ledger time at which a suspended lease ends, ms; `None` for a lease whose machine is
    /// online.
    pub fn suspended_until_ms(&self, job: JobId, attempt: u32) -> Option<u64> {
        self.arrays.suspended.get(&(job, attempt)).copied()
    }

    /// Whether a lease is a copy of one that is suspended. Such a copy may be the only one to
    /// finish, so it stores checkpoints.
    pub(super) fn replaces(&self, job: JobId, lease: &ArrayLease) -> bool {
        lease.original().is_some_and(|original| is_suspended(self, job, original))
    }
}

/// Stores how long a new job waits for unreachable machines. The default value needs no row.
pub(super) fn configure(state: &mut State, job: JobId, away_s: u32) {
    if away_s != OFFLINE_S_DEFAULT {
        state.arrays.away.insert(job, away_s);
    }
}

pub(super) fn is_suspended(state: &State, job: JobId, attempt: u32) -> bool {
    state.arrays.suspended.contains(&(job, attempt))
}

/// The suspended leases of a job, each with the ledger time at which it ends, ms.
pub(super) fn suspended(state: &State, job: JobId) -> impl Iterator<Item = (u32, u64)> {
    let rows = state.arrays.suspended.range((job, 0)..=(job, u32::MAX));
    rows.map(|((_, attempt), until_ms)| (*attempt, *until_ms))
}

/// Handles the array leases of a machine that has gone offline. `may_return` is false for a machine
/// that was revoked or proven wrong.
pub(crate) fn machine_lost(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    may_return: bool,
) {
    // Ending one lease moves the others up in the queue, so it is decided first which of them had
    // begun.
    let held = parallel_leases::leases_of(state, machine);
    let held: Vec<_> =
        held.map(|key| (key, !parallel_leases::is_queued(state, machine, key))).collect();
    for ((job, attempt), had_started) in held {
        // The end of one lease of a gang ends all of them.
        let Some(lease) = state.arrays.leases.get(&(job, attempt)) else { continue };
        let (away_s, is_ending) = (state.away_s(job), lease.ends_ms().is_some());
        royalties::on_host_lost(state, job);
        // Tasks that are in their grace period would not be resumed, but may still be saved.
        if may_return
            && away_s > 0
            && (!is_ending || state.has_final_save(job))
            && !is_injected(InjectedBug::OutageEndsTasks)
        {
            let until_ms = after(ctx.now_ms, away_s.into());
            state.arrays.suspended.insert((job, attempt), until_ms);
            state.timers.set(until_ms, Timer::Lease { job, attempt });
            ctx.schedule_array(job);
        } else {
            abandon(state, ctx, machine, (job, attempt), had_started);
        }
    }
    if parallel_leases::leases_of(state, machine).next().is_some() {
        // The record of its free cores stays, because its worker reports them only when they
        // change.
        pools::mark_busy(state, machine);
    } else {
        pools::mark_idle(state, machine);
    }
}

/// Resumes the task leases that were suspended while a machine was unreachable, now that it is
/// online again.
pub(crate) fn machine_online(state: &mut State, machine: MachineId) {
    let held: Vec<(JobId, u32)> = parallel_leases::leases_of(state, machine).collect();
    for (job, attempt) in &held {
        resume(state, *job, *attempt);
    }
    if !held.is_empty() {
        pools::mark_busy(state, machine);
    }
}

/// Resumes a lease of tasks if it was suspended because its machine was unreachable.
fn resume(state: &mut State, job: JobId, attempt: u32) {
    let Some(until_ms) = state.arrays.suspended.remove(&(job, attempt)) else { return };
    // A lease has one kind of timer, so a deadline in the same millisecond shares this one.
    let lease = state.arrays.leases.get(&(job, attempt));
    if lease.is_none_or(|lease| lease.deadline_ms != until_ms && lease.ends_ms() != Some(until_ms))
    {
        state.timers.cancel(until_ms, Timer::Lease { job, attempt });
    }
}

/// Ends a suspended lease of tasks whose machine has not come back online in time.
pub(crate) fn on_due(state: &mut State, ctx: &mut Context, job: JobId, attempt: u32) {
    let is_over =
        state.suspended_until_ms(job, attempt).is_some_and(|until_ms| until_ms <= ctx.now_ms);
    let Some(machine) =
        state.arrays.leases.get(&(job, attempt)).filter(|_| is_over).map(|lease| lease.machine)
    else {
        return;
    };
    let text = format!(
        "Machine {machine} did not return in time, so its tasks of job {job} are run again."
    );
    ctx.event("job.machine_abandoned", job, text);
    let had_started = !parallel_leases::is_queued(state, machine, (job, attempt));
    abandon(state, ctx, machine, (job, attempt), had_started);
}

fn abandon(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    (job, attempt): (JobId, u32),
    had_started: bool,
) {
    lost_leases::machine_lost(state, ctx, machine, (job, attempt), had_started);
    leases::end(state, ctx, machine, Lease::Array { job, attempt });
}

/// Gives a machine with the given concurrency a speculative copy of chunks whose lease is
/// suspended, and returns the copy's fencing token.
pub(super) fn copy(
    state: &mut State,
    ctx: &mut Context,
    job: JobId,
    machine: MachineId,
    at_once: u32,
) -> Option<u32> {
    let row =
        state.arrays.rows.get(&job).filter(|row| row.copies && !row.spec.gang && row.may_run())?;
    // A task that may have killed its machine must not be handed to more machines than the job's
    // crash limit allows.
    let is_safe = |lease: &ArrayLease| {
        let crashes = state.arrays.crashes.get(&(job, lease.first)).copied().unwrap_or(0);
        row.spec.crashes_max == 0 || crashes.saturating_add(1) < row.spec.crashes_max
    };
    let (attempt, first, count) =
        suspended(state, job).take(SCANNED_MAX).find_map(|(attempt, _)| {
            let lease = state.arrays.leases.get(&(job, attempt));
            let lease =
                lease.filter(|lease| copies::may_add(state, job, lease) && is_safe(lease))?;
            let parts = copies::uncovered(lease, &copies::of(state, (job, attempt), lease));
            let (first, count) = parts.into_iter().find_map(|part| {
                remaining::in_lease(state, job, attempt, part.start, part.end).into_iter().next()
            })?;
            Some((attempt, first, count))
        })?;
    let count = count.min(at_once.div_ceil(row.spec.chunks().block_tasks.max(1)));
    let blocks = first..first.saturating_add(count);
    lease::grant(state, ctx, job, machine, blocks, Some(attempt), LeaseStart::now(at_once))
}

/// Describes the unreachable machine that a job is waiting for. Returns `None` while any of its
/// tasks runs on a machine that is online.
pub(super) fn describe(state: &State, job: JobId) -> Option<String> {
    if !state.array_leases(job).all(|(attempt, _)| is_suspended(state, job, attempt)) {
        return None;
    }
    let (attempt, _) = suspended(state, job).next()?;
    let machine = state.arrays.leases.get(&(job, attempt))?.machine;
    // The text has no countdown, because clients print it again whenever it changes.
    Some(format!(
        "Machine {machine} is unreachable. It keeps its tasks if it returns within {} s \
         (`--away`), and this time is not paid.",
        state.away_s(job)
    ))
}

/// Checks that exactly the leases of offline machines are suspended, and that each suspension will
/// end.
pub(super) fn check(state: &State) -> Result<(), String> {
    let mut count = 0u64;
    for (&(job, attempt), lease) in state.arrays.leases.iter() {
        let online = state.machine(lease.machine).is_some_and(|row| row.online);
        let until_ms = state.suspended_until_ms(job, attempt);
        ensure(online == until_ms.is_none(), || {
            format!(
                "lease {attempt} of array {job} is suspended until {until_ms:?}, and its machine \
                 is online: {online}"
            )
        })?;
        let timed = |at_ms| state.timers.is_set(at_ms, Timer::Lease { job, attempt });
        ensure(until_ms.is_none_or(timed) || lease.ends_ms().is_some_and(timed), || {
            format!("the suspension of lease {attempt} of array {job} never ends")
        })?;
        count = count.saturating_add(until_ms.is_some().into());
    }
    ensure(count == state.arrays.suspended.len(), || {
        "a lease is suspended that does not exist".to_owned()
    })
}
