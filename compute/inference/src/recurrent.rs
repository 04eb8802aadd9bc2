//! The recurrent states of a sequence.
//!
//! A pass reads one state and writes another. It can thus be cancelled, or be discarded after a wrong guess.

use crate::{
    backend::{StateAccess, StateCheckpoint},
    page_pool::PagePool,
};
use std::mem::{swap, take};

#[derive(Debug, Default)]
pub(crate) struct RecurrentState {
    /// The pages of the state after the computed tokens, which may be those of a checkpoint, and the pages
    /// that the next pass writes. Both are empty in a model without recurrent layers.
    pub(crate) current: Vec<usize>,
    pub(crate) next: Vec<usize>,
    /// The positions at which the sequence keeps checkpoints while it runs.
    pub(crate) wanted: [usize; 2],
    /// The checkpoints that the next pass writes.
    pub(crate) planned: Vec<StateCheckpoint>,
    pub(crate) kept: Vec<usize>,
    /// The checkpoint at the latest page, and whether this sequence has added it to the cache.
    pub(crate) latest: Option<(StateCheckpoint, bool)>,
    /// The positions of all checkpoints that the sequence has published.
    pub(crate) published: Vec<usize>,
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
