//! The bookkeeping of the KV cache's pages: allocation, sharing and the prefix cache.
//!
//! A full page can be published under a key, which hashes the adapter, the tenant and all tokens up to the
//! page's end. Such a page is never written again, so any number of sequences may share it. After
//! its last user has released it, it stays in the cache until its memory is needed.
//!
//! Fresh memory costs page faults, which are wasted on a batch whose prompts never repeat. The
//! prefix cache therefore starts small, remembers the keys that it has evicted, and grows when one
//! of them is requested, like the ghost lists of an adaptive replacement cache.

use matrixai_protocol::Hash;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The number of pages without a user that the prefix cache may keep at first.
const RETAINED_PAGES_INITIAL: usize = 128;
/// The maximum number of evicted keys that are remembered.
const GHOSTS_MAX: usize = 1 << 14;

#[derive(Debug)]
pub(crate) struct PagePool {
    capacity: usize,
    /// The pages that have ever been used, by number.
    pages: Vec<PageState>,
    /// The pages that have no user and no key.
    free: Vec<usize>,
    published: BTreeMap<Hash, usize>,
    /// The published pages that have no user, by the time of their release.
    evictable: BTreeMap<u64, usize>,
    releases: u64,
    /// The number of evictable pages above which one is evicted instead of taking fresh memory.
    retained_max: usize,
    /// The keys of recently evicted pages, and their order of eviction.
    ghosts: BTreeSet<Hash>,
    ghost_order: VecDeque<Hash>,
}

#[derive(Debug, Default)]
struct PageState {
    users: usize,
    key: Option<Hash>,
    released_at: u64,
}

impl PagePool {
    pub(crate) const fn new(capacity: usize) -> Self {
        Self {
            capacity,
            pages: Vec::new(),
            free: Vec::new(),
            published: BTreeMap::new(),
            evictable: BTreeMap::new(),
            releases: 0,
            retained_max: RETAINED_PAGES_INITIAL,
            ghosts: BTreeSet::new(),
            ghost_order: VecDeque::new(),
        }
    }

    /// Returns the number of pages that can be allocated.
    pub(crate) fn available(&self) -> usize {
        self.capacity - self.pages.len() + self.free.len() + self.evictable.len()
    }

    /// Returns a page for one user to write. Recycled pages come first, because they add no memory,
    /// and the least recently used page of the prefix cache comes last unless that cache is full.
    pub(crate) fn allocate(&mut self) -> Option<usize> {
        let page = match self.free.pop() {
            Some(page) => page,
            None if self.pages.len() < self.capacity
                && self.evictable.len() <= self.retained_max =>
            {
                self.pages.push(PageState::default());
                self.pages.len() - 1
            }
            None => self.evict()?,
        };
        self.withdraw(page);
        self.pages[page].users = 1;
        Some(page)
    }

    fn evict(&mut self) -> Option<usize> {
        let (_, page) = self.evictable.pop_first()?;
        self.ghosts.extend(self.pages[page].key);
        self.ghost_order.extend(self.pages[page].key);
        if self.ghost_order.len() > self.capacity.min(GHOSTS_MAX)
            && let Some(oldest) = self.ghost_order.pop_front()
        {
            self.ghosts.remove(&oldest);
        }
        Some(page)
    }

    /// Adds a user to the page with this key, if there is one.
    pub(crate) fn share(&mut self, key: &Hash) -> Option<usize> {
        if self.ghosts.remove(key) {
            self.retained_max = self.retained_max.saturating_mul(2);
        }
        let page = *self.published.get(key)?;
        let state = &mut self.pages[page];
        if state.users == 0 {
            self.evictable.remove(&state.released_at);
        }
        state.users += 1;
        Some(page)
    }

    /// Publishes a full page, and returns the page that its user holds from now on. If the key is
    /// already published, that page has the same bits and replaces this one.
    pub(crate) fn publish(&mut self, page: usize, key: &Hash) -> usize {
        if let Some(existing) = self.share(key) {
            self.release(&[page]);
            return existing;
        }
        self.pages[page].key = Some(*key);
        self.published.insert(*key, page);
        page
    }

    /// Removes a page that is in use from the prefix cache.
    pub(crate) fn withdraw(&mut self, page: usize) {
        if let Some(key) = self.pages[page].key.take() {
            self.published.remove(&key);
        }
    }

    /// Works like [`PagePool::withdraw`], unless the page has several users.
    pub(crate) fn withdraw_unless_shared(&mut self, page: usize) {
        if self.pages[page].users == 1 {
            self.withdraw(page);
        }
    }

    /// Removes a user from each page of a sequence. Later pages are released first and therefore
    /// evicted first, since a page is useless without its predecessors.
    pub(crate) fn release(&mut self, pages: &[usize]) {
        for &page in pages.iter().rev() {
            let state = &mut self.pages[page];
            state.users -= 1;
            if state.users == 0 && state.key.is_some() {
                self.releases += 1;
                state.released_at = self.releases;
                self.evictable.insert(self.releases, page);
            } else if state.users == 0 {
                self.free.push(page);
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_page_is_evicted_and_shared_pages_are_not() {
        let mut pool = PagePool::new(3);
        for key in 0..3 {
            let page = pool.allocate().unwrap();
            assert_eq!(pool.publish(page, &[key; 32]), usize::from(key));
        }
        assert_eq!((pool.available(), pool.allocate()), (0, None));
        assert_eq!(pool.share(&[0; 32]), Some(0));
        pool.release(&[0, 1, 2]);
        assert_eq!((pool.available(), pool.allocate()), (2, Some(2)));
        assert_eq!((pool.share(&[2; 32]), pool.share(&[1; 32])), (None, Some(1)));
        assert_eq!(pool.allocate(), None);
    }

    #[test]
    fn the_prefix_cache_grows_only_if_evicted_pages_are_requested() {
        let mut pool = PagePool::new(1_000);
        let mut request_all = || {
            let mut hits = 0;
            for key in (0..=u8::MAX).map(|byte| [byte; 32]) {
                let cached = pool.share(&key);
                hits += usize::from(cached.is_some());
                let page = cached.unwrap_or_else(|| {
                    let page = pool.allocate().unwrap();
                    pool.publish(page, &key)
                });
                pool.release(&[page]);
            }
            (hits, pool.pages.len())
        };
        assert_eq!([(); 3].map(|()| request_all()), [(0, 129), (129, 256), (256, 256)]);
    }

    #[test]
    fn a_duplicate_of_a_published_page_is_recycled() {
        let mut pool = PagePool::new(8);
        let [first, second] = [(); 2].map(|()| pool.allocate().unwrap());
        assert_eq!([first, second].map(|page| pool.publish(page, &[1; 32])), [first, first]);
        assert_eq!((pool.available(), pool.allocate()), (7, Some(second)));
    }
}
