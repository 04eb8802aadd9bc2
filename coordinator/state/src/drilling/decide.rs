//! Verdicts on benchmark work units: when enough machines have reported, which of them are
//! excluded, and which are credited.

use super::{inquiry, reassign};
use crate::{
    context::Context,
    ids::{Hash, MachineId, UnitId},
    leases, power, rewards,
    rows::{
        drilling::{
            DECIDERS_MIN, DRILL_MS_MAX, REPLICAS_MAX, REVEAL_MS_MAX, ReplicaState, SHORT_MS_MAX,
            UnitOrigin, UnitRow, UnitState,
        },
        inquiries::{Judgement, Method, Party},
        machines::Lease,
        time::Timer,
    },
    state::State,
};

/// The number of bytes of memory that the slowest machines fill and traverse per millisecond.
const FILLED_PER_MS: u64 = 1 << 16;

impl UnitRow {
    /// Returns the number of machines' result digests that are needed to decide this benchmark work
    /// unit.
    const fn digests_required(&self) -> usize {
        if self.unconfirmed { 1 } else { DECIDERS_MIN }
    }

    /// Returns the deadline and timer of a member's lease that was assigned at `granted_ms`. Memory
    /// benchmarks get extra time to fill their buffer.
    pub(super) fn lease_timer(
        &self,
        granted_ms: u64,
        machine: MachineId,
        attempt: u32,
    ) -> (u64, Timer) {
        let bytes = self.workload.measures_memory().then(|| self.workload.memory_bytes());
        let filling_ms = bytes.unwrap_or(0).div_ceil(FILLED_PER_MS);
        let due_ms = granted_ms.saturating_add(DRILL_MS_MAX).saturating_add(filling_ms);
        (due_ms, Timer::Drill { unit: self.id, machine, attempt })
    }
}

/// Whether an undecided benchmark work unit is assigned to fewer machines than it requires.
pub(super) fn lacks_members(state: &State, unit: UnitId) -> bool {
    state.drilling.units.get(&unit).is_some_and(|row| {
        row.state == UnitState::Open && row.active().count() < row.quorum as usize
    })
}

/// Handles a unit whose quorum could not be filled. The unit waits for the next beacon round. After
/// `SHORT_MS_MAX` it continues with its current members, or is voided if they are too few.
pub(super) fn on_quorum_short(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let next = state.beats.newest().number.saturating_add(1);
    let Some(row) = state.drilling.units.get_mut(&unit) else { return };
    let since_ms = row.short_since_ms.unwrap_or(ctx.now_ms);
    row.short_since_ms = Some(since_ms);
    let can_wait =
        ctx.now_ms < since_ms.saturating_add(SHORT_MS_MAX) && row.replicas.len() < REPLICAS_MAX;
    let left = row.active().count();
    if can_wait {
        state.drilling.short_units.insert((next, unit), ());
    } else if left >= row.digests_required() {
        row.quorum = u32::try_from(left).unwrap_or(u32::MAX);
        after_commit(state, ctx, unit);
    } else {
        close(state, ctx, unit, UnitState::Void);
    }
}

/// Asks the machines of a benchmark work unit to reveal their results, once all of them have
/// committed to one.
pub(super) fn after_commit(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let Some(row) = state.drilling.units.get_mut(&unit).filter(|row| row.state == UnitState::Open)
    else {
        return;
    };
    let committed = row.active().filter(|replica| replica.state == ReplicaState::Committed).count();
    if committed < row.quorum as usize {
        return;
    }
    row.state = UnitState::Revealing;
    row.reveal_by_ms = ctx.now_ms.saturating_add(REVEAL_MS_MAX);
    let reveal_by_ms = row.reveal_by_ms;
    let members: Vec<MachineId> = row.active().map(|replica| replica.machine).collect();
    state.timers.set(reveal_by_ms, Timer::Reveal(unit));
    for machine in members {
        leases::queue_mut(state, machine).reveals.push(unit);
        ctx.notify_machine(machine);
    }
}

/// Decides a benchmark work unit once all of its machines have revealed their results.
pub(super) fn after_reveal(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let complete =
        |row: &UnitRow| row.active().all(|replica| replica.state == ReplicaState::Revealed);
    if state.drilling.units.get(&unit).is_some_and(complete) {
        decide(state, ctx, unit);
    }
}

/// Handles the deadline for revealing benchmark results: machines that have not revealed theirs are
/// excluded, and the work unit is decided.
pub(crate) fn on_reveal_due(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let Some(row) =
        state.drilling.units.get_mut(&unit).filter(|row| row.state == UnitState::Revealing)
    else {
        return;
    };
    let mut silent = Vec::new();
    for replica in
        row.replicas.iter_mut().filter(|replica| replica.state == ReplicaState::Committed)
    {
        replica.state = ReplicaState::Forfeited;
        silent.push(replica.machine);
    }
    for machine in silent {
        power::missed(state, machine);
        ctx.event("unit.forfeited", unit, format!("Machine {machine} did not reveal unit {unit}."));
    }
    decide(state, ctx, unit);
}

