//! The checkpoints of recurrent states in the prefix cache. A state cannot be truncated, so a prefix is reusable
//! only up to a position at which one was saved.
//!
//! States take pages of the KV cache's pool, so checkpoints count against its budget and are evicted like
//! other pages. A sequence saves them at the ends of pages, in the places where a later prompt probably differs:
//!
//! - shortly before the end of its prompt, since a chat template rewrites the last turn's reasoning,
//! - where it parted from a cached prefix that had no checkpoint, as after a common system prompt,
//! - at its latest page, which stays in the cache once in every `INTERVAL_TOKENS`.

use crate::{backend::StateCheckpoint, page_pool::PagePool, sequence::Sequence};
use matrixai_kernels::exact::PAGE_TOKENS;
use matrixai_protocol::{Hash, sha256};
use std::mem::take;

/// The number of a prompt's last tokens that the next turn may not repeat, such as an opening `<think>`.
const GENERATION_PROMPT_TOKENS: usize = 16;
const INTERVAL_TOKENS: usize = 2_048;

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
