//! Verdicts on units: when a quorum is complete, who is left out, and who is credited.

use super::{
    DECIDERS_MIN, DRILL_MS_MAX, REPLICAS_MAX, REVEAL_MS_MAX, ReplicaState, SHORT_MS_MAX, UnitState, again,
    inquiry::{self, Judgement, Method, Party},
};
use crate::{
    context::Context,
    expiry::Timer,
    ids::{Hash, MachineId, UnitId},
    leases,
    machines::Lease,
    power, rewards,
    rows::drilling::{Source, UnitRow},
    state::State,
};

/// Bytes of memory that the slowest machines fill and walk through in a millisecond.
const FILLED_PER_MS: u64 = 1 << 16;

impl UnitRow {
    /// Digests that a verdict takes.
    const fn deciders(&self) -> usize {
        if self.unconfirmed { 1 } else { DECIDERS_MIN }
    }

    /// The timer of a member's lease that was granted then. Filling a large memory takes its time.
    pub(super) fn lease_timer(&self, granted_ms: u64, machine: MachineId, attempt: u32) -> (u64, Timer) {
        let bytes = Some(self.workload.memory_bytes()).filter(|_| self.workload.measures_memory());
        let filling_ms = bytes.unwrap_or(0).div_ceil(FILLED_PER_MS);
        let due_ms = granted_ms.saturating_add(DRILL_MS_MAX).saturating_add(filling_ms);
        (due_ms, Timer::Drill { unit: self.id, machine, attempt })
    }
}

/// Whether an open unit has fewer members than it wants.
pub(super) fn wants_members(state: &State, unit: UnitId) -> bool {
    state
        .drilling
        .units
        .get(&unit)
        .is_some_and(|row| row.state == UnitState::Open && row.active().count() < row.quorum as usize)
}

/// A unit could not be filled up: it waits for the next beat, or when it has waited enough goes on with those it has,
/// or ends when they are too few.
pub(super) fn shorten(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let next = state.beats.newest().number.saturating_add(1);
    let Some(row) = state.drilling.units.get_mut(&unit) else { return };
    let since_ms = row.short_since_ms.unwrap_or(ctx.now_ms);
    row.short_since_ms = Some(since_ms);
    let patient = ctx.now_ms < since_ms.saturating_add(SHORT_MS_MAX) && row.replicas.len() < REPLICAS_MAX;
    let left = row.active().count();
    if patient {
        state.drilling.short_units.insert((next, unit), ());
    } else if left >= row.deciders() {
        row.quorum = u32::try_from(left).unwrap_or(u32::MAX);
        after_commit(state, ctx, unit);
    } else {
        close(state, ctx, unit, UnitState::Void);
    }
}

/// Asks for the reveals once every member has committed.
pub(super) fn after_commit(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let Some(row) = state.drilling.units.get_mut(&unit).filter(|row| row.state == UnitState::Open) else { return };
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
        ctx.owed(machine);
    }
}

/// Decides once every member has revealed.
pub(super) fn after_reveal(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let complete = |row: &UnitRow| row.active().all(|replica| replica.state == ReplicaState::Revealed);
    if state.drilling.units.get(&unit).is_some_and(complete) {
        decide(state, ctx, unit);
    }
}

/// Reveals have taken long enough: whoever has not revealed is left out.
pub(crate) fn on_reveal_due(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let Some(row) = state.drilling.units.get_mut(&unit).filter(|row| row.state == UnitState::Revealing) else { return };
    let mut silent = Vec::new();
    for replica in row.replicas.iter_mut().filter(|replica| replica.state == ReplicaState::Committed) {
        replica.state = ReplicaState::Forfeited;
        silent.push(replica.machine);
    }
    for machine in silent {
        power::missed(state, machine);
        ctx.event("unit.forfeited", unit, format!("Machine {machine} did not reveal unit {unit}."));
    }
    decide(state, ctx, unit);
}

/// The literal rule: all digests bit-identical, or nobody is credited.
fn decide(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let checked = state.drilling.units.get(&unit).and_then(|row| checked_by(state, row));
    let checked = checked.and_then(|old| old.replicas.iter().find_map(|replica| replica.digest));
    let Some(row) = state.drilling.units.get_mut(&unit) else { return };
    let digests: Vec<Hash> = row.replicas.iter().filter_map(|replica| replica.digest).collect();
    let equal = digests.windows(2).all(|pair| matches!(pair, [left, right] if left == right));
    let equal = equal && checked.is_none_or(|checked| digests.first() == Some(&checked));
    let verdict = match (digests.len() >= row.deciders(), equal) {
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

/// The accepted unit that one checks, if it does.
fn checked_by<'a>(state: &'a State, row: &UnitRow) -> Option<&'a UnitRow> {
    match row.source {
        Source::Canary(old) => state.drilling.units.get(&old),
        Source::Campaign | Source::Again(_) | Source::Arbiter(_) | Source::Own(_) => None,
    }
}

/// Those who revealed, in order of their attempts.
pub(super) fn parties(row: &UnitRow) -> Vec<Party> {
    let party = |(machine, digest)| Party { machine, digest, rows: None, judgement: Judgement::Open };
    row.replicas.iter().filter_map(|replica| Some((replica.machine, replica.digest?))).map(party).collect()
}

/// Ends a unit: counts it, credits its members, and withdraws whatever they still had to do for it. Where results differ
/// nothing counts against anybody before it is known who was wrong.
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
            UnitState::Void | UnitState::Open | UnitState::Revealing | UnitState::Checking => &mut campaign.void,
        };
        *count = count.saturating_add(1);
    }
    for replica in row.active().filter(|_| verdict == UnitState::Accepted) {
        power::accepted(state, ctx, replica.machine, &row.workload, replica.elapsed_us);
        rewards::drilled(state, replica.machine, row.workload.credit_micro_ut());
    }
    for replica in &row.replicas {
        let (due_ms, timer) = row.lease_timer(replica.granted_ms, replica.machine, replica.attempt);
        state.timers.cancel(due_ms, timer);
        leases::queue_mut(state, replica.machine).reveals.retain(|other| *other != unit);
        leases::end(state, ctx, replica.machine, Lease::Drill { unit, attempt: replica.attempt });
        ctx.owed(replica.machine);
    }
    announce(ctx, &row);
    if verdict == UnitState::Accepted {
        accepted(state, ctx, &row);
        again::accepted(state, ctx, unit);
    }
    if verdict == UnitState::Rejected {
        again::ask(state, unit);
        if row.inquiry.is_none() {
            // Where a spot check comes to something else, it may be the accepted result that nobody had computed.
            let before = checked_by(state, &row).map(parties).unwrap_or_default();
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
            ("unit.void", "void: too few machines delivered, or nobody confirmed it")
        }
    };
    ctx.event(kind, row.id, format!("The {} unit {} is {verdict}.", row.workload.kernel(), row.id));
}

/// A unit was accepted: its members are paid. Spot checks are the network's affair and cost a project nothing.
pub(super) fn accepted(state: &mut State, ctx: &mut Context, unit: &UnitRow) {
    if matches!(unit.source, Source::Canary(_)) {
        return;
    }
    for replica in unit.active() {
        // As with the network's own rewards, a machine that is suspended by now is paid nothing.
        if state.machines.get(&replica.machine).is_none_or(|row| row.suspended) {
            continue;
        }
        let Some(purse) = state.drilling.purses.get_mut(&unit.campaign) else { return };
        let amount = purse.each.at_most(purse.left);
        purse.left = purse.left.saturating_sub(amount);
        rewards::for_unit(state, ctx, replica.machine, amount, unit.campaign);
    }
}
