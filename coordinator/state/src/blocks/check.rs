//! Invariants of blocks: the treasury holds what it has promised, and that amount equals exactly
//! what machines are owed.

use crate::{
    ids::AccountId, invariants::ensure, ledger, money::Money, rows::time::Timer, state::State,
};
use matrixai_protocol::lottery::FRACTION_BITS;

pub(crate) fn check(state: &State) -> Result<(), String> {
    let Some(chain) = state.blocks.chain() else {
        let empty = state.blocks.rows.is_empty() && state.blocks.weights.is_empty();
        return ensure(empty, || "there are blocks or weights without a chain".to_owned());
    };
    let balance = ledger::balance(state, AccountId::TREASURY);
    ensure(chain.promised <= balance, || {
        format!("the treasury has promised {}, but holds only {balance}", chain.promised)
    })?;
    let fixed_point = |money: Money| money.units() << FRACTION_BITS;
    let seats = state.open_block().map_or(Money::ZERO, |row| row.seats_pay());
    let by_weight = state.weights().map(|(_, row)| row.settled.owed(row.weight, &chain.running));
    let owed = by_weight
        .chain([fixed_point(chain.pot), fixed_point(seats), chain.running.carried])
        .fold(0, u128::saturating_add);
    ensure(owed == fixed_point(chain.promised), || {
        format!("{} is promised for blocks, but {owed} / 2^32 is owed", chain.promised)
    })?;
    let weight =
        state.weights().map(|(_, row)| u128::from(row.weight)).fold(0, u128::saturating_add);
    ensure(weight == chain.weight, || format!("weights sum to {weight}, not to {}", chain.weight))?;
    ensure(state.blocks().rev().skip(1).all(|row| !row.stage.is_open()), || {
        "two blocks are open".to_owned()
    })?;
    ensure(!chain.cuts.is_empty(), || {
        "the chain has no cut at which the next block could start".to_owned()
    })?;
    state.weights().try_for_each(|(machine, row)| {
        let timed =
            row.due_ms.is_some_and(|due_ms| state.timers.is_set(due_ms, Timer::Weight(machine)));
        let gone = state.machines.get(&machine).is_none_or(|row| row.revoked || row.proven_wrong());
        let maintained =
            (timed || row.weight == 0 && row.deposit.is_zero()) && !(gone && row.weight > 0);
        ensure(maintained, || {
            format!(
                "the weight of machine {machine} has no timer or should have been cleared: {row:?}"
            )
        })
    })
}
