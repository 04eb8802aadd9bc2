//! Units that are given to others once more, because the results of their quorum differed: with other inputs, so that what was
//! revealed helps nobody; or with the same, where only that tells who was wrong. Accepted ones are given to others now and then,
//! too: machines that agree on a result that nobody computed are found by that alone.

pub(super) use crate::rows::drilling::Source;

use super::{
    SHORT_MS_MAX, UnitRow, UnitState, decide,
    draw::{self, Drawn, Pool},
    inquiry::{self, Method},
};
use crate::{
    accounts::keys,
    context::Context,
    ids::{AccountId, UnitId},
    state::State,
};
use matrixai_protocol::drilling::{canary_draw, unit_seed};
use std::collections::BTreeSet;

/// How often a unit is given to others, one after another.
const AGAIN_MAX: usize = 3;

/// One unit in so many comes with a spot check that costs as much as a unit, and so many times as many with one of a row.
const SPOT_CHECK_ONE_IN: u64 = 32;
const ROWS_TIMES: u64 = 4;
/// Accepted units, the newest, among which one is drawn that is checked. Machines keep their rows for at least so long.
pub(super) const CHECKABLE_MAX: u64 = 512;

/// The units that led to one, itself first.
fn line(state: &State, unit: UnitId) -> Vec<&UnitRow> {
    let before = |row: &&UnitRow| row.source.before().and_then(|unit| state.drilling.units.get(&unit));
    std::iter::successors(state.drilling.units.get(&unit), before).take(AGAIN_MAX.saturating_add(1)).collect()
}

/// Has a unit whose results differed drawn for others, from the next beat on.
pub(super) fn ask(state: &mut State, unit: UnitId) {
    let line = line(state, unit);
    // A spot check takes nothing from its campaign.
    let wanted = line.first().is_some_and(|row| !matches!(row.source, Source::Canary(_)));
    if wanted && line.len() <= AGAIN_MAX {
        state.drilling.again.insert((state.beats.newest().number.saturating_add(1), unit), ());
    }
}

/// Units that are due to be drawn for others, oldest wish first.
pub(super) fn take_due(state: &mut State, most: usize) -> Vec<UnitId> {
    let last = (state.beats.newest().number, UnitId([0xff; 20]));
    let keys: Vec<(u64, UnitId)> = state.drilling.again.range(..=last).take(most).map(|(key, ())| *key).collect();
    for key in &keys {
        state.drilling.again.remove(key);
    }
    keys.into_iter().map(|(_, unit)| unit).collect()
}

/// Draws a disputed unit for others. While they are too few it is tried again, for a while.
pub(super) fn draw(state: &mut State, ctx: &mut Context, pool: &mut Pool, unit: UnitId) {
    let Some(old) = state.drilling.units.get(&unit) else { return };
    let arbiter = old.inquiry.as_ref().is_some_and(|inquiry| inquiry.method == Method::Quorum);
    let until_ms = old.decided_ms.saturating_add(SHORT_MS_MAX);
    let source = if arbiter { Source::Arbiter(unit) } else { Source::Again(unit) };
    if give(state, ctx, pool, unit, source) {
        return;
    }
    if ctx.now_ms < until_ms {
        state.drilling.again.insert((state.beats.newest().number.saturating_add(1), unit), ());
    } else if arbiter {
        inquiry::take_over(state, ctx, unit);
    }
}

/// Now and then, when a unit is drawn, has an accepted one looked at: a row of it, all of a small one, or by others.
pub(super) fn spot_check(state: &mut State, ctx: &mut Context, pool: &mut Pool, drawn: UnitId) {
    let mut draw = canary_draw(&state.beats.newest().r, &drawn.0);
    let dice = draw.below(SPOT_CHECK_ONE_IN);
    if dice >= ROWS_TIMES {
        return;
    }
    let place = usize::try_from(draw.below(state.drilling.checkable.len().max(1))).unwrap_or_default();
    let Some((key, ())) = state.drilling.checkable.iter().nth(place) else { return };
    let (key, id) = (*key, key.1);
    let Some(unit) = state.drilling.units.get(&id) else { return };
    let method = Method::of_accepted(&unit.workload, &mut draw);
    if let Some(method) = method.filter(|method| dice == 0 || method.by_rows()) {
        let parties = decide::parties(unit);
        state.drilling.checkable.remove(&key);
        inquiry::open(state, ctx, id, method, parties);
    } else if method.is_none() && dice == 0 {
        // Nobody but others can compute it.
        give(state, ctx, pool, id, Source::Canary(id));
    }
}

/// Gives a unit to machines none of whose owners had it before; `false` when they are too few.
fn give(state: &mut State, ctx: &mut Context, pool: &mut Pool, unit: UnitId, source: Source) -> bool {
    let line = line(state, unit);
    let Some(old) = line.first() else { return false };
    let before: BTreeSet<AccountId> = line
        .iter()
        .flat_map(|row| &row.replicas)
        .flat_map(|replica| [replica.owner, keys::payee(state, replica.owner)])
        .collect();
    let Some(campaign) = state.drilling.campaigns.get(&old.campaign) else { return false };
    let number = campaign.made();
    let id = UnitId::of(campaign.id, number);
    let wanted = campaign.redundancy as usize;
    let passes = |candidate: &draw::Candidate| candidate.parties().iter().all(|party| !before.contains(party));
    let chosen = pool.choose(state, &id, wanted, &old.workload, passes);
    if chosen.len() < wanted {
        return false;
    }
    let seed = match source {
        Source::Campaign | Source::Again(_) | Source::Own(_) => unit_seed(&state.beats.newest().r, &id.0),
        Source::Arbiter(_) | Source::Canary(_) => old.seed,
    };
    let drawn = Drawn { id, campaign: campaign.id, number, workload: old.workload, seed, source, unconfirmed: false };
    if let Some(campaign) = state.drilling.campaigns.get_mut(&drawn.campaign) {
        campaign.again = campaign.again.saturating_add(1);
    }
    draw::make(state, ctx, pool, drawn, &chosen);
    true
}

/// A unit was accepted: it may be checked from now on, and where it was drawn to decide about others, it does.
pub(super) fn accepted(state: &mut State, ctx: &mut Context, unit: UnitId) {
    let Some(row) = state.drilling.units.get(&unit).filter(|row| row.state == UnitState::Accepted) else { return };
    if row.inquiry.is_none() && !matches!(row.source, Source::Canary(_)) {
        state.drilling.checkable.insert((ctx.index, unit), ());
        let oldest = state.drilling.checkable.first().map(|(key, ())| *key);
        if let Some(oldest) = oldest.filter(|_| state.drilling.checkable.len() > CHECKABLE_MAX) {
            state.drilling.checkable.remove(&oldest);
        }
    }
    let Some(digest) = row.replicas.iter().find_map(|replica| replica.digest) else { return };
    let mut source = row.source;
    for _ in 0..=AGAIN_MAX {
        let Source::Arbiter(before) = source else { return };
        inquiry::on_arbitrated(state, ctx, before, &digest);
        source = state.drilling.units.get(&before).map(|row| row.source).unwrap_or_default();
    }
}
