//! Gives a worker access to the coordinators' state machine, so that it can check and write blocks.

use matrixai_checker::{BlockChecker, BlockLoader};
use matrixai_protocol::{Hash, blocks::BlockHeader};
use matrixai_worker::checking::{ChecksBlock, LoadsBlock};

struct Adapter<T>(T);

pub(super) fn new() -> Box<dyn LoadsBlock> {
    Box::new(Adapter(BlockLoader::default()))
}

impl LoadsBlock for Adapter<BlockLoader> {
    fn push(&mut self, chunk: &[u8]) -> Result<(), String> {
        self.0.push(chunk)
    }

    fn finish(self: Box<Self>, cluster_id: &Hash) -> Result<Box<dyn ChecksBlock>, String> {
        Ok(Box::new(Adapter(self.0.finish(cluster_id)?)))
    }
}

impl ChecksBlock for Adapter<BlockChecker> {
    fn apply(&mut self, index: u64, entry: &[u8]) -> Result<(), String> {
        self.0.apply(index, entry)
    }

    fn finish(self: Box<Self>, header: &BlockHeader) -> Result<(BlockHeader, Hash), String> {
        self.0.finish(header)
    }
}
