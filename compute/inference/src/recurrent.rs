//! The recurrent states of a sequence, and their checkpoints in the prefix cache.
//!
//! A state cannot be truncated, so a prefix is reusable only up to a position at which a state was saved. A
//! pass reads one state and writes another. It can thus be cancelled, or be discarded after a wrong guess.
//!
//! States take pages of the KV cache's pool, so checkpoints count against its budget and are evicted like
//! other pages. A sequence saves them at the ends of pages, in the places where a later prompt probably differs:
//!
//! - shortly before the end of its prompt, since a chat template rewrites the last turn's reasoning,
//! - where it parted from a cached prefix that had no checkpoint, as after a common system prompt,
//! - at its latest page, which stays in the cache once in every `INTERVAL_TOKENS`.

use crate::{
    backend::{StateAccess, StateCheckpoint},
    page_pool::PagePool,
    sequence::Sequence,
};
use matrixai_kernels::exact::PAGE_TOKENS;
use matrixai_protocol::{Hash, sha256};
use std::mem::{swap, take};

/// The number of a prompt's last tokens that the next turn may not repeat, such as an opening `<think>`.
const GENERATION_PROMPT_TOKENS: usize = 16;
const INTERVAL_TOKENS: usize = 2_048;

#[derive(Debug, Default)]
pub(crate) struct RecurrentState {
    /// The pages of the state after the computed tokens, which may be those of a checkpoint, and the pages
    /// that the next pass writes. Both are empty in a model without recurrent layers.
    current: Vec<usize>,
    next: Vec<usize>,
    /// The positions at which the sequence keeps checkpoints while it runs.
    wanted: [usize; 2],
    /// The checkpoints that the next pass writes.
    planned: Vec<StateCheckpoint>,
    kept: Vec<usize>,
    /// The checkpoint at the latest page, and whether this sequence has added it to the cache.
    latest: Option<(StateCheckpoint, bool)>,
    /// The positions of all checkpoints that the sequence has published.
    published: Vec<usize>,
}

impl RecurrentState {
    pub(crate) fn access(&self) -> StateAccess<'_> {
        StateAccess { from: &self.current, to: &self.next, checkpoints: &self.planned }
    }

    pub(crate) const fn exists(&self) -> bool {
        !self.current.is_empty()
    }

    /// Returns the number of pages that the two states still lack, if each has this many.
    pub(crate) const fn missing(&self, pages: usize) -> usize {
        2 * pages - self.current.len() - self.next.len()
    }

    /// Adds a page that was [`RecurrentState::missing`].
    pub(crate) fn add_page(&mut self, page: usize, pages: usize) {
        if self.current.len() < pages { &mut self.current } else { &mut self.next }.push(page);
    }

    /// Makes the state that a pass has written the current one, for a sequence without checkpoints.
    pub(crate) const fn alternate(&mut self) {
        swap(&mut self.current, &mut self.next);
    }

    /// Lets the cache evict the sequence's checkpoints, and returns whether it had any.
    pub(crate) fn release_checkpoints(&mut self, pool: &mut PagePool) -> bool {
        let latest = self.latest.take().into_iter().flat_map(|(checkpoint, _)| checkpoint.pages);
        let pages: Vec<_> = take(&mut self.kept).into_iter().chain(latest).collect();
        pool.release(&pages);
        !pages.is_empty()
    }

    pub(crate) fn cancel_plan(&mut self, pool: &mut PagePool) {
        self.planned.drain(..).for_each(|checkpoint| pool.release(&checkpoint.pages));
    }

    /// Gives up all pages.
    pub(crate) fn release(&mut self, pool: &mut PagePool) {
        self.cancel_plan(pool);
        pool.release(&[take(&mut self.current), take(&mut self.next)].concat());
        self.release_checkpoints(pool);
    }
}

impl Sequence {
    /// Yields the prefix cache's keys of the `pages` of the state at a position, which must end a page.
    fn state_keys(
        &mut self,
        position: usize,
        pages: usize,
    ) -> impl DoubleEndedIterator<Item = Hash> + use<> {
        let key = self.page_key(position / PAGE_TOKENS - 1);
        (0..pages as u64).map(move |index| sha256(&[&key, &index.to_le_bytes()]))
    }

