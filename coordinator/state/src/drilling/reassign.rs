//! Reassignment of work units whose quorum disagreed. A unit normally gets new inputs, so that the
//! revealed digests help nobody. It keeps its inputs when that is the only way to determine who was
//! wrong. Accepted units are occasionally reassigned too, because only such spot checks catch
//! machines that collude on a result that none of them computed.

use super::{
    decide, inquiry,
    sampling::{self, CandidatePool, NewUnit},
};
use crate::{
    context::Context,
    ids::{AccountId, UnitId},
    rows::{
        drilling::{SHORT_MS_MAX, UnitOrigin, UnitRow, UnitState},
        inquiries::Method,
    },
    state::State,
};
use matrixai_protocol::drilling::{canary_draw, unit_seed};
use std::collections::BTreeSet;

/// The maximum number of consecutive times that a benchmark work unit is reassigned because its
/// machines disagreed.
const REASSIGNMENTS_MAX: usize = 3;

/// One unit in this many triggers a spot check that costs as much as a whole unit. Single-row spot
/// checks are `ROW_CHECK_FACTOR` times as frequent.
const SPOT_CHECK_ONE_IN: u64 = 32;
const ROW_CHECK_FACTOR: u64 = 4;
/// The number of most recent accepted units from which spot checks are sampled. Machines keep their
/// row digests for at least this many units.
pub(super) const CHECKABLE_MAX: u64 = 512;

/// Returns a benchmark work unit, followed by the chain of earlier disputed units that it replaces.
fn lineage(state: &State, unit: UnitId) -> Vec<&UnitRow> {
    let before =
        |row: &&UnitRow| row.source.predecessor().and_then(|unit| state.drilling.units.get(&unit));
    std::iter::successors(state.drilling.units.get(&unit), before)
        .take(REASSIGNMENTS_MAX.saturating_add(1))
        .collect()
}

/// Queues a disputed benchmark work unit for reassignment from the next round of the randomness
/// beacon on.
pub(super) fn request(state: &mut State, unit: UnitId) {
    let lineage = lineage(state, unit);
    // A disputed spot check only repeated an accepted benchmark work unit, so its campaign has lost
    // nothing and it is not reassigned.
    let wanted = lineage.first().is_some_and(|row| !matches!(row.source, UnitOrigin::Canary(_)));
    if wanted && lineage.len() <= REASSIGNMENTS_MAX {
        state.drilling.again.insert((state.beats.newest().number.saturating_add(1), unit), ());
    }
}

/// Removes and returns the disputed benchmark work units that are due for reassignment, oldest
/// request first.
pub(super) fn take_due(state: &mut State, limit: usize) -> Vec<UnitId> {
    let last = (state.beats.newest().number, UnitId([0xff; 20]));
    let keys: Vec<(u64, UnitId)> =
        state.drilling.again.range(..=last).take(limit).map(|(key, ())| *key).collect();
    for key in &keys {
        state.drilling.again.remove(key);
    }
    keys.into_iter().map(|(_, unit)| unit).collect()
}

/// Reassigns a disputed benchmark work unit. If too few machines are eligible, the attempt is
/// repeated until `SHORT_MS_MAX` has passed.
pub(super) fn draw(state: &mut State, ctx: &mut Context, pool: &mut CandidatePool, unit: UnitId) {
    let Some(old) = state.drilling.units.get(&unit) else { return };
    let arbiter = old.inquiry.as_ref().is_some_and(|inquiry| inquiry.method == Method::Quorum);
    let until_ms = old.decided_ms.saturating_add(SHORT_MS_MAX);
    let source = if arbiter { UnitOrigin::Arbiter(unit) } else { UnitOrigin::Again(unit) };
    if assign_to_new_owners(state, ctx, pool, unit, source) {
        return;
    }
    if ctx.now_ms < until_ms {
        state.drilling.again.insert((state.beats.newest().number.saturating_add(1), unit), ());
    } else if arbiter {
        inquiry::take_over(state, ctx, unit);
    }
}

