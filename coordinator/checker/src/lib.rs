//! The check that a block's writer performs: it loads the block's starting state, and applies the
//! block's entries to it. The worker's package does not depend on the state machine, so the program
//! connects the two.

mod signed;

pub use signed::SignatureChecker;

use matrixai_protocol::{Hash, blocks::BlockHeader};
use matrixai_state::{
    State,
    blocks::{BlockFindings, hasher::BlockHasher},
    rules,
    snapshot::Loader,
};

/// The first phase of a block writer's check (protocol.md §6.3), which loads the block's starting
/// state.
#[derive(Debug, Default)]
pub struct BlockLoader(Loader);

/// The second phase of a block writer's check, which applies the block's entries.
#[derive(Debug)]
pub struct BlockChecker {
    state: State,
    /// The log index and the state hash from which the replay of the block starts.
    start: (u64, Hash),
    hasher: BlockHasher,
    signatures: SignatureChecker,
    found: Option<(u64, BlockFindings)>,
}

impl BlockLoader {
    /// Loads the next chunk of the starting state.
    ///
    /// # Errors
    /// Fails if the chunks do not form a valid snapshot.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), String> {
        self.0.push(chunk).map_err(|error| error.to_string())
    }

    /// Finishes loading after the last chunk, and returns the checker for the block's entries.
    ///
    /// # Errors
    /// Fails if the state is incomplete or belongs to another cluster.
    pub fn finish(self, cluster_id: &Hash) -> Result<BlockChecker, String> {
        let state = self.0.finish().map_err(|error| error.to_string())?;
        if state.cluster_id() != cluster_id {
            return Err("the state belongs to another cluster".to_owned());
        }
        let (start, hasher) = ((state.index(), state.root()), BlockHasher::after(&state));
        Ok(BlockChecker {
            state,
            start,
            hasher,
            signatures: SignatureChecker::default(),
            found: None,
        })
    }
}

impl BlockChecker {
    /// Verifies the signatures of the next entry, and applies it.
    ///
    /// # Errors
    /// Fails if the entry is out of order, contains an invalid signature, or uses rules that this
    /// release does not support.
    pub fn apply(&mut self, index: u64, entry: &[u8]) -> Result<(), String> {
        if index.checked_sub(1) != Some(self.state.index()) {
            return Err(format!("entry {index} does not follow entry {}", self.state.index()));
        }
        self.state.unsupported_rules(rules::NEWEST).map_or(Ok(()), Err)?;
        self.signatures.check(index, entry)?;
        let applied = self.state.apply(index, entry);
        self.found = self.hasher.feed(index, entry, self.state.landmark(&applied));
        Ok(())
    }

    /// Returns the block header computed locally, and the block's secret. Only `alpha` and the
    /// writers are copied from `drawn`, because they are determined after the block's entries.
    ///
    /// # Errors
    /// Fails if the entries do not end at that block's boundary, or if the starting state is not
    /// the parent block's final state.
    pub fn finish(self, elected: &BlockHeader) -> Result<(BlockHeader, Hash), String> {
        let found = self.found.filter(|(number, _)| *number == elected.number);
        let (row, (_, findings)) = self
            .state
            .open_block()
            .zip(found)
            .ok_or("the log entries do not end at this block's last entry")?;
        let (behind, root) = self.start;
        let mut before = self
            .state
            .blocks()
            .filter(|row| row.findings.is_some() && row.header.through == behind);
        if before.any(|row| row.header.root != root) {
            return Err(
                "the starting state does not match the previous block's final state".to_owned()
            );
        }
        Ok((
            BlockHeader {
                alpha: elected.alpha,
                writers: elected.writers,
                ..row.header_with(&findings)
            },
            findings.secret,
        ))
    }
}
