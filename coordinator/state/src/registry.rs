//! An append-only table with constant-time lookup by key, used for accounts and keys.
//!
//! A row permanently keeps the position at which it was inserted, so the log determines the order
//! and a known position needs no search. Pages of rows are copy-on-write, as are groups of pages,
//! so a view of a million rows copies about five hundred pointers. Pages are small because a
//! transfer writes two arbitrary rows, and while a view exists each write copies one page.

use crate::{
    ids::Hash,
    index::{HashKey, Index},
    part::{self, BadPage, Cursor, Part},
};
use matrixai_protocol::{sha256, training::merkle_root};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    fmt,
    hint::black_box,
    sync::{Arc, OnceLock},
};

/// The number of rows in one copy-on-write page of the table.
const PAGE: usize = 32;
/// The number of table pages in one copy-on-write group of pages.
const GROUP: usize = 64;
const GROUP_ROWS: usize = GROUP * PAGE;

/// The position of a row in its table.
pub(crate) type RowPosition = u32;

/// A stored record that combines a key with its value.
pub(crate) trait Record: Clone + Serialize + DeserializeOwned {
    type Key: AsRef<[u8]> + PartialEq;
    type Value;
    fn of(key: Self::Key, value: Self::Value) -> Self;
    fn key(&self) -> &Self::Key;
    fn value(&self) -> &Self::Value;
    fn value_mut(&mut self) -> &mut Self::Value;
}

/// A copy-on-write map from keys to rows, in insertion order.
pub(crate) struct Registry<R> {
    /// The table's pages of rows, in groups that are copied on write. All groups and pages except
    /// the last are full.
    groups: Vec<Group<R>>,
    len: usize,
    index: Index,
    hash_key: HashKey,
}

/// A group of pages of table rows, which copies of the state share until one of them writes to it.
type Group<R> = Arc<Vec<Arc<Page<R>>>>;

struct Page<R> {
    /// The cached hash of this page of table rows, which is cleared whenever a row may have
    /// changed.
    hash: OnceLock<Hash>,
    /// The rows of this table page, stored inline to avoid another indirection.
    rows: [Option<R>; PAGE],
}

impl<R: Record> Registry<R> {
    /// Returns the number of rows.
    pub(crate) const fn len(&self) -> u64 {
        self.len as u64
    }

    /// Returns the hash under which a key is indexed.
    pub(crate) fn hash(&self, key: &R::Key) -> u64 {
        self.hash_key.hash(key.as_ref())
    }

    /// Prefetches the rows that lookups of these hashes will most likely find; see
    /// [`Index::prefetch`].
    #[inline(never)]
    pub(crate) fn prefetch(&self, hashes: &[u64]) {
        self.index.prefetch(hashes);
        self.prefetch_at(hashes.iter().filter_map(|hash| self.index.find(*hash, |_| true)));
    }

    /// Prefetches the rows at these positions into the CPU cache, with the metadata of their table
    /// pages, which a write also reads.
    #[inline(never)]
    pub(crate) fn prefetch_at(&self, positions: impl Iterator<Item = RowPosition>) {
        black_box(positions.fold(0, |seen, position| {
            let at = position as usize;
            let page =
                self.groups.get(at / GROUP_ROWS).and_then(|group| group.get(at / PAGE % GROUP));
            seen ^ page.map_or(0, |page| {
                let touched = [
                    page.rows[at % PAGE].is_some(),
                    Arc::strong_count(page) > 1,
                    page.hash.get().is_some(),
                ];
                touched.into_iter().map(u64::from).sum()
            })
        }));
    }

    /// Returns the position of a key whose hash is already known.
    pub(crate) fn find_hashed(&self, hash: u64, key: &R::Key) -> Option<RowPosition> {
        self.index.find(hash, |position| self.row(position).is_some_and(|row| row.key() == key))
    }

    /// Returns the position of a key's row.
    pub(crate) fn find(&self, key: &R::Key) -> Option<RowPosition> {
        self.find_hashed(self.hash(key), key)
    }

    /// Returns a key's row.
    pub(crate) fn get(&self, key: &R::Key) -> Option<&R::Value> {
        self.at(self.find(key)?)
    }

    /// Returns whether a key has a row.
    pub(crate) fn contains(&self, key: &R::Key) -> bool {
        self.find(key).is_some()
    }

    /// Returns the row at a position.
    pub(crate) fn at(&self, position: RowPosition) -> Option<&R::Value> {
        self.row(position).map(Record::value)
    }

    /// Returns a key's row for modification. This copies the row's table page if another copy of
    /// the state shares that page.
    pub(crate) fn get_mut(&mut self, key: &R::Key) -> Option<&mut R::Value> {
        self.at_mut(self.find(key)?)
    }

    /// Returns the row at a position for modification. This copies the row's table page if another
    /// copy of the state shares that page.
    pub(crate) fn at_mut(&mut self, position: RowPosition) -> Option<&mut R::Value> {
        let position = position as usize;
        let group = Arc::make_mut(self.groups.get_mut(position / GROUP_ROWS)?);
        let page = Arc::make_mut(group.get_mut(position / PAGE % GROUP)?);
        page.hash = OnceLock::new();
        page.rows[position % PAGE].as_mut().map(Record::value_mut)
    }

