//! A slab of rows. Each row keeps its position while it exists, and is inserted, found and removed
//! without searching or moving other rows.
//!
//! Freed positions are reused in last-in, first-out order. The free list is linked through the free
//! slots, so the next position follows from the log alone and survives a snapshot. Pages, and
//! groups of pages, are copy-on-write. The slab never shrinks below its peak size.

use crate::{
    ids::Hash,
    index::HashKey,
    part::{self, BadPage, Cursor, Part},
    registry::RowPosition,
};
use matrixai_protocol::{sha256, training::merkle_root};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    fmt,
    sync::{Arc, OnceLock},
};

/// The number of row slots in each copy-on-write page of the slab.
const PAGE: usize = 16;
/// The number of pages of rows in each copy-on-write group of the slab.
const GROUP: usize = 64;
const GROUP_SLOTS: usize = GROUP * PAGE;

/// A copy-on-write slab of rows.
pub(crate) struct Slots<R> {
    /// The slab's groups of pages of rows. All groups and pages except the last are full.
    groups: Vec<Group<R>>,
    /// The number of row positions in the slab that have ever been used.
    len: usize,
    rows: u64,
    /// The head of the free list: the most recently freed position.
    free: FreeLink,
}

/// A group of pages of rows, which copies of the state share until one of them writes to it.
type Group<R> = Arc<Vec<Arc<Page<R>>>>;

struct Page<R> {
    /// The cached hash of this page of rows, which is cleared whenever a row may have changed.
    hash: OnceLock<Hash>,
    /// The number of this page's row slots that have ever been used. Only the slab's last page has
    /// unused slots.
    taken: usize,
    /// The page's row slots, stored inline to avoid another indirection.
    slots: [Slot<R>; PAGE],
}

#[derive(Debug, Clone, Serialize, Deserialize)]
enum Slot<R> {
    Row(R),
    /// A free slot, which links to the position that was freed before it.
    Free(FreeLink),
}

/// A link in the free list: a position plus one, or 0 for the end of the list.
type FreeLink = u32;

impl<R: Clone> Slots<R> {
    /// Returns the number of rows.
    pub(crate) const fn len(&self) -> u64 {
        self.rows
    }

    /// Returns the number of positions that have ever been used. All rows are below it.
    pub(crate) const fn positions(&self) -> RowPosition {
        self.len as RowPosition
    }

    /// Returns the row at a position.
    pub(crate) fn get(&self, position: RowPosition) -> Option<&R> {
        let position = position as usize;
        match &self.groups.get(position / GROUP_SLOTS)?.get(position / PAGE % GROUP)?.slots
            [position % PAGE]
        {
            Slot::Row(row) => Some(row),
            Slot::Free(_) => None,
        }
    }

    /// Returns the row at a position for modification. The page that holds the row is copied first
    /// if another copy of the state shares it.
    pub(crate) fn get_mut(&mut self, position: RowPosition) -> Option<&mut R> {
        match self.slot_mut(position)? {
            Slot::Row(row) => Some(row),
            Slot::Free(_) => None,
        }
    }

    /// Inserts a row and returns its position.
    pub(crate) fn insert(&mut self, row: R) -> RowPosition {
        self.rows = self.rows.saturating_add(1);
        let Some(position) = self.free.checked_sub(1) else { return self.push(Slot::Row(row)) };
        let slot = self.slot_mut(position).expect("a free position was used before");
        match std::mem::replace(slot, Slot::Row(row)) {
            Slot::Free(next) => self.free = next,
            Slot::Row(_) => panic!("position {position} is on the free list but holds a row"),
        }
        position
    }

    /// Removes and returns the row at a position.
    pub(crate) fn remove(&mut self, position: RowPosition) -> Option<R> {
        self.get(position)?;
        let free = self.free;
        let slot = self.slot_mut(position)?;
        let Slot::Row(row) = std::mem::replace(slot, Slot::Free(free)) else { return None };
        self.free = next(position);
        self.rows = self.rows.saturating_sub(1);
        Some(row)
    }

