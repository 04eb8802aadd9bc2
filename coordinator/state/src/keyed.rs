//! A table of rows with ids. Each row has a stable position (`slots.rs`) and is found through a
//! hash index, so inserting, changing and removing a row needs no search in an ordered table.

use crate::{
    ids::Hash,
    index::{HashKey, Index},
    part::{self, BadPage, Cursor, Part},
    registry::RowPosition,
    slots::Slots,
};
use serde::{Serialize, de::DeserializeOwned};

/// A row that contains its own immutable id.
pub(crate) trait Identified: Clone + Serialize + DeserializeOwned {
    type Id: AsRef<[u8]> + PartialEq;
    fn id(&self) -> &Self::Id;
}

/// A table of rows indexed by id. Iteration is in order of position, which is the same on every
/// replica and equals insertion order until a row is removed.
#[derive(Debug, Clone)]
pub(crate) struct Keyed<R> {
    rows: Slots<R>,
    index: Index,
    hash_key: HashKey,
}

impl<R: Identified> Keyed<R> {
    /// Returns the number of rows.
    pub(crate) const fn len(&self) -> u64 {
        self.rows.len()
    }

    /// Returns whether the table is empty.
    pub(crate) const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Prefetches the index slots of these hashes; see [`Index::prefetch`].
    pub(crate) fn prefetch(&self, hashes: &[u64]) {
        self.index.prefetch(hashes);
    }

    /// Returns the position of the row with this id.
    pub(crate) fn find(&self, id: &R::Id) -> Option<RowPosition> {
        self.find_hashed(self.hash(id), id)
    }

    /// Returns the position of the row with this id, trying a previously known position first.
    pub(crate) fn find_with_hint(&self, place: RowPosition, id: &R::Id) -> Option<RowPosition> {
        if self.at(place).is_some_and(|row| row.id() == id) { Some(place) } else { self.find(id) }
    }

    /// Returns the row with this id.
    pub(crate) fn get(&self, id: &R::Id) -> Option<&R> {
        self.at(self.find(id)?)
    }

    /// Returns the row with this id for modification.
    pub(crate) fn get_mut(&mut self, id: &R::Id) -> Option<&mut R> {
        self.at_mut(self.find(id)?)
    }

    /// Returns whether a row with this id exists.
    pub(crate) fn contains(&self, id: &R::Id) -> bool {
        self.find(id).is_some()
    }

    /// Returns the row at a position.
    pub(crate) fn at(&self, place: RowPosition) -> Option<&R> {
        self.rows.get(place)
    }

    /// Returns the row at a position for modification. This copies the row's table page if another
    /// copy of the state shares that page.
    pub(crate) fn at_mut(&mut self, place: RowPosition) -> Option<&mut R> {
        self.rows.get_mut(place)
    }

    /// Adds a row. The caller must have checked that its id is not present.
    pub(crate) fn insert(&mut self, row: R) -> RowPosition {
        let hash = self.hash(row.id());
        let place = self.rows.insert(row);
        self.index.insert(hash, place);
        place
    }

    /// Removes and returns the row with this id.
    pub(crate) fn remove(&mut self, id: &R::Id) -> Option<R> {
        self.remove_at(self.find(id)?)
    }

    /// Removes and returns the row at a position.
    pub(crate) fn remove_at(&mut self, place: RowPosition) -> Option<R> {
        let row = self.rows.remove(place)?;
        self.index.remove(self.hash(row.id()), place);
        Some(row)
    }

    /// Returns all rows with their positions, in ascending order of position.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (RowPosition, &R)> {
        self.rows.iter()
    }

    fn find_hashed(&self, hash: u64, id: &R::Id) -> Option<RowPosition> {
        self.index.find(hash, |place| self.rows.get(place).is_some_and(|row| row.id() == id))
    }

    /// Returns the hash under which an id is indexed.
    pub(crate) fn hash(&self, id: &R::Id) -> u64 {
        self.hash_key.hash(id.as_ref())
    }
}

impl<R: Identified> Part for Keyed<R> {
    fn empty(hash_key: HashKey) -> Self {
        Self { rows: Slots::empty(hash_key), index: Index::default(), hash_key }
    }

    fn root(&self) -> Hash {
        self.rows.root()
    }

    fn write_page(&self, cursor: &mut Cursor, out: &mut Vec<u8>) -> bool {
        self.rows.write_page(cursor, out)
    }

    fn read_page(&mut self, bytes: &[u8]) -> Result<(), BadPage> {
        let from = self.rows.positions();
        self.rows.read_page(bytes)?;
        for place in from..self.rows.positions() {
            let Some(row) = self.rows.get(place) else { continue };
            if self.find(row.id()).is_some() {
                return Err(BadPage::new("a row is duplicated"));
            }
            self.index.insert(self.hash(row.id()), place);
        }
        Ok(())
    }

    fn restore_rows(&mut self, bytes: &[u8]) -> Result<(), BadPage> {
        for row in part::decode::<Vec<R>>(bytes)? {
            if !self.contains(row.id()) {
                self.insert(row);
            }
        }
        Ok(())
    }
}
