//! The invariants of the tables of array jobs.

use super::{
    lending, matching, outages, parallel_leases, partial_reports, reruns, schedule,
    task_dependencies, verification,
};
use crate::{
    invariants::ensure,
    rows::{
        arrays::{ArrayLease, ArrayRow, ArrayState, CapacityRow, SpeculativeTwin},
        machines::Lease,
        time::Timer,
    },
    state::State,
};

/// Checks the invariants of array jobs: apart from speculative copies, every chunk is in exactly
/// one place, and the indexes agree with the leases and machines.
pub(crate) fn check(state: &State) -> Result<(), String> {
    for row in state.arrays.rows.iter().map(|(_, row)| row) {
        check_array(state, row)?;
    }
    super::authorisations::check(state)?;
    lending::check(state)?;
    parallel_leases::check(state)?;
    outages::check(state)?;
    verification::check(state)?;
    reruns::check(state)?;
    for ((job, agreement), ()) in state.arrays.rentals.iter() {
        let open = state.arrays.rows.get(job).is_some_and(|row| !row.state.closed());
        let has_timer = || state.timers.has(Timer::Job(*job));
        let is_in_use = state.array_leases(*job).next().is_some()
            || verification::retains_verifiers(state, *job);
        ensure(open || is_in_use || has_timer(), || {
            format!("agreement {agreement} is for array {job}, which is closed")
        })?;
    }
    for ((job, attempt), lease) in state.arrays.leases.iter() {
        let machine =
            state.machine(lease.machine).ok_or("an array lease refers to an unknown machine")?;
        let slot = machine.slot.map(|slot| slot.lease)
            == Some(Lease::Array { job: *job, attempt: *attempt });
        let ahead = state
            .capacity(machine.id)
            .is_some_and(|row| row.additional.contains(&(*job, *attempt)));
        ensure(slot != ahead, || {
            format!(
                "machine {} does not hold lease {attempt} of array {job} exactly once",
                machine.id
            )
        })?;
        let listed = state.arrays.ends.contains(&(*job, lease.expected_ms, *attempt));
        ensure(listed, || {
            format!("lease {attempt} of array {job} is missing from the index of expected ends")
        })?;
        let knows = |twin: SpeculativeTwin| {
            let (SpeculativeTwin::Copy(other) | SpeculativeTwin::Original(other)) = twin;
            state.arrays.leases.get(&(*job, other)).is_some_and(|row| match twin {
                SpeculativeTwin::Copy(_) => row.original() == Some(*attempt),
                SpeculativeTwin::Original(_) => {
                    let copies = super::copies::of(state, (*job, other), row);
                    let is_apart =
                        |copy: &ArrayLease| copy.end <= lease.first || lease.end <= copy.first;
                    copies.iter().any(|(token, _)| token == attempt)
                        && copies.iter().all(|(token, copy)| token == attempt || is_apart(copy))
                }
            })
        };
        ensure(lease.twin.is_none_or(knows), || {
            format!(
                "lease {attempt} of array {job} and its speculative copy do not refer to each \
                 other"
            )
        })?;
    }
    let (leases, ends) = (state.arrays.leases.len(), state.arrays.ends.len());
    ensure(leases == ends, || {
        format!("there are {leases} array leases, but {ends} entries in the index of expected ends")
    })?;
    for (machine, row) in state.arrays.capacities.iter() {
        let known = state.machine(*machine).ok_or("a capacity row refers to an unknown machine")?;
        let user = matching::user(state, known).filter(|_| row.room.cores > 0);
        ensure(row.user == user, || {
            format!("machine {machine} is indexed under {:?}, but its user is {user:?}", row.user)
        })?;
        ensure(!row.idle || known.slot.is_none(), || {
            format!("machine {machine} is indexed as idle but holds a lease")
        })?;
        let listed = user.is_some_and(|user| state.arrays.pools.contains(&(user, *machine)));
        let idle = user.is_some_and(|user| state.arrays.idle.contains(&(user, *machine)));
        ensure((listed, idle) == (user.is_some(), row.idle), || {
            format!("the machine indexes disagree with the capacity row of machine {machine}")
        })?;
    }
    let count = |wanted: fn(&CapacityRow) -> bool| {
        state.arrays.capacities.iter().filter(|(_, row)| wanted(row)).count() as u64
    };
    let (crews, idle) = (count(|row| row.user.is_some()), count(|row| row.idle));
    ensure((crews, idle) == (state.arrays.pools.len(), state.arrays.idle.len()), || {
        "the machine indexes have stale entries".to_owned()
    })
}

fn check_array(state: &State, row: &ArrayRow) -> Result<(), String> {
    let id = row.id;
    let blocks = row.spec.chunks();
    let runs = state
        .arrays
        .waiting
        .range((id, 0)..=(id, u32::MAX))
        .map(|((_, first), count)| (*first, *count));
    let waiting: Vec<(u32, u32)> = runs.collect();
    let count: u32 =
        waiting.iter().map(|(_, count)| count).fold(0, |sum, count| sum.saturating_add(*count));
    ensure(count == row.waiting, || {
        format!("array {id} counts {} pending chunks, but has {count}", row.waiting)
    })?;
    let listed = (
        state.arrays.run_queue.contains(&row.queue_key()),
        state.arrays.tails.contains(&row.queue_key()),
    );
    let open = row.state.is_live();
    ensure(listed == (row.may_run() && count > 0, open && count == 0), || {
        format!(
            "array {id} has {count} pending chunks, but its (run queue, tail) entries are \
             {listed:?}"
        )
    })?;
    if row.state == ArrayState::Scheduled {
        return schedule::check(state, row);
    }
    let whole = [0, blocks.count()].contains(&row.waiting);
    ensure(!row.spec.gang || whole, || {
        format!("gang {id} is only partly leased: {} of its tasks are pending", row.waiting)
    })?;
    // The leases of speculative copies are skipped, because the original leases cover the same
    // chunks of tasks.
    let leased = state.array_leases(id).filter(|(_, lease)| lease.original().is_none());
    let leased = leased.flat_map(|(attempt, _)| state.array_remaining_chunks(id, attempt));
    let reported = state.array_reports(id, 0).map(|(first, report)| (first, report.count));
    let done: u64 = state
        .array_reports(id, 0)
        .map(|(first, report)| blocks.tasks_of(first, report.count))
        .sum();
    let done = done.saturating_add(partial_reports::check(state, row)?);
    ensure(done == row.done, || {
        format!("array {id} counts {} finished tasks, but {done} are reported", row.done)
    })?;
    if row.state.closed() {
        let ending = state.array_leases(id).all(|(_, lease)| lease.ends_ms().is_some());
        return ensure(ending, || {
            format!("array {id} is closed but has a lease that is not ending")
        });
    }
    let locked = task_dependencies::blocked_chunks(state, row);
    let mut all: Vec<(u32, u32)> = leased
        .chain(reported)
        .chain(waiting)
        .chain(locked)
        .filter(|(_, count)| *count > 0)
        .collect();
    all.sort_unstable();
    let end = all.into_iter().try_fold(0u32, |end, (first, count)| {
        if first == end {
            Ok(first.saturating_add(count))
        } else {
            Err(format!("array {id} has a duplicate or missing chunk"))
        }
    })?;
    ensure(end == blocks.count(), || {
        format!("array {id} accounts for only {end} of {} chunks", blocks.count())
    })
}