    /// Returns all rows with their positions, in ascending order.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (RowPosition, &R)> {
        (0..self.positions()).filter_map(|position| Some((position, self.get(position)?)))
    }

    fn slot_mut(&mut self, position: RowPosition) -> Option<&mut Slot<R>> {
        let position = position as usize;
        let group = Arc::make_mut(self.groups.get_mut(position / GROUP_SLOTS)?);
        let page = Arc::make_mut(group.get_mut(position / PAGE % GROUP)?);
        page.hash = OnceLock::new();
        Some(&mut page.slots[position % PAGE])
    }

    fn push(&mut self, slot: Slot<R>) -> RowPosition {
        let position =
            RowPosition::try_from(self.len).expect("four billion rows do not fit into memory");
        if self.len.is_multiple_of(GROUP_SLOTS) {
            self.groups.push(Arc::new(Vec::with_capacity(GROUP)));
        }
        let group = Arc::make_mut(self.groups.last_mut().expect("there is a group now"));
        if self.len.is_multiple_of(PAGE) {
            group.push(Arc::new(Page {
                hash: OnceLock::new(),
                taken: 0,
                slots: [const { Slot::Free(0) }; PAGE],
            }));
        }
        let page = Arc::make_mut(group.last_mut().expect("there is a page now"));
        page.hash = OnceLock::new();
        page.slots[self.len % PAGE] = slot;
        page.taken = page.taken.saturating_add(1);
        self.len = self.len.saturating_add(1);
        position
    }
}

impl<R> Slots<R> {
    fn pages(&self) -> impl Iterator<Item = &Arc<Page<R>>> {
        self.groups.iter().flat_map(|group| group.iter())
    }
}

fn next(position: RowPosition) -> FreeLink {
    position.checked_add(1).expect("far fewer rows fit into memory")
}

impl<R: Clone + Serialize + DeserializeOwned> Part for Slots<R> {
    fn empty(_: HashKey) -> Self {
        Self { groups: Vec::new(), len: 0, rows: 0, free: 0 }
    }

    fn root(&self) -> Hash {
        let leaves: Vec<Hash> = self.pages().map(|page| page.hash()).collect();
        merkle_root(&leaves)
    }

    fn write_page(&self, cursor: &mut Cursor, out: &mut Vec<u8>) -> bool {
        let page =
            self.groups.get(cursor.page / GROUP).and_then(|group| group.get(cursor.page % GROUP));
        cursor.page = cursor.page.saturating_add(1);
        page.inspect(|page| part::encode(page.taken(), out)).is_some()
    }

    fn read_page(&mut self, bytes: &[u8]) -> Result<(), BadPage> {
        let slots: Vec<Slot<R>> = part::decode(bytes)?;
        if !self.len.is_multiple_of(PAGE) || !(1..=PAGE).contains(&slots.len()) {
            return Err(BadPage::new(
                "a page is empty or too long, or an earlier page is not full",
            ));
        }
        for slot in slots {
            let left = match &slot {
                Slot::Row(_) => None,
                Slot::Free(before) => Some(*before),
            };
            let position = self.push(slot);
            match left {
                None => self.rows = self.rows.saturating_add(1),
                // Every free position except the head is linked from exactly one other, so XOR
                // leaves only the head.
                Some(before) => self.free ^= next(position) ^ before,
            }
        }
        Ok(())
    }
}

impl<R> Page<R> {
    fn taken(&self) -> &[Slot<R>] {
        self.slots.get(..self.taken).unwrap_or_default()
    }
}

impl<R: Serialize> Page<R> {
    fn hash(&self) -> Hash {
        *self.hash.get_or_init(|| {
            let mut bytes = vec![0];
            part::encode(self.taken(), &mut bytes);
            sha256(&[&bytes])
        })
    }
}

