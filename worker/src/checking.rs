//! Traits for block verification. Writing blocks needs the ledger's state machine, which the worker
//! does not depend on, so the embedding program supplies it.

use matrixai_protocol::{Hash, blocks::BlockHeader};

/// A function that creates an empty block verifier.
pub type NewBlockCheck = fn() -> Box<dyn LoadsBlock>;

/// The first phase of verifying a block: loading the state at which the block starts. Errors are
/// messages for the log.
pub trait LoadsBlock: Send {
    /// Loads the next chunk of the ledger state from which the block's verification starts.
    fn push(&mut self, chunk: &[u8]) -> Result<(), String>;

    /// Finishes loading after the last chunk, and returns the verifier for the block's entries.
    fn finish(self: Box<Self>, cluster_id: &Hash) -> Result<Box<dyn ChecksBlock>, String>;
}

/// The second phase of verifying a block: applying its log entries.
pub trait ChecksBlock: Send {
    /// Checks and applies the block's next log entry.
    fn apply(&mut self, index: u64, entry: &[u8]) -> Result<(), String>;

    /// Finishes after the last entry. Returns the header of the elected block as recomputed here,
    /// and the block's secret.
    fn finish(self: Box<Self>, elected: &BlockHeader) -> Result<(BlockHeader, Hash), String>;
}
