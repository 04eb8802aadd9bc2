//! What those who are no coordinators do with blocks: a writer checks one, an auditor decides who was right about one, and anybody checks
//! that a receipt is in one. It is here because it takes the state machine, which workers and clients otherwise know nothing of.

mod dispute;
mod signed;

pub use dispute::{BlockAudit, BlockVerdict};
pub use matrixai_state::blocks::light::{ProvenReceipt, verify as verify_receipt};

use matrixai_protocol::{Hash, blocks::BlockHeader};
use matrixai_state::{
    State,
    blocks::{BlockFindings, hasher::BlockHasher},
    rules,
    snapshot::Loader,
};
use signed::Signatures;

/// The state that a block begins with, which a coordinator sends its writers.
#[derive(Debug, Clone)]
pub(crate) struct BlockStart {
    pub(crate) block: u64,
    pub(crate) state: std::sync::Arc<State>,
}

/// A writer's check of a block (protocol.md §6.3), before the state that it begins with is whole.
#[derive(Debug, Default)]
pub struct BlockLoader(Loader);

/// The same while it applies the block's entries.
#[derive(Debug)]
pub struct BlockChecker {
    state: State,
    /// Index and root of the state that it began with.
    start: (u64, Hash),
    scribe: BlockHasher,
    signatures: Signatures,
    found: Option<(u64, BlockFindings)>,
}

impl BlockLoader {
    /// Takes the next chunk of the state.
    ///
    /// # Errors
    /// Says why the chunks are no snapshot.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), String> {
        self.0.push(chunk).map_err(|error| error.to_string())
    }

    /// After the last chunk.
    ///
    /// # Errors
    /// When the state is not whole, or is another cluster's.
    pub fn finish(self, cluster_id: &Hash) -> Result<BlockChecker, String> {
        let state = self.0.finish().map_err(|error| error.to_string())?;
        if state.cluster_id() != cluster_id {
            return Err("the state is another cluster's".to_owned());
        }
        let (start, scribe) = ((state.index(), state.root()), BlockHasher::after(&state));
        Ok(BlockChecker { state, start, scribe, signatures: Signatures::default(), found: None })
    }
}

impl BlockChecker {
    /// Checks the signatures of the next entry, and applies it.
    ///
    /// # Errors
    /// When it is not the next one, holds what nobody has signed, or goes by rules that this program does not know.
    pub fn apply(&mut self, index: u64, entry: &[u8]) -> Result<(), String> {
        if index.checked_sub(1) != Some(self.state.index()) {
            return Err(format!("entry {index} does not follow on entry {}", self.state.index()));
        }
        self.state.unsupported_rules(rules::NEWEST).map_or(Ok(()), Err)?;
        self.signatures.check(index, entry)?;
        let applied = self.state.apply(index, entry);
        self.found = self.scribe.feed(index, entry, self.state.landmark(&applied));
        Ok(())
    }

    /// The block as it was found here, and its secret. Only alpha and the writers are taken from `drawn`: they come after its entries.
    ///
    /// # Errors
    /// When the entries do not end with that block, or the state that they began with is not the one that its parent ends with.
    pub fn finish(self, drawn: &BlockHeader) -> Result<(BlockHeader, Hash), String> {
        let found = self.found.filter(|(number, _)| *number == drawn.number);
        let (row, (_, findings)) =
            self.state.open_block().zip(found).ok_or("the entries do not end with this block")?;
        let (behind, root) = self.start;
        let mut before = self.state.blocks().filter(|row| row.findings.is_some() && row.header.through == behind);
        if before.any(|row| row.header.root != root) {
            return Err("the state is not the one that the block before ends with".to_owned());
        }
        Ok((BlockHeader { alpha: drawn.alpha, writers: drawn.writers, ..row.header_with(&findings) }, findings.secret))
    }
}