/// A page of rows is cloned only in order to be written, so the clone has no cached hash.
impl<R: Clone> Clone for Page<R> {
    fn clone(&self) -> Self {
        Self { hash: OnceLock::new(), taken: self.taken, slots: self.slots.clone() }
    }
}

/// Cloning the slab copies only pointers to its shared pages of rows.
impl<R> Clone for Slots<R> {
    fn clone(&self) -> Self {
        Self { groups: self.groups.clone(), len: self.len, rows: self.rows, free: self.free }
    }
}

impl<R> fmt::Debug for Slots<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Slots").field("rows", &self.rows).field("places", &self.len).finish()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    /// Returns a copy of the slots after a round trip through a snapshot.
    fn round_trip(slots: &Slots<u64>) -> Slots<u64> {
        let (mut copy, mut cursor, mut page) =
            (Slots::empty(HashKey::default()), Cursor::default(), Vec::new());
        while slots.write_page(&mut cursor, &mut page) {
            copy.read_page(&page).unwrap();
            page.clear();
        }
        copy
    }

    proptest! {
        /// The oracle is a `BTreeMap`. Earlier views must not change, and a copy from a snapshot
        /// must behave identically.
        #[test]
        fn rows_keep_their_positions(steps in prop::collection::vec((0u8..8, any::<prop::sample::Index>()), 0..300)) {
            let mut slots = Slots::empty(HashKey::default());
            let mut oracle = BTreeMap::new();
            let mut views = Vec::new();
            for (number, (kind, at)) in (0u64..).zip(steps) {
                match kind {
                    0..=3 => prop_assert_eq!(oracle.insert(slots.insert(number), number), None),
                    4 if !oracle.is_empty() => {
                        let position = *oracle.keys().nth(at.index(oracle.len())).unwrap();
                        *slots.get_mut(position).unwrap() = number;
                        oracle.insert(position, number);
                    }
                    5..=6 if !oracle.is_empty() => {
                        let position = *oracle.keys().nth(at.index(oracle.len())).unwrap();
                        prop_assert_eq!(slots.remove(position), oracle.remove(&position));
                        prop_assert_eq!(slots.remove(position), None);
                    }
                    _ => {
                        views.push((slots.clone(), oracle.clone()));
                        let copy = round_trip(&slots);
                        prop_assert_eq!(copy.root(), slots.root());
                        slots = copy;
                    }
                }
                prop_assert_eq!(slots.len(), oracle.len() as u64);
            }
            let mut twin = round_trip(&slots);
            for number in 0..20 {
                prop_assert_eq!(twin.insert(number), slots.insert(number));
            }
            for (view, oracle) in views {
                prop_assert_eq!(view.iter().map(|(position, row)| (position, *row)).collect::<BTreeMap<_, _>>(), oracle);
            }
        }
    }

    #[test]
    fn the_last_freed_position_is_reused_first() {
        let mut slots = Slots::empty(HashKey::default());
        assert_eq!((0..5).map(|row| slots.insert(row)).collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
        assert_eq!((slots.remove(1), slots.remove(3)), (Some(1), Some(3)));
        assert_eq!([slots.insert(6), slots.insert(7), slots.insert(8)], [3, 1, 5]);
        assert_eq!((slots.get(3), slots.get(9)), (Some(&6), None));
    }

    #[test]
    fn invalid_pages_are_refused() {
        let page = |slots: Vec<Slot<u64>>| postcard::to_vec(&slots).unwrap();
        let mut slots: Slots<u64> = Slots::empty(HashKey::default());
        for bad in [vec![], vec![Slot::Row(1); PAGE + 1]] {
            assert!(slots.read_page(&page(bad)).is_err());
        }
        slots.read_page(&page(vec![Slot::Row(1)])).unwrap();
        assert!(slots.read_page(&page(vec![Slot::Row(1)])).is_err(), "the page before it is short");
    }
}
