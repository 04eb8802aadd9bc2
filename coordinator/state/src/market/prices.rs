//! Open offers indexed by approximate price. Prices are bucketed into classes whose width is an
//! eighth to a quarter of the price, so that the frequent small price changes do not move an offer.
//! A reader that needs the exact order sorts only the classes that it visits.

use crate::{
    ids::OfferId,
    rows::market::{OfferRow, PriceClass},
    state::State,
};
use std::iter;

impl OfferRow {
    /// Returns the offer's key in the order book.
    pub(super) fn key(&self) -> (PriceClass, OfferId) {
        (PriceClass::of(self.price_per_hour), self.id)
    }
}

impl State {
    /// Returns the open offers, cheapest first and then oldest. Sorting is lazy, one price class at
    /// a time.
    pub fn open_offers(&self) -> impl Iterator<Item = &OfferRow> {
        let mut classes = self.open_offers_by_class().peekable();
        let mut sorted = Vec::new().into_iter();
        iter::from_fn(move || {
            if let Some(row) = sorted.next() {
                return Some(row);
            }
            let (class, first) = classes.next()?;
            let mut same_class = vec![first];
            while let Some((_, row)) = classes.next_if(|(next, _)| *next == class) {
                same_class.push(row);
            }
            same_class.sort_unstable_by_key(|row| (row.price_per_hour, row.sequence));
            sorted = same_class.into_iter();
            sorted.next()
        })
    }

    /// Returns the open offers by price class. The order within a class is arbitrary, but the same
    /// on every replica.
    pub(crate) fn open_offers_by_class(&self) -> impl Iterator<Item = (PriceClass, &OfferRow)> {
        self.market
            .book
            .iter()
            .filter_map(|((class, id), ())| Some((*class, self.market.offers.get(id)?)))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::money::Money;

    #[test]
    fn classes_are_narrow_and_in_the_order_of_prices() {
        let class = |units: u128| PriceClass::of(Money::minor(units).unwrap());
        let near_powers = (13..89).flat_map(|power| (1 << power) - 2..(1 << power) + 3);
        let prices: Vec<u128> = (0..5_000).chain(near_powers).collect();
        assert!(prices.is_sorted() && prices.iter().map(|units| class(*units)).is_sorted());
        // Prices in one class differ by less than a quarter, and the next class starts at most a
        // quarter higher.
        for units in (8..100_000).step_by(7) {
            assert!(class(units) < class(units + units / 4 + 1), "{units}");
            assert!(class(units) <= class(units + 1), "{units}");
        }
        assert_eq!(class(1_000_000_000), class(1_000_390_000));
    }
}
