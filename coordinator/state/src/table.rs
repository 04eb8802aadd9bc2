//! An ordered map with copy-on-write pages.
//!
//! Pages are organised into groups, which are copy-on-write too. Cloning copies one pointer per
//! group, so a consistent view of a large state takes well under a millisecond. The next write to
//! the live state copies one page and its group's list of pages. Each page caches its hash and is
//! shared together with it, so computing a root costs only what has changed since the last one, on
//! any thread.
//!
//! Page boundaries follow from the order of insertions and removals, which the log determines, so
//! every replica has the same pages and a snapshot preserves them. Group boundaries do not matter.
//! A page holds at most `ROWS` rows, and tables with large rows use a smaller number.

mod fingers;
mod rows;

pub use rows::Rows;

use crate::{
    ids,
    index::HashKey,
    part::{self, BadPage, Cursor, Part},
};
use fingers::Fingers;
use matrixai_protocol::{sha256, training::merkle_root};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    fmt,
    hash::Hash,
    ops::{
        Bound::{Excluded, Included, Unbounded},
        RangeBounds,
    },
    sync::{Arc, OnceLock},
};

/// The default number of rows per table page, which is small enough to copy on a write.
pub const PAGE_ROWS: usize = 256;

/// The maximum number of pages per group; a larger group is split in half. A view of 100,000 pages
/// then copies about 1,000 pointers.
#[cfg(not(test))]
const GROUP_PAGES_MAX: usize = 128;
/// A small number of table pages per group, so that tests exercise many groups.
#[cfg(test)]
const GROUP_PAGES_MAX: usize = 3;

/// A copy-on-write map from ordered keys to rows.
pub struct Table<K, V, const ROWS: usize = PAGE_ROWS> {
    /// The table's non-empty groups of pages, in ascending order of key.
    groups: Vec<Group<K, V>>,
    len: u64,
    fingers: Fingers,
}

/// A group of pages of table rows, which copies of the state share until one of them writes to it.
struct Group<K, V> {
    /// The smallest key in this group of table pages.
    first: K,
    pages: Arc<Vec<Entry<K, V>>>,
}

/// The entry for one page of table rows in a group of pages.
struct Entry<K, V> {
    /// The table page's first key, duplicated here so that a search need not load the page.
    first: K,
    page: Arc<Page<K, V>>,
}

struct Page<K, V> {
    /// The table page's 1 to `ROWS` rows, in ascending order of key.
    rows: Vec<(K, V)>,
    /// The table page's cached hash, which is cleared whenever a row may have changed.
    hash: OnceLock<ids::Hash>,
}

/// The position of a table page: the index of its group and its index within that group.
type PagePosition = (usize, usize);

impl<K: Ord + Hash + Clone, V: Clone, const ROWS: usize> Table<K, V, ROWS> {
    /// Creates an empty table.
    pub const fn new() -> Self {
        assert!(ROWS >= 4, "a page must have room to split and merge");
        assert!(ROWS < 1 << 16, "a position within a page must fit into sixteen bits");
        Self { groups: Vec::new(), len: 0, fingers: Fingers::new() }
    }

    /// Returns the number of rows.
    pub const fn len(&self) -> u64 {
        self.len
    }

    /// Returns whether the table is empty.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns a key's row.
    pub fn get(&self, key: &K) -> Option<&V> {
        let (at, position) = self.fingers.get(key);
        match self.page(at).and_then(|page| page.rows.get(position)) {
            Some((found, row)) if found == key => Some(row),
            Some(_) | None => {
                let (at, position) = self.search(key)?;
                self.page(at)?.rows.get(position).map(|(_, row)| row)
            }
        }
    }

    /// Returns the last row whose key is less than or equal to `key`.
    pub fn at_or_before(&self, key: &K) -> Option<(&K, &V)> {
        let rows = &self.page(self.page_of(key)?)?.rows;
        let position = rows.partition_point(|(other, _)| other <= key).checked_sub(1)?;
        rows.get(position).map(|(key, row)| (key, row))
    }

    /// Returns whether a key has a row.
    pub fn contains(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Returns a key's row for modification. The page that holds the row is copied first if another
    /// copy of the table shares it.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (page, position) = self.find(key)?;
        self.write(page).rows.get_mut(position).map(|(_, row)| row)
    }

    /// Inserts a row under a key, and returns the row that it replaced.
    pub fn insert(&mut self, key: K, row: V) -> Option<V> {
        let replaced = self.place(key, row);
        if replaced.is_none() {
            self.fingers.fit(self.len);
        }
        replaced
    }