/// Decides a benchmark work unit by the protocol's rule: all machines' result digests must be
/// bit-identical, or nobody is credited.
fn decide(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let checked = state.drilling.units.get(&unit).and_then(|row| spot_check_target(state, row));
    let checked = checked.and_then(|old| old.replicas.iter().find_map(|replica| replica.digest));
    let Some(row) = state.drilling.units.get_mut(&unit) else { return };
    let digests: Vec<Hash> = row.replicas.iter().filter_map(|replica| replica.digest).collect();
    let equal = digests.windows(2).all(|pair| matches!(pair, [left, right] if left == right));
    let equal = equal && checked.is_none_or(|checked| digests.first() == Some(&checked));
    let verdict = match (digests.len() >= row.digests_required(), equal) {
        (false, _) => UnitState::Void,
        (true, _) if row.unconfirmed => {
            row.state = UnitState::Checking;
            let parties = parties(row);
            return inquiry::open(state, ctx, unit, Method::Whole, parties);
        }
        (true, true) => UnitState::Accepted,
        (true, false) => UnitState::Rejected,
    };
    close(state, ctx, unit, verdict);
}

/// If `row` is a spot check, returns the previously accepted benchmark work unit that it repeats.
fn spot_check_target<'a>(state: &'a State, row: &UnitRow) -> Option<&'a UnitRow> {
    match row.source {
        UnitOrigin::Canary(old) => state.drilling.units.get(&old),
        UnitOrigin::Campaign
        | UnitOrigin::Again(_)
        | UnitOrigin::Arbiter(_)
        | UnitOrigin::Own(_) => None,
    }
}

/// Returns the members that revealed a digest, in order of their attempts.
pub(super) fn parties(row: &UnitRow) -> Vec<Party> {
    let party =
        |(machine, digest)| Party { machine, digest, rows: None, judgement: Judgement::Open };
    row.replicas
        .iter()
        .filter_map(|replica| Some((replica.machine, replica.digest?)))
        .map(party)
        .collect()
}

/// Closes a unit: updates its campaign's counters, credits its members and cancels their remaining
/// work on it. If results differ, nobody is penalised until the inquiry determines who was wrong.
pub(super) fn close(state: &mut State, ctx: &mut Context, unit: UnitId, verdict: UnitState) {
    let Some(row) = state.drilling.units.get_mut(&unit) else { return };
    row.state = verdict;
    row.decided_ms = ctx.now_ms;
    let row = row.clone();
    state.timers.cancel(row.reveal_by_ms, Timer::Reveal(unit));
    if let Some(campaign) = state.drilling.campaigns.get_mut(&row.campaign) {
        let count = match verdict {
            UnitState::Accepted => &mut campaign.accepted,
            UnitState::Rejected => &mut campaign.rejected,
            UnitState::Void | UnitState::Open | UnitState::Revealing | UnitState::Checking => {
                &mut campaign.void
            }
        };
        *count = count.saturating_add(1);
    }
    for replica in row.active().filter(|_| verdict == UnitState::Accepted) {
        power::record_accepted(state, ctx, replica.machine, &row.workload, replica.elapsed_us);
        rewards::record_credit(state, replica.machine, row.workload.credit_micro_ut());
    }
    for replica in &row.replicas {
        let (due_ms, timer) = row.lease_timer(replica.granted_ms, replica.machine, replica.attempt);
        state.timers.cancel(due_ms, timer);
        leases::queue_mut(state, replica.machine).reveals.retain(|other| *other != unit);
        leases::end(state, ctx, replica.machine, Lease::Drill { unit, attempt: replica.attempt });
        ctx.notify_machine(replica.machine);
    }
    announce(ctx, &row);
    if verdict == UnitState::Accepted {
        pay_members(state, ctx, &row);
        reassign::on_accepted(state, ctx, unit);
    }
    if verdict == UnitState::Rejected {
        reassign::request(state, unit);
        if row.inquiry.is_none() {
            // If a spot check gives a different result, the originally accepted result may be the
            // false one, so its members join the inquiry.
            let before = spot_check_target(state, &row).map(parties).unwrap_or_default();
            let all = parties(&row).into_iter().chain(before).collect();
            inquiry::open(state, ctx, unit, Method::of(&row.workload), all);
        }
    }
}

fn announce(ctx: &mut Context, row: &UnitRow) {
    let (kind, verdict) = match row.state {
        UnitState::Accepted => ("unit.accepted", "accepted: all digests are equal"),
        UnitState::Rejected => ("unit.rejected", "rejected: the digests differ"),
        UnitState::Void | UnitState::Open | UnitState::Revealing | UnitState::Checking => {
            ("unit.void", "void: too few machines delivered, or the result was not confirmed")
        }
    };
    ctx.event(kind, row.id, format!("The {} unit {} is {verdict}.", row.workload.kernel(), row.id));
}

/// Pays the members of an accepted unit from the campaign's budget. Spot checks serve the network
/// and cost the sponsor nothing.
pub(super) fn pay_members(state: &mut State, ctx: &mut Context, unit: &UnitRow) {
    if matches!(unit.source, UnitOrigin::Canary(_)) {
        return;
    }
    for replica in unit.active() {
        // As with the network's own rewards, a machine that has been suspended in the meantime is
        // paid nothing.
        if state.machines.get(&replica.machine).is_none_or(|row| row.suspended) {
            continue;
        }
        let Some(purse) = state.drilling.purses.get_mut(&unit.campaign) else { return };
        let amount = purse.each.at_most(purse.left);
        purse.left = purse.left.saturating_sub(amount);
        rewards::pay_for_unit(state, ctx, replica.machine, amount, unit.campaign);
    }
}