    /// Adds a user to all pages of a checkpoint, if the cache has them.
    fn share_checkpoint(
        &mut self,
        pool: &mut PagePool,
        position: usize,
        pages: usize,
    ) -> Option<Vec<usize>> {
        // The last page is evicted first.
        let mut found: Vec<_> =
            self.state_keys(position, pages).rev().map_while(|key| pool.share(&key)).collect();
        found.reverse();
        if found.len() < pages {
            pool.release(&found);
        }
        (found.len() == pages).then_some(found)
    }

    /// Starts from the last checkpoint within the first `cached` pages, and returns the number of pages before it.
    pub(crate) fn resume(&mut self, pool: &mut PagePool, cached: usize, pages: usize) -> usize {
        let found = (1..=cached).rev().find_map(|count| {
            Some((count, self.share_checkpoint(pool, count * PAGE_TOKENS, pages)?))
        });
        let (count, current) = found.unwrap_or_default();
        // A single page is recomputed as quickly as its checkpoint is written.
        let parting = if cached > count + 1 { cached } else { 0 };
        let prompt = self.prompt_length.saturating_sub(GENERATION_PROMPT_TOKENS) / PAGE_TOKENS;
        self.state.wanted = [parting, prompt].map(|pages| pages * PAGE_TOKENS);
        self.state.current = current;
        count
    }

    /// Returns the position of the checkpoint that a resumed sequence wants where it parts from the cache.
    pub(crate) const fn parting(&self) -> usize {
        self.state.wanted[0]
    }

    /// Returns whether the sequence is going to save a checkpoint at this position.
    pub(crate) fn will_save(&self, position: usize) -> bool {
        self.computed < position && self.state.wanted.contains(&position)
    }

    /// Allocates the checkpoints of a pass over the next `count` tokens, as far as the pool has room.
    pub(crate) fn plan_checkpoints(&mut self, pool: &mut PagePool, count: usize) {
        let (end, pages) = (self.computed + count, self.state.current.len());
        let first = self.computed / PAGE_TOKENS * PAGE_TOKENS + PAGE_TOKENS;
        for position in (first..=end).step_by(PAGE_TOKENS) {
            if (position + PAGE_TOKENS > end || self.will_save(position))
                && pool.available() >= pages
            {
                let pages = (0..pages).map_while(|_| pool.allocate()).collect();
                self.state.planned.push(StateCheckpoint { position, pages });
            }
        }
    }

    /// Records that a pass has advanced the sequence, and publishes the pass's checkpoints.
    pub(crate) fn commit_state(&mut self, pool: &mut PagePool) {
        pool.release(&self.state.current);
        self.state.current = take(&mut self.state.next);
        for StateCheckpoint { position, pages: own } in take(&mut self.state.planned) {
            let keys = self.state_keys(position, own.len());
            let pages: Vec<_> =
                own.iter().zip(keys).map(|(page, key)| pool.publish(*page, &key)).collect();
            let (state, is_new) = (&mut self.state, pages == own);
            state.published.push(position);
            if state.wanted.contains(&position) {
                state.kept.extend(pages);
            } else if let Some((old, was_new)) =
                state.latest.replace((StateCheckpoint { position, pages }, is_new))
            {
                if was_new && old.position / INTERVAL_TOKENS == position / INTERVAL_TOKENS {
                    old.pages.iter().for_each(|page| pool.withdraw_unless_shared(*page));
                }
                pool.release(&old.pages);
            }
        }
    }

    /// Removes the checkpoints of a sequence that has failed from the cache.
    pub(crate) fn withdraw_checkpoints(&mut self, pool: &mut PagePool) {
        for position in take(&mut self.state.published) {
            if let Some(pages) = self.share_checkpoint(pool, position, self.state.current.len()) {
                pages.iter().for_each(|page| pool.withdraw(*page));
                pool.release(&pages);
            }
        }
    }
}
