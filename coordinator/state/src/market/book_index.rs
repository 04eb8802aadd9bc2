//! The in-memory index of the order book that matching uses. The index is derived from the rows,
//! and clones of the state omit it.

use super::engine::{Engine, entries::Slot};
use crate::registry::RowPosition;
use std::collections::BTreeSet;

/// The lazily built matching engine. A clone of the state starts without one.
#[derive(Debug, Default)]
pub(crate) struct LazyBookIndex(pub(super) Option<Box<BookIndex>>);

impl Clone for LazyBookIndex {
    fn clone(&self) -> Self {
        Self(None)
    }
}

/// A matching engine kept in sync with the rows, which it identifies by their table positions.
#[derive(Debug, Default)]
pub(crate) struct BookIndex {
    pub(crate) engine: Engine<RowPosition, RowPosition>,
    pub(crate) offers: Slots,
    pub(crate) orders: Slots,
    /// The offers and orders that have changed since the start of an atomic (linked) batch of
    /// commands.
    pub(crate) changed: Option<ChangedRows>,
}

/// The matching engine's slot for each offer or order, indexed by the position of its row in the
/// state's table.
#[derive(Debug, Default)]
pub(crate) struct Slots(pub(crate) Vec<Slot>);

/// The table positions of changed offers and orders.
#[derive(Debug, Default)]
pub(crate) struct ChangedRows {
    pub(crate) offers: BTreeSet<RowPosition>,
    pub(crate) orders: BTreeSet<RowPosition>,
}