    /// Inserts a row without enlarging the cache of positions, which is too large for a short-lived copy.
    fn place(&mut self, key: K, row: V) -> Option<V> {
        if let Some((page, position)) = self.find_cached(&key) {
            return self
                .write(page)
                .rows
                .get_mut(position)
                .map(|(_, old)| std::mem::replace(old, row));
        }
        // A key that sorts before the table's first row goes into the first page of rows.
        let at = self.page_of(&key).unwrap_or((0, 0));
        let last = self.next(at).is_none();
        let Some(found) = self.page(at).map(|page| page.find(&key)) else {
            self.len = 1;
            self.insert_page((0, 0), vec![(key, row)]);
            return None;
        };
        match found {
            Ok(position) => {
                self.write(at).rows.get_mut(position).map(|(_, old)| std::mem::replace(old, row))
            }
            Err(position) => {
                self.len = self.len.saturating_add(1);
                let (group, page) = at;
                // Rows that are appended in key order fill their table pages completely, and the
                // next row starts a new page.
                if last && position >= ROWS {
                    self.insert_page((group, page.saturating_add(1)), vec![(key, row)]);
                    return None;
                }
                self.fingers.set(&key, at, position);
                let rows = &mut self.write(at).rows;
                if rows.len() == rows.capacity() {
                    // A page is split at `ROWS + 1` rows, so doubling beyond that would waste memory.
                    let room = ROWS.saturating_add(1).saturating_sub(rows.len());
                    rows.reserve_exact(rows.len().min(room));
                }
                rows.insert(position, (key, row));
                let upper = (rows.len() > ROWS).then(|| rows.split_off(rows.len().div_ceil(2)));
                if position == 0 {
                    self.update_first_key(at);
                }
                if let Some(upper) = upper {
                    self.insert_page((group, page.saturating_add(1)), upper);
                }
                None
            }
        }
    }

