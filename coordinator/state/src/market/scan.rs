//! A look at everything that is offered now: each offer that is open or whose machine may be taken back, with its machine's
//! rows, in the order of machines.
//!
//! Machines and what they have shown are walked beside their offers rather than searched for, and the rows of offers, which lie as they
//! were made, are fetched in groups that wait for memory together.

use super::{OfferRow, OfferStatus, attributes::Rows, back::back};
use crate::{ids::MachineId, state::State, table::Table};
use std::{cmp::Ordering, hint::black_box};

/// Offers that are fetched together.
const TOGETHER: usize = 64;
/// Rows that are passed over before the next one is searched for: as many as a search would look at.
const PASSED_MAX: usize = 16;

/// Shows every open offer.
pub(super) fn open_offers<'a>(state: &'a State, mut show: impl FnMut(Rows<'a>)) {
    let mut machine_of = beside(state.machines.rows());
    let mut power_of = beside(state.power.rows());
    let mut places = state.market.machine_offers.iter().map(|((machine, _), place)| (machine, *place));
    let mut group: Vec<(&MachineId, &OfferRow)> = Vec::with_capacity(TOGETHER);
    let mut found: Vec<Rows<'a>> = Vec::with_capacity(TOGETHER);
    loop {
        group.clear();
        let rows = places.by_ref().take(TOGETHER);
        group.extend(rows.filter_map(|(machine, place)| Some((machine, state.market.offers.at(place)?))));
        if group.is_empty() {
            return;
        }
        black_box(group.iter().fold(0, |seen, (_, row)| seen ^ row.sequence));
        found.extend(group.iter().filter_map(|(machine, row)| {
            let back = back(state, row);
            let open = row.status == OfferStatus::Open || back.is_some();
            open.then(|| Rows::new(state, row, machine_of(machine), power_of(machine), back))
        }));
        black_box(found.iter().fold(0, |seen, rows| seen ^ rows.touch()));
        found.drain(..).for_each(&mut show);
    }
}

/// Finds the rows of machines that are asked for in ascending order.
fn beside<'a, V: Clone, const ROWS: usize>(
    table: &'a Table<MachineId, V, ROWS>,
) -> impl FnMut(&MachineId) -> Option<&'a V> {
    let mut rows = table.range(MachineId([0; 20])..);
    let mut next = rows.next();
    move |machine| {
        let mut passed = 0usize;
        loop {
            let (id, row) = next?;
            match id.cmp(machine) {
                Ordering::Equal => return Some(row),
                Ordering::Greater => return None,
                Ordering::Less if passed < PASSED_MAX => passed = passed.saturating_add(1),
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
        // Neighbours, gaps that are walked and gaps that are searched, and more than one group.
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
            let made = run(&mut state, position, |state, ctx| make_offer(state, ctx, AccountId([1; 20]), &offer));
            assert!(matches!(made, Outcome::Done { .. }), "{made:?}");
        }
        // Without rows of their own, the next ones' must not be taken for theirs.
        for number in [1, 20, 100, 200] {
            state.power.rows_mut().remove(&machine(number)).unwrap();
        }
        state.machines.rows_mut().remove(&machine(61)).unwrap();
        let rented = state.market.machine_offers.iter().map(|((_, offer), _)| *offer).next().unwrap();
        state.market.offers.get_mut(&rented).unwrap().status = OfferStatus::Rented;

        let mut seen = Vec::new();
        open_offers(&state, |rows| seen.push(format!("{rows:?}")));
        let open = state.market.machine_offers.iter().filter_map(|((_, offer), _)| state.market.offers.get(offer));
        let open = open.filter(|row| row.status == OfferStatus::Open);
        let expected: Vec<String> = open.map(|row| format!("{:?}", Rows::of(&state, row))).collect();
        assert!(seen.len() > TOGETHER && seen == expected, "{} of {}", seen.len(), expected.len());
    }
}
