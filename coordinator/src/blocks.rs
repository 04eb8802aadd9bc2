//! Block verification for parties other than coordinators. An auditor resolves a dispute about a
//! block, and any client can verify that a receipt is in one. The check of a block's writer is in
//! the package `matrixai-checker`, because workers need it on every system.

mod dispute;

pub use dispute::{BlockAudit, BlockVerdict};
pub use matrixai_checker::BlockLoader;
pub use matrixai_state::blocks::light::{ProvenReceipt, verify as verify_receipt};

use matrixai_state::State;

/// The state at the start of a block, which a coordinator sends to the block's writers.
#[derive(Debug, Clone)]
pub(crate) struct BlockStart {
    pub(crate) block: u64,
    pub(crate) state: std::sync::Arc<State>,
}
