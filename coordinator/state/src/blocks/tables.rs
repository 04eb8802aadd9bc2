//! The state's tables for blocks, which are ranges of log entries that elected machines check and
//! sign.

use crate::{
    ids::{Hash, JobId, MachineId},
    part::subsystem,
    rows::blocks::{BlockRow, ChainRow, HandoverRow, WeightRow},
    table::Table,
};

/// The key of the chain's single row. The row is in a table so that a cluster without blocks has
/// nothing about them in its state root.
const CHAIN_KEY: u8 = 0;

subsystem! {
    /// The blocks, the weights by which their writers are elected, and the data for receipt proofs.
    BlockTables {
        chain: Table<u8, ChainRow> = "chain",
        /// The most recent blocks, by number.
        pub(super) rows: Table<u64, BlockRow, 4> = "blocks",
        pub(super) weights: Table<MachineId, WeightRow, 64> = "weights",
        /// The Merkle leaf hashes of the receipts of closed training jobs, in the order in which
        /// the jobs closed.
        pub(super) receipts: Table<u64, (JobId, Hash), 64> = "receipts",
        /// The handovers, numbered from 1. The last one may not have a majority of signatures yet.
        pub(super) handovers: Table<u64, HandoverRow, 4> = "handovers",
        /// The number of dishonest voters that are tolerated after each handover, unless it is 0.
        pub(super) handover_tolerances: Table<u64, u32, 4> = "handover_tolerances",
    }
}

impl BlockTables {
    pub(super) fn chain(&self) -> Option<&ChainRow> {
        self.chain.get(&CHAIN_KEY)
    }

    pub(super) fn chain_mut(&mut self) -> Option<&mut ChainRow> {
        self.chain.get_mut(&CHAIN_KEY)
    }

    pub(super) fn set_chain(&mut self, row: ChainRow) {
        self.chain.insert(CHAIN_KEY, row);
    }

    /// Returns the number of the newest block, or 0 before the first.
    pub(super) fn newest(&self) -> u64 {
        self.rows.last().map_or(0, |(number, _)| *number)
    }
}