/// Occasionally starts a spot check of an accepted unit when a new unit is assigned. The check
/// recomputes one row, recomputes a small unit completely, or reassigns the unit.
pub(super) fn spot_check(
    state: &mut State,
    ctx: &mut Context,
    pool: &mut CandidatePool,
    drawn: UnitId,
) {
    let mut draw = canary_draw(&state.beats.newest().r, &drawn.0);
    let roll = draw.below(SPOT_CHECK_ONE_IN);
    if roll >= ROW_CHECK_FACTOR {
        return;
    }
    let index =
        usize::try_from(draw.below(state.drilling.checkable.len().max(1))).unwrap_or_default();
    let Some((key, ())) = state.drilling.checkable.iter().nth(index) else { return };
    let (key, id) = (*key, key.1);
    let Some(unit) = state.drilling.units.get(&id) else { return };
    let method = Method::of_accepted(&unit.workload, &mut draw);
    if let Some(method) = method.filter(|method| roll == 0 || method.by_rows()) {
        let parties = decide::parties(unit);
        state.drilling.checkable.remove(&key);
        inquiry::open(state, ctx, id, method, parties);
    } else if method.is_none() && roll == 0 {
        // The benchmark work unit is too large for the coordinators, so only other machines can
        // recompute it.
        assign_to_new_owners(state, ctx, pool, id, UnitOrigin::Canary(id));
    }
}

/// Assigns a unit to machines whose owners have not had it before. Returns `false` if too few are
/// eligible.
fn assign_to_new_owners(
    state: &mut State,
    ctx: &mut Context,
    pool: &mut CandidatePool,
    unit: UnitId,
    source: UnitOrigin,
) -> bool {
    let lineage = lineage(state, unit);
    let Some(old) = lineage.first() else { return false };
    let before: BTreeSet<AccountId> = lineage
        .iter()
        .flat_map(|row| &row.replicas)
        .flat_map(|replica| state.beneficiaries(replica.owner))
        .collect();
    let Some(campaign) = state.drilling.campaigns.get(&old.campaign) else { return false };
    let number = campaign.created();
    let id = UnitId::of(campaign.id, number);
    let wanted = campaign.redundancy as usize;
    let passes = |candidate: &sampling::Candidate| {
        candidate.parties().iter().all(|party| !before.contains(party))
    };
    let chosen = pool.choose(state, &id, wanted, &old.workload, passes);
    if chosen.len() < wanted {
        return false;
    }
    let seed = match source {
        UnitOrigin::Campaign | UnitOrigin::Again(_) | UnitOrigin::Own(_) => {
            unit_seed(&state.beats.newest().r, &id.0)
        }
        UnitOrigin::Arbiter(_) | UnitOrigin::Canary(_) => old.seed,
    };
    let drawn = NewUnit {
        id,
        campaign: campaign.id,
        number,
        workload: old.workload,
        seed,
        source,
        unconfirmed: false,
    };
    if let Some(campaign) = state.drilling.campaigns.get_mut(&drawn.campaign) {
        campaign.reissued = campaign.reissued.saturating_add(1);
    }
    sampling::create_unit(state, ctx, pool, drawn, &chosen);
    true
}

/// Makes an accepted unit eligible for spot checks. If the unit was an arbitration, its result also
/// settles the original dispute.
pub(super) fn on_accepted(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let Some(row) = state.drilling.units.get(&unit).filter(|row| row.state == UnitState::Accepted)
    else {
        return;
    };
    if row.inquiry.is_none() && !matches!(row.source, UnitOrigin::Canary(_)) {
        state.drilling.checkable.insert((ctx.index, unit), ());
        let oldest = state.drilling.checkable.first().map(|(key, ())| *key);
        if let Some(oldest) = oldest.filter(|_| state.drilling.checkable.len() > CHECKABLE_MAX) {
            state.drilling.checkable.remove(&oldest);
        }
    }
    let Some(digest) = row.replicas.iter().find_map(|replica| replica.digest) else { return };
    let mut source = row.source;
    for _ in 0..=REASSIGNMENTS_MAX {
        let UnitOrigin::Arbiter(before) = source else { return };
        inquiry::on_arbitrated(state, ctx, before, &digest);
        source = state.drilling.units.get(&before).map(|row| row.source).unwrap_or_default();
    }
}
