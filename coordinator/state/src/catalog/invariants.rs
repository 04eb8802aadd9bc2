//! The invariants of the catalog.

use super::royalties;
use crate::{
    ids::JobId, invariants::ensure, money::Money, rows::catalog::RoyaltyRow, state::State,
};
use std::collections::BTreeMap;

/// Checks that the indexes agree with the listings, and that every job's royalties are correct.
pub(crate) fn check(state: &State) -> Result<(), String> {
    let (catalog, mut published, mut on_sale) = (&state.catalog, BTreeMap::new(), BTreeMap::new());
    for row in state.catalog_entries() {
        let count: &mut u32 = published.entry(row.owner).or_default();
        *count = count.saturating_add(1);
        if row.withdrawn_ms.is_none() {
            on_sale.insert((row.owner, row.terms.name.clone()), row.id);
        }
    }
    ensure(catalog.published.iter().eq(&published) && catalog.on_sale.iter().eq(&on_sale), || {
        "the catalog's indexes disagree with its listings".to_owned()
    })?;
    catalog.royalties.iter().try_for_each(|(job, row)| check_job(state, *job, row))
}

/// Checks that only current reports are billed, that nothing is paid while they can change, and that
/// the sellers and the treasury then get exactly their due.
fn check_job(state: &State, job: JobId, row: &RoyaltyRow) -> Result<(), String> {
    let reported = state
        .array_reports(job, 0)
        .filter_map(|(first, _)| state.catalog.tokens.get(&(job, first)));
    ensure(reported.map(|tokens| u128::from(*tokens)).sum::<u128>() == row.tokens, || {
        format!("job {job} is billed for other tokens than those of its reports")
    })?;
    let hold = state.hold(job).ok_or_else(|| format!("job {job} has reserved no royalties"))?;
    let is_final = state.arrays.get(&job).is_some_and(|array| array.state.closed())
        && state.array_leases(job).next().is_none()
        && state.unsampled_reports(job) == 0;
    ensure(hold.open || is_final, || format!("job {job} has paid its royalties too early"))?;
    let limit = royalties::total(state.listings_of(job), row.units_max);
    ensure(limit.is_some_and(|limit| limit <= hold.held), || {
        format!("job {job} may use more than it has reserved")
    })?;
    let due = if hold.open {
        Some(Money::ZERO)
    } else {
        royalties::total(state.listings_of(job), state.billed_units(job))
    };
    ensure(due == Some(hold.paid) && hold.paid.fee_paid(row.fee_bp) == Some(hold.fees), || {
        format!("job {job} owes royalties of {due:?}, but its hold is {hold:?}")
    })
}