    /// Removes and returns a key's row.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (at, position) = self.find(key)?;
        self.len = self.len.saturating_sub(1);
        let rows = &mut self.write(at).rows;
        let (_, row) = rows.remove(position);
        if rows.is_empty() {
            self.remove_page(at);
            return Some(row);
        }
        if position == 0 {
            self.update_first_key(at);
        }
        self.merge(at);
        Some(row)
    }

    /// Returns the first row.
    pub fn first(&self) -> Option<(&K, &V)> {
        self.page((0, 0))?.rows.first().map(|(key, row)| (key, row))
    }

    /// Returns the last row.
    pub fn last(&self) -> Option<(&K, &V)> {
        self.groups.last()?.pages.last()?.page.rows.last().map(|(key, row)| (key, row))
    }

    /// Returns all rows in ascending order of key.
    pub fn iter(&self) -> Rows<'_, K, V> {
        Rows {
            groups: &self.groups,
            next: (0, 0),
            end: (self.groups.len(), 0),
            front: &[],
            back: &[],
        }
    }

    /// Returns the rows whose keys are in a range, in ascending order. This costs one binary search
    /// at each end, plus the rows consumed.
    pub fn range(&self, range: impl RangeBounds<K>) -> Rows<'_, K, V> {
        let start = match range.start_bound() {
            Included(key) => self.position_of(key, false),
            Excluded(key) => self.position_of(key, true),
            Unbounded => ((0, 0), 0),
        };
        let end = match range.end_bound() {
            Included(key) => self.position_of(key, true),
            Excluded(key) => self.position_of(key, false),
            Unbounded => ((self.groups.len(), 0), 0),
        };
        self.between(start, end)
    }

    /// Returns the position of the first row whose key is at least `key` or, if `after` is set,
    /// greater than `key`.
    fn position_of(&self, key: &K, after: bool) -> (PagePosition, usize) {
        let Some(at) = self.page_of(key) else { return ((0, 0), 0) };
        let comes_before = |(other, _): &(K, V)| other < key || after && other == key;
        (at, self.page(at).map_or(0, |page| page.rows.partition_point(comes_before)))
    }

    /// Returns the rows from the first position up to, but excluding, the second.
    fn between(
        &self,
        (first, from): (PagePosition, usize),
        (last, to): (PagePosition, usize),
    ) -> Rows<'_, K, V> {
        let rows = |at: PagePosition| self.page(at).map_or(&[][..], |page| &page.rows[..]);
        let (front, back) = if first == last {
            (rows(first).get(from..to), None)
        } else if first < last {
            (rows(first).get(from..), rows(last).get(..to))
        } else {
            (None, None)
        };
        let next = (first.0, first.1.saturating_add(1));
        let (front, back) = (front.unwrap_or_default(), back.unwrap_or_default());
        Rows { groups: &self.groups, next, end: last, front, back }
    }

    /// Returns the position of a key's row.
    fn find(&self, key: &K) -> Option<(PagePosition, usize)> {
        self.find_cached(key).or_else(|| self.search(key))
    }

    /// Searches for a key's row when its cached position is stale. The cached index within the page
    /// is tried first, because only the page may have moved.
    fn search(&self, key: &K) -> Option<(PagePosition, usize)> {
        let at = self.page_of(key)?;
        let page = self.page(at)?;
        let (_, last) = self.fingers.get(key);
        let position = match page.rows.get(last) {
            Some((found, _)) if found == key => last,
            Some(_) | None => page.find(key).ok()?,
        };
        self.fingers.set(key, at, position);
        Some((at, position))
    }

    /// Returns the position of a key's row if its cached position is still correct.
    fn find_cached(&self, key: &K) -> Option<(PagePosition, usize)> {
        let (page, position) = self.fingers.get(key);
        let (found, _) = self.page(page)?.rows.get(position)?;
        (found == key).then_some((page, position))
    }

    /// Returns the page that holds a key or would hold it: the last page that starts at or before
    /// the key.
    fn page_of(&self, key: &K) -> Option<PagePosition> {
        let group = self.groups.partition_point(|group| group.first <= *key).checked_sub(1)?;
        let pages = &self.groups.get(group)?.pages;
        Some((group, pages.partition_point(|entry| entry.first <= *key).checked_sub(1)?))
    }

    fn page(&self, (group, page): PagePosition) -> Option<&Page<K, V>> {
        self.groups.get(group)?.pages.get(page).map(|entry| &*entry.page)
    }

    /// Returns the position of the next table page, in the same group of pages or the next one.
    fn next(&self, (group, page): PagePosition) -> Option<PagePosition> {
        let next = (group, page.saturating_add(1));
        let of_next_group = (group.saturating_add(1), 0);
        [next, of_next_group].into_iter().find(|at| self.page(*at).is_some())
    }

    #[cfg(test)]
    fn pages(&self) -> impl DoubleEndedIterator<Item = &Page<K, V>> {
        self.groups.iter().flat_map(|group| group.pages.iter().map(|entry| &*entry.page))
    }

    /// Returns a table page for modification, copying it if it is shared and clearing its cached
    /// hash.
    fn write(&mut self, (group, page): PagePosition) -> &mut Page<K, V> {
        let group =
            self.groups.get_mut(group).expect("the position comes from a search of these groups");
        let entry = Arc::make_mut(&mut group.pages)
            .get_mut(page)
            .expect("the position comes from a search of these pages");
        let page = Arc::make_mut(&mut entry.page);
        page.hash = OnceLock::new();
        page
    }

    /// Updates the first keys that are recorded for a table page and its group after the page's
    /// first row has changed.
    fn update_first_key(&mut self, (group, page): PagePosition) {
        let Some(group) = self.groups.get_mut(group) else { return };
        let pages = Arc::make_mut(&mut group.pages);
        let Some(entry) = pages.get_mut(page) else { return };
        if let Some((first, _)) = entry.page.rows.first() {
            entry.first = first.clone();
        }
        if let Some(entry) = pages.first() {
            group.first = entry.first.clone();
        }
    }

    /// Inserts a page with these non-empty rows at a position in a group, or appends a new group if
    /// that group does not exist.
    fn insert_page(&mut self, (group, page): PagePosition, rows: Vec<(K, V)>) {
        let Some((first, _)) = rows.first() else { return };
        let first = first.clone();
        let entry = Entry { first: first.clone(), page: Arc::new(Page::new(rows)) };
        let Some(found) = self.groups.get_mut(group) else {
            self.groups.push(Group { first, pages: Arc::new(vec![entry]) });
            return;
        };
        let pages = Arc::make_mut(&mut found.pages);
        pages.insert(page, entry);
        if pages.len() > GROUP_PAGES_MAX {
            let upper = pages.split_off(pages.len().div_ceil(2));
            if let Some(entry) = upper.first() {
                let upper = Group { first: entry.first.clone(), pages: Arc::new(upper) };
                self.groups.insert(group.saturating_add(1), upper);
            }
        }
    }

    fn remove_page(&mut self, (group, page): PagePosition) {
        let Some(found) = self.groups.get_mut(group) else { return };
        let pages = Arc::make_mut(&mut found.pages);
        pages.remove(page);
        match pages.first() {
            Some(entry) => found.first = entry.first.clone(),
            None => {
                self.groups.remove(group);
            }
        }
    }

    /// Merges a sparse page with the next one if together they fill at most half a page, so that a
    /// table that has shrunk does not remain a long list of single rows.
    fn merge(&mut self, at: PagePosition) {
        let rows = |at: PagePosition| self.page(at).map(|page| page.rows.len());
        let Some(next) = self.next(at) else { return };
        let (Some(here), Some(there)) = (rows(at), rows(next)) else { return };
        if here.saturating_add(there).saturating_mul(2) <= ROWS {
            let joined = std::mem::take(&mut self.write(next).rows);
            self.remove_page(next);
            self.write(at).rows.extend(joined);
        }
    }
}

