//! A double-ended iterator over a table's rows. Iterator adapters would also work, but they would
//! be compiled separately for each of sixty tables and three kinds of range.

use super::{Group, PagePosition};
use std::fmt;

/// A double-ended iterator over a table's rows, in ascending order of key.
pub struct Rows<'a, K, V> {
    pub(super) groups: &'a [Group<K, V>],
    /// The first table page that the iterator has not visited. `end` is the position after the last
    /// such page.
    pub(super) next: PagePosition,
    pub(super) end: PagePosition,
    /// The remaining rows of the partly visited page at the front. `back` has those of the page at
    /// the back.
    pub(super) front: &'a [(K, V)],
    pub(super) back: &'a [(K, V)],
}

impl<'a, K, V> Rows<'a, K, V> {
    fn first_page(&mut self) -> Option<&'a [(K, V)]> {
        while self.next < self.end {
            let (group, page) = self.next;
            if let Some(entry) = self.groups.get(group)?.pages.get(page) {
                self.next = (group, page.saturating_add(1));
                return Some(&entry.page.rows);
            }
            self.next = (group.saturating_add(1), 0);
        }
        None
    }

    fn last_page(&mut self) -> Option<&'a [(K, V)]> {
        while self.next < self.end {
            let (group, page) = self.end;
            if let Some(before) = page.checked_sub(1) {
                self.end = (group, before);
                return self.groups.get(group)?.pages.get(before).map(|entry| &entry.page.rows[..]);
            }
            let before = group.checked_sub(1)?;
            self.end = (before, self.groups.get(before)?.pages.len());
        }
        None
    }
}

impl<'a, K, V> Iterator for Rows<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        while self.front.is_empty() {
            match self.first_page() {
                Some(rows) => self.front = rows,
                None if self.back.is_empty() => return None,
                None => self.front = std::mem::take(&mut self.back),
            }
        }
        let ((key, row), rest) = self.front.split_first()?;
        self.front = rest;
        Some((key, row))
    }
}

impl<K, V> DoubleEndedIterator for Rows<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        while self.back.is_empty() {
            match self.last_page() {
                Some(rows) => self.back = rows,
                None if self.front.is_empty() => return None,
                None => self.back = std::mem::take(&mut self.front),
            }
        }
        let ((key, row), rest) = self.back.split_last()?;
        self.back = rest;
        Some((key, row))
    }
}

impl<K, V> fmt::Debug for Rows<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rows")
            .field("next", &self.next)
            .field("end", &self.end)
            .finish_non_exhaustive()
    }
}
