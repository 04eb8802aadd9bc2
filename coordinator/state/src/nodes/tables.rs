//! The table of coordinators.

use crate::{ids::NodeId, part::subsystem, rows::nodes::NodeRow, table::Table};

subsystem! {
    /// All current and former coordinators.
    Nodes {
        pub(super) rows: Table<NodeId, NodeRow> = "nodes",
    }
}

impl Nodes {
    /// Adds a coordinator that is listed in the genesis.
    pub(crate) fn add_from_genesis(&mut self, row: NodeRow) {
        self.rows.insert(row.id, row);
    }
}
