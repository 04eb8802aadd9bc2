//! Lends a worker the coordinators' state machine, so that it can write blocks.

use matrixai_coordinator::blocks::{BlockChecker, BlockLoader};
use matrixai_protocol::{Hash, blocks::BlockHeader};
use matrixai_worker::checking::{ChecksBlock, LoadsBlock};

struct Lent<T>(T);

pub(super) fn new() -> Box<dyn LoadsBlock> {
    Box::new(Lent(BlockLoader::default()))
}

impl LoadsBlock for Lent<BlockLoader> {
    fn push(&mut self, chunk: &[u8]) -> Result<(), String> {
        self.0.push(chunk)
    }

    fn finish(self: Box<Self>, cluster_id: &Hash) -> Result<Box<dyn ChecksBlock>, String> {
        Ok(Box::new(Lent(self.0.finish(cluster_id)?)))
    }
}

impl ChecksBlock for Lent<BlockChecker> {
    fn apply(&mut self, index: u64, entry: &[u8]) -> Result<(), String> {
        self.0.apply(index, entry)
    }

    fn finish(self: Box<Self>, drawn: &BlockHeader) -> Result<(BlockHeader, Hash), String> {
        self.0.finish(drawn)
    }
}
