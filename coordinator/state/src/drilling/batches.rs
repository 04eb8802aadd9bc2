//! Batches of work units. Queued units of one workload are assigned together to a machine whose
//! speed is known, computed back to back, and committed in one envelope. This lowers the network
//! and log cost per unit, and times short units over a longer span: each unit is charged an equal
//! share of the time from the assignment to the batch's last commitment
//! (`docs/decisions/0016-speeds.md`).
//!
//! A machine knows a unit's inputs as soon as it is sampled, and could compute the unit early while
//! claiming to be busy with other work. A unit is therefore charged its share of the time since it
//! was sampled, in proportion to the operations of all units committed since then. A unit that
//! waited for anything other than units of the same kernel never raises the machine's best known
//! speed (`docs/decisions/0016-speeds.md`).

use super::unit_leases;
use crate::{
    context::Context,
    ids::{MachineId, UnitId},
    leases,
    power::{self, US_PER_MS, US_PER_S},
    rows::{
        drilling::{ReplicaState, UnitState},
        machines::{DrillRun, Lease, QueueRow},
        power::SpeedRow,
    },
    state::State,
};
use matrixai_protocol::drilling::{Kernel, Workload};

/// The maximum number of benchmark work units that are assigned to a machine in one batch.
const BATCH_UNITS_MAX: u64 = 8;
/// The maximum duration of a batch at the machine's speed, in ms. Other work may have to wait this
/// long for the slot.
const BATCH_MS_MAX: u128 = 4_000;
const MS_PER_S: u128 = 1_000;

/// A duration below this many microseconds is mostly message latency. Such a duration gives no
/// speed sample unless the unit is large for one core.
const SHORTEST_US: u64 = 20_000;
/// The credit of a unit that takes one core a tenth of a second. Finishing such a unit within
/// [`SHORTEST_US`] gives a lower bound on the machine's speed.
const LONG_MICRO_UT: u128 = 700;
/// The credit of a unit that takes one core half a millisecond. Smaller units give no speed sample,
/// because their duration is all waiting.
const SHORT_MICRO_UT: u128 = 3;

/// Returns the number of operations in the benchmark work units of this kernel that a machine has
/// completed in its current uninterrupted run.
pub(super) fn before_ops(queue: Option<&QueueRow>, kernel: Kernel) -> u128 {
    let run = queue.and_then(|queue| queue.run).filter(|run| run.kernel == kernel);
    run.map_or(0, |run| run.ops)
}

/// Forms a batch when a machine's slot is assigned to unit `first`, by adding queued units of the
/// same workload.
pub(crate) fn form_batch(state: &mut State, ctx: &mut Context, machine: MachineId, first: UnitId) {
    let Some(workload) = state.drilling.units.get(&first).map(|unit| unit.workload) else { return };
    let batch_size = batch_size(state, machine, &workload);
    let queue = leases::queue_mut(state, machine);
    let kernel = workload.kernel();
    let current_run = queue.run.filter(|run| run.kernel == kernel);
    queue.run = current_run.or(Some(DrillRun { kernel, since_ms: ctx.now_ms, ops: 0 }));
    (queue.set, queue.along) = (vec![first], Vec::new());
    if batch_size <= 1 || !queue.leases.is_empty() {
        return;
    }
    let (mut left, mut along) = (Vec::new(), Vec::new());
    for (unit, attempt) in std::mem::take(&mut queue.drills) {
        let same = state.drilling.units.get(&unit).is_some_and(|row| row.workload == workload);
        if !same || along.len().saturating_add(1) >= batch_size {
            left.push((unit, attempt));
        } else if unit_leases::start_lease(state, ctx, unit, machine, attempt).is_some() {
            along.push((unit, attempt));
        }
    }
    let queue = leases::queue_mut(state, machine);
    queue.set.extend(along.iter().map(|(unit, _)| *unit));
    (queue.drills, queue.along) = (left, along);
}

/// Returns how many units of this workload a machine may compute in one batch. The size is 1 while
/// its speed is provisional.
fn batch_size(state: &State, machine: MachineId, workload: &Workload) -> usize {
    let speed = state.power.get(&machine).and_then(|row| row.speeds.get(&workload.kernel()));
    let ops_per_s = speed.filter(|speed| !speed.provisional()).map_or(0, SpeedRow::median);
    let each_ms = u128::from(workload.ops()).saturating_mul(MS_PER_S).checked_div(ops_per_s.into());
    let fit = each_ms.map_or(1, |each_ms| BATCH_MS_MAX.checked_div(each_ms.max(1)).unwrap_or(1));
    usize::try_from(fit.clamp(1, BATCH_UNITS_MAX.into())).unwrap_or(1)
}

