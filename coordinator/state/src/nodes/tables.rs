//! The table of coordinators.

use crate::{ids::NodeId, part::subsystem, rows::nodes::NodeRow, table::Table};

subsystem! {
    /// All current and former coordinators.
    Nodes {
        pub(super) rows: Table<NodeId, NodeRow> = "nodes",
        /// The number of dishonest voters that are tolerated, once it differs from that of the genesis.
        pub(super) tolerates: Table<(), u32, 4> = "tolerates",
        /// The ledger time at which each announced learner becomes a voter, in ms.
        pub(super) promotions: Table<NodeId, u64, 4> = "promotions",
        /// The voter whose place each new coordinator takes, until that voter is removed.
        pub(super) replacements: Table<NodeId, NodeId, 4> = "node_replacements",
    }
}

impl Nodes {
    /// Adds a coordinator that is listed in the genesis.
    pub(crate) fn add_from_genesis(&mut self, row: NodeRow) {
        self.rows.insert(row.id, row);
    }
}
