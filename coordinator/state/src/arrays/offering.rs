//! Selects the machines to which an array job with pending chunks is offered, and frees capacity if
//! they are not enough.

use super::{
    lending,
    matching::{MachineRanking, fits},
    preemption, sharing, throttle,
};
use crate::{
    context::Context,
    ids::{AccountId, JobId, MachineId},
    rows::time::Timer,
    state::State,
};
use std::ops::RangeInclusive;

/// The maximum numbers of idle machines that one pass over a job scans and that it offers the job
/// to.
const SCANNED_MAX: usize = 16_384;
const OFFERED_MAX: usize = 256;
/// The maximum number of machines to which a gang is offered in one pass. It is lower because each
/// of them searches for the gang's other machines.
const GANG_OFFERED_MAX: usize = 16;

/// The machines to which an array job is offered.
#[derive(Debug)]
pub(crate) struct Candidates {
    /// The machines, in the order in which they get the offer.
    pub(crate) machines: Vec<MachineId>,
    /// Whether the remaining machines can be skipped once the job has no pending chunks.
    pub(crate) until_leased: bool,
    /// Whether the job has a single chunk, of which idle machines cannot each steal a part.
    pub(crate) is_indivisible: bool,
    /// Whether the list of candidate machines may have been truncated.
    truncated: bool,
    /// The number of leases that the job had been granted before this offer.
    attempts: u32,
}

/// Returns a bounded number of machines to offer a job to: idle machines first, then those with
/// spare capacity. Returns `None` if the job may not run.
pub(crate) fn candidates(state: &State, job: JobId) -> Option<Candidates> {
    let row = state.arrays.rows.get(&job).filter(|row| row.may_run())?;
    if throttle::headroom(state, job) == 0 {
        return None;
    }
    let keys_of = |host: AccountId| -> RangeInclusive<(AccountId, MachineId)> {
        (host, MachineId([0; 20]))..=(host, MachineId([0xff; 20]))
    };
    let fits = |machine: &MachineId| fits(state, *machine, job);
    let idle =
        lending::lenders(state, row.owner).flat_map(|host| state.arrays.idle.range(keys_of(host)));
    let idle = idle.take(SCANNED_MAX).map(|((_, machine), ())| *machine).filter(fits);
    if row.spec.gang {
        return Some(Candidates {
            machines: idle.take(GANG_OFFERED_MAX).collect(),
            until_leased: true,
            is_indivisible: false,
            truncated: false,
            attempts: row.attempts,
        });
    }
    let with_spare = lending::lenders(state, row.owner)
        .flat_map(|host| state.arrays.with_spare.range(keys_of(host)));
    let idle =
        idle.chain(with_spare.take(SCANNED_MAX).map(|((_, machine), ())| *machine).filter(fits));
    let machines: Vec<MachineId> = match MachineRanking::of(state, job) {
        None => idle.take(OFFERED_MAX).collect(),
        Some(ranking) => {
            let mut all: Vec<MachineId> = idle.collect();
            ranking.sort(state, &mut all);
            all.truncate(OFFERED_MAX);
            all
        }
    };
    let more = machines.len() == OFFERED_MAX;
    let until_leased = row.waiting > 0 && throttle::limit(state, job).is_some();
    let is_indivisible = row.waiting == 1 && row.spec.chunks().count() == 1;
    Some(Candidates {
        machines,
        until_leased,
        is_indivisible,
        truncated: more,
        attempts: row.attempts,
    })
}

/// Returns whether an array job has chunks of tasks that are not leased to any machine, and may lease them.
pub(crate) fn has_pending(state: &State, job: JobId) -> bool {
    state.arrays.rows.get(&job).is_some_and(|row| row.waiting > 0)
        && throttle::headroom(state, job) > 0
}

/// Follows up on offering a job. Chunks that are still pending are offered to more machines, or
/// other jobs are made to yield capacity.
pub(crate) fn after_offer(state: &mut State, ctx: &mut Context, job: JobId, offered: &Candidates) {
    // The headroom below a job's limit can be smaller than one chunk. Further machines could then
    // lease nothing either.
    let is_blocked = throttle::limit(state, job).is_some()
        && state.arrays.rows.get(&job).is_some_and(|row| row.attempts == offered.attempts);
    if offered.truncated && !is_blocked && has_pending(state, job) {
        // The job is offered to more machines when the next log entry is applied.
        state.timers.set(ctx.now_ms, Timer::Job(job));
    } else {
        preemption::preempt_for(state, ctx, job);
        sharing::reclaim_for(state, ctx, job);
    }
}
