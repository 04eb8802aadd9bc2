//! What is found of a block by applying its entries (protocol.md §6.3). Coordinators and writers find it with the same code.
//!
//! Whoever applies the log only takes views at some entries ([`Landmark`]). The hashing is the [`Scribe`]'s, which may be on another thread.

use crate::{
    effect::{Applied, Effect},
    ids::Hash,
    rows::blocks::BlockFindings,
    state::State,
};
use matrixai_protocol::Sha256;

/// The state behind an entry that is the middle of an epoch, or a cut between two blocks.
#[derive(Debug, Clone)]
pub struct Landmark {
    view: State,
    middle: bool,
}

impl State {
    /// Whether a [`Scribe`] has to be told of entries.
    pub fn needs_scribe(&self) -> bool {
        self.blocks.chain().is_some()
    }

    /// A view, if the entry that was just applied and left this behind is a landmark.
    pub fn landmark(&self, applied: &Applied) -> Option<Landmark> {
        let middle = self.needs_scribe() && self.halves_epoch(applied);
        (middle || self.is_at_cut()).then(|| Landmark { view: self.clone(), middle })
    }

    /// Whether an entry inside a block, or at its end, can be a landmark, judged by its effects alone.
    pub fn may_be_landmark(&self, applied: &Applied) -> bool {
        self.halves_epoch(applied) || applied.effects.iter().any(|effect| matches!(effect, Effect::RootDue { .. }))
    }

    fn halves_epoch(&self, applied: &Applied) -> bool {
        let beats = u64::from(self.genesis.epoch_beats);
        let halves = |number: u64| number.checked_rem(beats) == Some(beats / 2);
        applied.effects.iter().any(|effect| matches!(effect, Effect::Beat { number, .. } if halves(*number)))
    }

    fn is_at_cut(&self) -> bool {
        self.blocks.chain().and_then(|chain| chain.cuts.last()).is_some_and(|cut| cut.index == self.index())
    }
}

/// The entries between two cuts, as far as they have come.
#[derive(Debug)]
struct Stretch {
    start: State,
    log: Sha256,
    roots: Sha256,
}

/// Follows the log from a cut on. One that begins elsewhere knows nothing before the next cut.
#[derive(Debug, Default)]
pub struct Scribe {
    /// Oldest first, without gaps.
    stretches: Vec<Stretch>,
}

impl Scribe {
    /// For the entries that follow on a state.
    pub fn behind(state: &State) -> Self {
        // A coordinator that stands by sees no landmarks, so it could not follow the block that begins here.
        let begins = state.is_at_cut() && !state.is_former();
        Self { stretches: begins.then(|| Stretch::behind(state.clone())).into_iter().collect() }
    }

    /// Takes the next entry. Answers the number and the findings of the block that ends with it, if it has followed all of that. A landmark
    /// costs the state's root.
    pub fn take(&mut self, index: u64, entry: &[u8], landmark: Option<Landmark>) -> Option<(u64, BlockFindings)> {
        if let Some(open) = self.stretches.last_mut() {
            open.log.update([index, entry.len() as u64].map(u64::to_le_bytes).as_flattened());
            open.log.update(entry);
        }
        let Landmark { view, middle } = landmark?;
        if let Some(open) = self.stretches.last_mut().filter(|_| middle) {
            open.roots.update(&view.root());
        }
        if !view.is_at_cut() {
            return None;
        }
        let block = view.open_block().map(|row| row.header);
        self.stretches.retain(|stretch| block.is_some_and(|block| stretch.start.index() >= block.behind));
        let whole =
            block.filter(|block| block.through == index && self.start().map(State::index) == Some(block.behind));
        let findings = whole.map(|block| {
            let (log, secret) = (self.all(b"MatrixAI/PoH/log/v1", |of| &of.log), self.all(b"", |of| &of.roots));
            (block.number, BlockFindings { log, root: view.root(), secret })
        });
        self.stretches.push(Stretch::behind(view));
        findings
    }

    /// The state that the block begins with whose findings were answered last, until the next cut.
    pub fn start(&self) -> Option<&State> {
        self.stretches.first().map(|stretch| &stretch.start)
    }

    fn all(&self, domain: &[u8], of: impl Fn(&Stretch) -> &Sha256) -> Hash {
        let mut all = Sha256::with_prefix(domain);
        self.stretches.iter().for_each(|stretch| all.update(&of(stretch).clone().finish()));
        all.finish()
    }
}

impl Stretch {
    fn behind(start: State) -> Self {
        Self { start, log: Sha256::new(), roots: Sha256::with_prefix(b"MatrixAI/PoH/secret/v1") }
    }
}