impl<K, V, const ROWS: usize> Part for Table<K, V, ROWS>
where
    K: Ord + Hash + Clone + Serialize + DeserializeOwned,
    V: Clone + Serialize + DeserializeOwned,
{
    fn empty(_: HashKey) -> Self {
        Self::new()
    }

    /// Returns the root of an RFC 6962 Merkle tree whose leaves are H(0x00 || the page's rows in
    /// postcard).
    fn root(&self) -> ids::Hash {
        let mut leaves = Vec::new();
        for group in &self.groups {
            for entry in group.pages.iter() {
                leaves.push(entry.page.hash());
            }
        }
        merkle_root(&leaves)
    }

    fn write_page(&self, cursor: &mut Cursor, out: &mut Vec<u8>) -> bool {
        let at = (cursor.group, cursor.page);
        let Some(page) = self.page(at) else { return false };
        part::encode(&page.rows, out);
        let after = cursor.page.saturating_add(1);
        let (group, page) = self.next(at).unwrap_or((cursor.group, after));
        *cursor = Cursor { group, page };
        true
    }

    /// Loads a page, refusing one that this table could not have written: empty, too long, or out
    /// of order.
    fn read_page(&mut self, bytes: &[u8]) -> Result<(), BadPage> {
        let rows: Vec<(K, V)> = part::decode(bytes)?;
        if !(1..=ROWS).contains(&rows.len()) {
            return Err(BadPage::new("a page is empty or too long"));
        }
        let mut before = self.last().map(|(key, _)| key);
        let mut in_order = true;
        for (key, _) in &rows {
            in_order &= before.is_none_or(|before| before < key);
            before = Some(key);
        }
        if !in_order {
            return Err(BadPage::new("rows are out of order"));
        }
        self.len = self.len.saturating_add(rows.len() as u64);
        let group = self.groups.len().saturating_sub(1);
        let page = self.groups.last().map_or(0, |group| group.pages.len());
        // Groups of table pages start half full, so that they can grow.
        let at = if page.saturating_mul(2) < GROUP_PAGES_MAX {
            (group, page)
        } else {
            (group.saturating_add(1), 0)
        };
        self.insert_page(at, rows);
        Ok(())
    }

    fn restore_rows(&mut self, bytes: &[u8]) -> Result<(), BadPage> {
        for (key, row) in part::decode::<Vec<(K, V)>>(bytes)? {
            if !self.contains(&key) {
                self.place(key, row);
            }
        }
        Ok(())
    }
}

impl<K: Ord, V> Page<K, V> {
    fn new(rows: Vec<(K, V)>) -> Self {
        Self { rows, hash: OnceLock::new() }
    }

    fn find(&self, key: &K) -> Result<usize, usize> {
        self.rows.binary_search_by(|(other, _)| other.cmp(key))
    }
}

impl<K: Serialize, V: Serialize> Page<K, V> {
    fn hash(&self) -> ids::Hash {
        *self.hash.get_or_init(|| {
            let mut bytes = vec![0];
            part::encode(&self.rows, &mut bytes);
            sha256(&[&bytes])
        })
    }
}

/// A table page is cloned only in order to be written, so the clone has no cached hash. It has room
/// for one more row, because an insertion would otherwise copy the rows a second time.
impl<K: Clone, V: Clone> Clone for Page<K, V> {
    fn clone(&self) -> Self {
        let mut rows = Vec::with_capacity(self.rows.len().saturating_add(1));
        rows.extend_from_slice(&self.rows);
        Self { rows, hash: OnceLock::new() }
    }
}

/// Cloning the table copies only pointers to its shared pages of rows.
impl<K: Clone, V, const ROWS: usize> Clone for Table<K, V, ROWS> {
    fn clone(&self) -> Self {
        Self { groups: self.groups.clone(), len: self.len, fingers: Fingers::new() }
    }
}

impl<K: Clone, V> Clone for Group<K, V> {
    fn clone(&self) -> Self {
        Self { first: self.first.clone(), pages: Arc::clone(&self.pages) }
    }
}

impl<K: Clone, V> Clone for Entry<K, V> {
    fn clone(&self) -> Self {
        Self { first: self.first.clone(), page: Arc::clone(&self.page) }
    }
}

impl<K: Ord + Hash + Clone, V: Clone, const ROWS: usize> Default for Table<K, V, ROWS> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K, V, const ROWS: usize> fmt::Debug for Table<K, V, ROWS> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Table")
            .field("rows", &self.len)
            .field("groups", &self.groups.len())
            .finish()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::arithmetic_side_effects)]
mod tests;