    /// Inserts a row under a key, and returns the row that it replaced.
    pub(crate) fn insert(&mut self, key: R::Key, row: R::Value) -> Option<R::Value> {
        if let Some(old) = self.get_mut(&key) {
            return Some(std::mem::replace(old, row));
        }
        self.add(R::of(key, row));
        None
    }

    fn add(&mut self, row: R) {
        let position =
            RowPosition::try_from(self.len).expect("four billion rows do not fit into memory");
        self.index.insert(self.hash(row.key()), position);
        self.push(row);
    }

    fn push(&mut self, row: R) {
        let (in_group, in_page) = (self.len % GROUP_ROWS, self.len % PAGE);
        if in_group == 0 {
            self.groups.push(Arc::new(Vec::with_capacity(GROUP)));
        }
        let group = Arc::make_mut(self.groups.last_mut().expect("there is a group now"));
        if in_page == 0 {
            group.push(Arc::new(Page { hash: OnceLock::new(), rows: [const { None }; PAGE] }));
        }
        let page = Arc::make_mut(group.last_mut().expect("there is a page now"));
        page.hash = OnceLock::new();
        page.rows[in_page] = Some(row);
        self.len = self.len.saturating_add(1);
    }

    /// Returns all rows in insertion order.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&R::Key, &R::Value)> {
        self.pages().flat_map(|page| page.present()).map(|row| (row.key(), row.value()))
    }

    /// Returns the rows that were inserted after a key's row, or no rows if the key is absent.
    pub(crate) fn after<'a>(
        &'a self,
        key: &R::Key,
    ) -> impl DoubleEndedIterator<Item = (&'a R::Key, &'a R::Value)> + use<'a, R> {
        let from =
            self.find(key).map_or(self.len, |position| (position as usize).saturating_add(1));
        (from..self.len)
            .filter_map(|position| self.row(position as RowPosition))
            .map(|row| (row.key(), row.value()))
    }

    fn row(&self, position: RowPosition) -> Option<&R> {
        let position = position as usize;
        self.groups.get(position / GROUP_ROWS)?.get(position / PAGE % GROUP)?.rows[position % PAGE]
            .as_ref()
    }

    fn pages(&self) -> impl DoubleEndedIterator<Item = &Arc<Page<R>>> {
        self.groups.iter().flat_map(|group| group.iter())
    }
}

impl<R> Page<R> {
    fn present(&self) -> impl DoubleEndedIterator<Item = &R> {
        self.rows.iter().flatten()
    }
}

impl<R: Record> Part for Registry<R> {
    fn empty(hash_key: HashKey) -> Self {
        Self { groups: Vec::new(), len: 0, index: Index::default(), hash_key }
    }

    fn root(&self) -> Hash {
        let leaves: Vec<Hash> = self.pages().map(|page| page.hash()).collect();
        merkle_root(&leaves)
    }

    fn write_page(&self, cursor: &mut Cursor, out: &mut Vec<u8>) -> bool {
        let page =
            self.groups.get(cursor.page / GROUP).and_then(|group| group.get(cursor.page % GROUP));
        cursor.page = cursor.page.saturating_add(1);
        page.inspect(|page| page.encode(out)).is_some()
    }

    fn read_page(&mut self, bytes: &[u8]) -> Result<(), BadPage> {
        let rows: Vec<R> = part::decode(bytes)?;
        if !self.len.is_multiple_of(PAGE) || !(1..=PAGE).contains(&rows.len()) {
            return Err(BadPage::new(
                "a page is empty or too long, or an earlier page is not full",
            ));
        }
        for row in rows {
            if self.find(row.key()).is_some() {
                return Err(BadPage::new("a key has two rows"));
            }
            self.add(row);
        }
        Ok(())
    }
}

impl<R: Serialize> Page<R> {
    fn encode(&self, out: &mut Vec<u8>) {
        let rows: Vec<&R> = self.present().collect();
        part::encode(&rows, out);
    }

    fn hash(&self) -> Hash {
        *self.hash.get_or_init(|| {
            let mut bytes = vec![0];
            self.encode(&mut bytes);
            sha256(&[&bytes])
        })
    }
}

/// A page of table rows is cloned only in order to be modified, so the clone has no cached hash.
impl<R: Clone> Clone for Page<R> {
    fn clone(&self) -> Self {
        Self { rows: self.rows.clone(), hash: OnceLock::new() }
    }
}

/// Cloning the table copies only pointers, so the clone shares its pages of rows with the original.
impl<R> Clone for Registry<R> {
    fn clone(&self) -> Self {
        let Self { groups, len, index, hash_key } = self;
        Self { groups: groups.clone(), len: *len, index: index.clone(), hash_key: *hash_key }
    }
}

impl<R> fmt::Debug for Registry<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry").field("rows", &self.len).finish()
    }
}