/// Handles a machine's commitment to a leased unit. After the last commitment of a batch, computes
/// each unit's duration.
pub(super) fn committed(
    state: &mut State,
    ctx: &mut Context,
    machine: MachineId,
    drill: (UnitId, u32),
) {
    let Some(row) = state.machines.get(&machine) else { return };
    let (round_trip_us, slot) = (row.round_trip_us, row.slot.map(|slot| slot.lease));
    let queue = leases::queue_mut(state, machine);
    let other = |lease: Lease| lease != Lease::Drill { unit: drill.0, attempt: drill.1 };
    if slot.is_some_and(other) || queue.along.iter().any(|along| *along != drill) {
        return;
    }
    let set = std::mem::take(&mut queue.set);
    let done = |unit: &UnitId| {
        let replica = state
            .drilling
            .units
            .get(unit)?
            .replicas
            .iter()
            .rev()
            .find(|replica| replica.machine == machine)?;
        matches!(replica.state, ReplicaState::Committed | ReplicaState::Revealed).then_some(*unit)
    };
    let set: Vec<UnitId> = set.iter().filter_map(done).collect();
    let ops = |unit: &UnitId| {
        state.drilling.units.get(unit).map_or(0, |unit| u128::from(unit.workload.ops()))
    };
    let set_ops = set.iter().map(ops).fold(0u128, u128::saturating_add);
    let kernel = set
        .first()
        .and_then(|unit| state.drilling.units.get(unit))
        .map(|unit| unit.workload.kernel());
    let speeds =
        state.power.get(&machine).zip(kernel).and_then(|(power, kernel)| power.speeds.get(&kernel));
    let (fastest, usual) = speeds.map_or((0, 0), |speed| (speed.max(), speed.median()));
    let queue = leases::queue_mut(state, machine);
    let Some(run) = queue.run.as_mut() else { return };
    run.ops = run.ops.saturating_add(set_ops);
    let run = *run;
    for unit in &set {
        let Some(row) = state.drilling.units.get_mut(unit) else { continue };
        let (accepted, workload) = (row.state == UnitState::Accepted, row.workload);
        let Some(replica) = row.replica_mut(machine) else { continue };
        let all_us = power::elapsed_us(replica.granted_ms, ctx.now_ms, round_trip_us);
        let each_us = all_us.checked_div(set.len() as u64).unwrap_or(all_us).max(1);
        let quick = all_us < SHORTEST_US;
        if workload.credit_micro_ut() < if quick { LONG_MICRO_UT } else { SHORT_MICRO_UT } {
            continue;
        }
        let speed_us = |ops_per_s: u64| {
            let us =
                u128::from(workload.ops()).saturating_mul(US_PER_S).checked_div(ops_per_s.into());
            us.map(|us| u64::try_from(us).unwrap_or(u64::MAX))
        };
        let mut elapsed_us = if replica.drawn_ms < run.since_ms {
            // The benchmark work unit was queued behind other work, and the machine could already
            // have computed it during that wait.
            let Some(minimum_us) = speed_us(fastest).filter(|_| !quick) else { continue };
            each_us.max(minimum_us)
        } else {
            let since_us = ctx.now_ms.saturating_sub(replica.drawn_ms).saturating_mul(US_PER_MS);
            let done_ops = run.ops.saturating_sub(replica.before_ops).max(1);
            let part_us = u128::from(since_us)
                .saturating_mul(workload.ops().into())
                .checked_div(done_ops)
                .unwrap_or(0);
            let messages_us = round_trip_us.checked_div(set.len() as u64).unwrap_or(0);
            power::minus_round_trip(u64::try_from(part_us).unwrap_or(u64::MAX), messages_us)
        };
        if quick {
            elapsed_us =
                elapsed_us.max(SHORTEST_US.checked_div(set.len() as u64).unwrap_or(SHORTEST_US));
            // A lower bound on speed adds nothing if the machine is already known to be faster.
            if speed_us(usual).is_some_and(|usual_us| usual_us < elapsed_us) {
                continue;
            }
        }
        replica.elapsed_us = elapsed_us;
        // A machine that has slowed down commits its batch in parts, so the first units may already
        // have been accepted.
        if accepted {
            power::record_duration(state, ctx, machine, &workload, elapsed_us);
        }
    }
}
