//! Chooses the array job from which an idle machine takes tasks: the first job that fits in the run
//! queue of the machine's user, and then in those of its borrowers.
//!
//! A gang (`arrays/gang.rs`) in the queue waits until all of its machines are free. A machine that
//! the gang needs waits too, and meanwhile backfills tasks that will end before the gang can start.

use super::{
    gang::{self, GangPlacement},
    matching::{self, Matcher},
    member_shares,
    run_queue::QUEUE_SCANNED_MAX,
    throttle,
};
use crate::{
    ids::{JobId, MachineId},
    jobs::in_house,
    rows::arrays::ArrayRow,
    state::State,
};

/// The maximum number of an account's jobs that a machine scans, including those at their limit of
/// running tasks.
const THROTTLED_SCANNED_MAX: usize = 1_024;
/// The maximum number of jobs of all members of one team that a machine considers.
const TEAM_SCANNED_MAX: usize = 4_096;

/// The next action of an idle machine.
#[derive(Debug)]
pub(super) enum Choice {
    /// The idle machine takes tasks from this array job.
    Take(JobId),
    /// The machine is waiting for a gang and backfills tasks of this job, which end before the gang
    /// starts.
    Backfill(JobId),
    /// The machine is the last one that a gang needs, so the gang starts.
    StartGang(GangPlacement),
    /// The machine stays idle to wait for an in-house training or for a gang, which is a job whose tasks
    /// must all start together.
    Wait,
}

/// Chooses a machine's next action. Returns `None` if no array job has work for it.
pub(super) fn choose(state: &State, machine: MachineId) -> Option<Choice> {
    let seeker = Matcher::of(state, machine)?;
    let mut start_ms = None;
    for user in matching::users(state, machine) {
        if start_ms.is_none() && in_house::awaits(state, user, seeker.row) {
            return Some(Choice::Wait);
        }
        let front = |queue: member_shares::Queue| {
            let scanned = queue.jobs(state).take(THROTTLED_SCANNED_MAX);
            scanned.filter(|job| throttle::admits(state, *job, machine)).take(QUEUE_SCANNED_MAX)
        };
        let turns =
            member_shares::queues(state, user).into_iter().flat_map(front).take(TEAM_SCANNED_MAX);
        for row in
            turns.filter(|job| seeker.fits(*job)).filter_map(|job| state.arrays.rows.get(&job))
        {
            match start_ms {
                None if !row.spec.gang => return Some(Choice::Take(row.id)),
                None => match gang::place(state, row, machine) {
                    Some(gathered) => return Some(Choice::StartGang(gathered)),
                    // The start time is `None` if there will never be enough machines, and then no
                    // machine waits for the gang. A lent machine never waits, because its idle time
                    // would cost the borrower nothing.
                    None if Some(user) == matching::user(state, seeker.row) => {
                        start_ms = gang::estimated_start_ms(state, row)
                    }
                    None => {}
                },
                Some(start_ms) if finishes_by(row, state.head.now_ms(), start_ms) => {
                    return Some(Choice::Backfill(row.id));
                }
                Some(_) => {}
            }
        }
    }
    start_ms.map(|_| Choice::Wait)
}

/// Returns whether tasks that start now are certain to end by `by_ms`, including their retries and
/// grace periods.
fn finishes_by(row: &ArrayRow, now_ms: u64, by_ms: u64) -> bool {
    let limit_ms =
        u64::from(row.spec.time_limit_s.saturating_add(row.spec.notice_s())).saturating_mul(1_000);
    let attempts = u64::from(row.spec.retries).saturating_add(1);
    !row.spec.gang
        && row.spec.time_limit_s > 0
        && now_ms.saturating_add(limit_ms.saturating_mul(attempts)) <= by_ms
}
