//! Computes a block's findings (its log hash, state root and secret) from the applied entries
//! (protocol.md §6.3). Coordinators and block writers use the same code.
//!
//! The thread that applies the log only takes views of the state at certain entries ([`Landmark`]).
//! The [`BlockHasher`] does the hashing, and may run on another thread.

use crate::{
    effect::{Applied, Effect},
    ids::Hash,
    rows::blocks::BlockFindings,
    state::State,
};
use matrixai_protocol::Sha256;

/// A view of the state after an entry that is the middle of an epoch or the cut between two blocks.
#[derive(Debug, Clone)]
pub struct Landmark {
    view: State,
    middle: bool,
}

impl State {
    /// Returns whether applied entries must be passed to a [`BlockHasher`].
    pub fn needs_block_hasher(&self) -> bool {
        self.blocks.chain().is_some()
    }

    /// Returns a view of the state if the entry that was just applied, with this result, is a
    /// landmark.
    pub fn landmark(&self, applied: &Applied) -> Option<Landmark> {
        let middle = self.needs_block_hasher() && self.halves_epoch(applied);
        (middle || self.is_at_cut()).then(|| Landmark { view: self.clone(), middle })
    }

    /// Returns whether an entry inside a block, or at its end, can be a landmark, judged by its
    /// effects alone.
    pub fn may_be_landmark(&self, applied: &Applied) -> bool {
        self.halves_epoch(applied)
            || applied.effects.iter().any(|effect| matches!(effect, Effect::RootDue { .. }))
    }

    fn halves_epoch(&self, applied: &Applied) -> bool {
        let beats = u64::from(self.genesis.epoch_beats);
        let halves = |number: u64| number.checked_rem(beats) == Some(beats / 2);
        applied
            .effects
            .iter()
            .any(|effect| matches!(effect, Effect::Beat { number, .. } if halves(*number)))
    }

    fn is_at_cut(&self) -> bool {
        self.blocks
            .chain()
            .and_then(|chain| chain.cuts.last())
            .is_some_and(|cut| cut.index == self.index())
    }
}

/// The running hashes of the log entries since the last block boundary (cut).
#[derive(Debug)]
struct Span {
    start: State,
    log: Sha256,
    roots: Sha256,
}

/// Hashes the log from a block cut onwards. A hasher that starts elsewhere produces no findings for
/// the block that is in progress.
#[derive(Debug, Default)]
pub struct BlockHasher {
    /// The hashed ranges of log entries between block boundaries, oldest first and without gaps.
    spans: Vec<Span>,
}

impl BlockHasher {
    /// Creates a block hasher for the log entries that follow this state.
    pub fn after(state: &State) -> Self {
        // A coordinator on standby sees no landmarks, so it could not hash the block that starts
        // here.
        let begins = state.is_at_cut() && !state.is_former();
        Self { spans: begins.then(|| Span::after(state.clone())).into_iter().collect() }
    }

    /// Processes the next entry. If the entry ends a block that this hasher has followed
    /// completely, returns the block's number and findings. Each landmark costs one computation of
    /// the state root.
    pub fn feed(
        &mut self,
        index: u64,
        entry: &[u8],
        landmark: Option<Landmark>,
    ) -> Option<(u64, BlockFindings)> {
        if let Some(open) = self.spans.last_mut() {
            open.log.update([index, entry.len() as u64].map(u64::to_le_bytes).as_flattened());
            open.log.update(entry);
        }
        let Landmark { view, middle } = landmark?;
        if let Some(open) = self.spans.last_mut().filter(|_| middle) {
            open.roots.update(&view.root());
        }
        if !view.is_at_cut() {
            return None;
        }
        let block = view.open_block().map(|row| row.header);
        self.spans.retain(|span| block.is_some_and(|block| span.start.index() >= block.behind));
        let whole = block.filter(|block| {
            block.through == index && self.start().map(State::index) == Some(block.behind)
        });
        let findings = whole.map(|block| {
            let (log, secret) = (
                self.combine(b"MatrixAI/PoH/log/v1", |of| &of.log),
                self.combine(b"", |of| &of.roots),
            );
            (block.number, BlockFindings { log, root: view.root(), secret })
        });
        self.spans.push(Span::after(view));
        findings
    }

    /// Returns the state at the start of the block whose findings were returned last. It is
    /// available until the next cut.
    pub fn start(&self) -> Option<&State> {
        self.spans.first().map(|span| &span.start)
    }

    fn combine(&self, domain: &[u8], of: impl Fn(&Span) -> &Sha256) -> Hash {
        let mut all = Sha256::with_prefix(domain);
        self.spans.iter().for_each(|span| all.update(&of(span).clone().finish()));
        all.finish()
    }
}

impl Span {
    fn after(start: State) -> Self {
        Self { start, log: Sha256::new(), roots: Sha256::with_prefix(b"MatrixAI/PoH/secret/v1") }
    }
}
