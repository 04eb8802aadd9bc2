//! The tables of blocks.

use crate::{
    ids::{Hash, JobId, MachineId},
    part::room,
    rows::blocks::{BlockRow, ChainRow, HandoverRow, WeightRow},
    table::Table,
};

/// The key of the one row of the chain. It is a table so that a cluster without blocks has nothing of them in its root.
const ONLY: u8 = 0;

room! {
    /// Blocks, the weights that their writers are drawn by, and what proves a receipt.
    BlockBooks {
        chain: Table<u8, ChainRow> = "chain",
        /// The newest, by number.
        pub(super) rows: Table<u64, BlockRow, 4> = "blocks",
        pub(super) weights: Table<MachineId, WeightRow, 64> = "weights",
        /// The leaves of closed trainings, in the order of closing.
        pub(super) receipts: Table<u64, (JobId, Hash), 64> = "receipts",
        /// By number from 1. The last may lack its majority.
        pub(super) handovers: Table<u64, HandoverRow, 4> = "handovers",
    }
}

impl BlockBooks {
    pub(super) fn chain(&self) -> Option<&ChainRow> {
        self.chain.get(&ONLY)
    }

    pub(super) fn chain_mut(&mut self) -> Option<&mut ChainRow> {
        self.chain.get_mut(&ONLY)
    }

    pub(super) fn set_chain(&mut self, row: ChainRow) {
        self.chain.insert(ONLY, row);
    }

    /// The number of the newest block; 0 before the first.
    pub(super) fn newest(&self) -> u64 {
        self.rows.last().map_or(0, |(number, _)| *number)
    }
}
