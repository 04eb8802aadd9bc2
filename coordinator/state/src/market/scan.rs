//! A full scan of the market: every open or preemptible offer with its machine's rows, in order of
//! machine id.
//!
//! The machine and power tables are merge-joined with the offers instead of being searched. Offer
//! rows are stored in creation order, so they are prefetched in groups whose cache misses overlap.

use super::{attributes::OfferRows, preemptible::preemption_cost};
use crate::{
    ids::MachineId,
    rows::market::{OfferRow, OfferStatus},
    state::State,
    table::Table,
};
use std::{cmp::Ordering, hint::black_box};

/// The number of offers that are prefetched together.
const PREFETCH_GROUP: usize = 64;
/// The number of rows that a cursor skips before it seeks instead, which is about what a seek
/// costs.
const SKIPPED_MAX: usize = 16;

/// Calls `visit` for every open or preemptible offer.
pub(super) fn open_offers<'a>(state: &'a State, mut visit: impl FnMut(OfferRows<'a>)) {
    let mut machine_of = merge_cursor(state.machines.rows());
    let mut power_of = merge_cursor(state.power.rows());
    let mut places =
        state.market.machine_offers.iter().map(|((machine, _), place)| (machine, *place));
    let mut group: Vec<(&MachineId, &OfferRow)> = Vec::with_capacity(PREFETCH_GROUP);
    let mut found: Vec<OfferRows<'a>> = Vec::with_capacity(PREFETCH_GROUP);
    loop {
        group.clear();
        let rows = places.by_ref().take(PREFETCH_GROUP);
        group.extend(
            rows.filter_map(|(machine, place)| Some((machine, state.market.offers.at(place)?))),
        );
        if group.is_empty() {
            return;
        }
        black_box(group.iter().fold(0, |seen, (_, row)| seen ^ row.sequence));
        found.extend(group.iter().filter_map(|(machine, row)| {
            let preemption = preemption_cost(state, row);
            let open = row.status == OfferStatus::Open || preemption.is_some();
            open.then(|| {
                OfferRows::new(state, row, machine_of(machine), power_of(machine), preemption)
            })
        }));
        black_box(found.iter().fold(0, |seen, rows| seen ^ rows.prefetch()));
        found.drain(..).for_each(&mut visit);
    }
}

/// Returns a cursor that looks up the rows of machines requested in ascending order.
fn merge_cursor<'a, V: Clone, const ROWS: usize>(
    table: &'a Table<MachineId, V, ROWS>,
) -> impl FnMut(&MachineId) -> Option<&'a V> {
    let mut rows = table.range(MachineId([0; 20])..);
    let mut next = rows.next();
    move |machine| {
        let mut skipped = 0usize;
        loop {
            let (id, row) = next?;
            match id.cmp(machine) {
                Ordering::Equal => return Some(row),
                Ordering::Greater => return None,
                Ordering::Less if skipped < SKIPPED_MAX => skipped = skipped.saturating_add(1),
                Ordering::Less => rows = table.range(*machine..),
            }
            next = rows.next();
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::{
        command::MakeOffer,
        ids::AccountId,
        market::{
            book::make_offer,
            explain::tests::run,
            matching::tests::{machine, market_of, money},
        },
        outcome::Outcome,
    };

    #[test]
    fn each_offer_comes_with_the_rows_of_its_machine() {
        let mut state = market_of(&[1; 240]);
        // These offers cover adjacent machines, small gaps that are skipped, large gaps that need a
        // seek, and more than one prefetch group.
        let offered = [0, 1, 1, 3, 20, 20, 21, 60, 61, 62, 100].into_iter().chain(150..240);
        for (position, number) in (0..).zip(offered) {
            let offer = MakeOffer {
                machine: machine(number),
                price_per_hour: money(1),
                duration_min_s: 1,
                duration_max_s: 60,
                expires_ms: 1_000_000,
                disk_gib: None,
                reserve_price: None,
                grace_min: 0,
                buyers: crate::market::query::Query::default(),
                by_second: false,
            };
            let made = run(&mut state, position, |state, ctx| {
                make_offer(state, ctx, AccountId([1; 20]), &offer)
            });
            assert!(matches!(made, Outcome::Done { .. }), "{made:?}");
        }
        // A machine without a row must not be given the next machine's row.
        for number in [1, 20, 100, 200] {
            state.power.rows_mut().remove(&machine(number)).unwrap();
        }
        state.machines.rows_mut().remove(&machine(61)).unwrap();
        let rented =
            state.market.machine_offers.iter().map(|((_, offer), _)| *offer).next().unwrap();
        state.market.offers.get_mut(&rented).unwrap().status = OfferStatus::Rented;

        let mut seen = Vec::new();
        open_offers(&state, |rows| seen.push(format!("{rows:?}")));
        let open = state
            .market
            .machine_offers
            .iter()
            .filter_map(|((_, offer), _)| state.market.offers.get(offer));
        let open = open.filter(|row| row.status == OfferStatus::Open);
        let expected: Vec<String> =
            open.map(|row| format!("{:?}", OfferRows::of(&state, row))).collect();
        assert!(
            seen.len() > PREFETCH_GROUP && seen == expected,
            "{} of {}",
            seen.len(),
            expected.len()
        );
    }
}
