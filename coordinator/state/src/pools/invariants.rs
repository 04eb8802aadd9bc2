//! The invariants of pools, their members and their affiliated accounts.

use crate::{
    ids::AccountId,
    invariants::ensure,
    rows::{
        agreements::Earning,
        pools::{POOL_FEE_BP_MAX, POOL_MACHINES_MAX, PoolRow},
        time::Timer,
    },
    state::State,
};
use std::collections::BTreeMap;

/// Checks every pool, and that each affiliation counts its members and will end without them.
pub(crate) fn check(state: &State) -> Result<(), String> {
    let pools = &state.pools;
    let mut counts: BTreeMap<AccountId, u32> = BTreeMap::new();
    for (operator, pool) in pools.rows.iter() {
        check_pool(state, pool)?;
        for (machine, _) in state.pool_members(*operator) {
            let count = counts.entry(machine.owner).or_default();
            *count = count.saturating_add(1);
        }
    }
    let members: u64 = counts.values().copied().map(u64::from).sum();
    let sizes = (pools.names.len(), pools.members.len(), pools.by_pool.len());
    ensure(sizes == (pools.rows.len(), members, members), || {
        "the indexes of the pools disagree with their rows".to_owned()
    })?;
    pools.affiliations.iter().try_for_each(|(owner, row)| {
        let is_needed = row.machines > 0
            || *owner == row.operator
            || state.timers.is_set(row.until_ms, Timer::Affiliation(*owner));
        let is_counted = row.machines == counts.get(owner).copied().unwrap_or(0);
        ensure(is_needed && is_counted && pools.rows.contains(&row.operator), || {
            format!("the affiliation of account {owner} is inconsistent: {row:?}")
        })
    })
}

fn check_pool(state: &State, pool: &PoolRow) -> Result<(), String> {
    let PoolRow { operator, price_per_hour, fee_bp, income, .. } = *pool;
    let require = |holds, problem: &str| ensure(holds, || format!("pool {} {problem}", pool.name));
    let is_refreshing = || state.timers.has(Timer::Pool(operator));
    require(state.pool(&pool.name) == Some(pool), "is not found under its name")?;
    require(state.party_of_owner(operator) == operator, "has an operator of another party")?;
    require(state.pool_members(operator).count() <= POOL_MACHINES_MAX, "has too many members")?;
    require(Some(income.fees) <= income.gross.fee_paid(POOL_FEE_BP_MAX), "took too much in fees")?;
    require(
        pool.listed_reliability == pool.reliability || is_refreshing(),
        "lists an outdated reliability",
    )?;
    for (machine, member) in state.pool_members(operator) {
        let offers = || state.market.offers_of(machine.id);
        let work = machine.agreement.map(Earning::Agreement).or(machine.job.map(Earning::Job));
        require(
            member.operator == operator && state.party_of(machine) == operator,
            "has a member of another party",
        )?;
        require(member.limits.accept(price_per_hour, fee_bp), "exceeds a member's limits")?;
        require(offers().map(|row| row.id).eq([member.offer]), "has a member with other offers")?;
        require(
            offers().all(|row| row.price_per_hour == price_per_hour) || is_refreshing(),
            "has a member with another price",
        )?;
        require(
            work.is_none_or(|work| state.pools.sale(machine.id, work).is_some()),
            "has a rented member whose fee is not fixed",
        )?;
    }
    Ok(())
}
