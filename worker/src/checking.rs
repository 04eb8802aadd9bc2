//! What a worker needs to write blocks and does not have itself: the ledger's state machine. The program around it brings that.

use matrixai_protocol::{Hash, blocks::BlockHeader};

/// Makes a check that has nothing yet.
pub type NewBlockCheck = fn() -> Box<dyn LoadsBlock>;

/// A check of a block while it takes the state that the block begins with. Errors are sentences for the log.
pub trait LoadsBlock: Send {
    /// Takes the next chunk of that state.
    fn push(&mut self, chunk: &[u8]) -> Result<(), String>;

    /// After the last one.
    fn finish(self: Box<Self>, cluster_id: &Hash) -> Result<Box<dyn ChecksBlock>, String>;
}

/// The same while it takes the block's entries.
pub trait ChecksBlock: Send {
    /// Checks and applies the next.
    fn apply(&mut self, index: u64, entry: &[u8]) -> Result<(), String>;

    /// After the last one: the block that was drawn, as it is found here, and its secret.
    fn finish(self: Box<Self>, drawn: &BlockHeader) -> Result<(BlockHeader, Hash), String>;
}
