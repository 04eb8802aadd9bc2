//! Connects a backed network's ledger to the chain.
//!
//! | module | responsibility |
//! |---|---|
//! | [`reporter`] | reads the finalised chain through this coordinator's own node, and reports it to the ledger |
//! | [`signer`] | signs the withdrawals, changes of signers and pauses that the ledger asks for |
//!
//! The state decides what to report and what to sign. Nothing here is stored, and neither the ledger nor a
//! shutdown ever waits for the chain node.

mod problems;
mod reporter;
mod signer;
mod voter;

use crate::shared::Shared;
use matrixai_chain::Reserve;
use matrixai_state::ids::NodeId;
use voter::Voter;

/// Reports the chain and signs for the reserve until the coordinator stops, if the network is backed.
pub(crate) async fn run(shared: Shared) {
    shared.initialised().await;
    let Ok(running) = shared.running() else { return };
    let Some(backing) = running.genesis.backing.as_ref().map(|backing| backing.to_wire()) else {
        return;
    };
    let era = running.era.as_slice().try_into().unwrap_or_default();
    let voter = Voter { node: NodeId(running.node), era };
    // The settings and the genesis have been validated, so only a missing URL leaves no contract.
    if let Ok(Some(node)) = shared.config().chain.node()
        && let Ok(contract) = Reserve::new(node, &backing)
    {
        shared.chain().contract.get_or_init(|| contract);
    }
    let signer = shared.chain().key.address();
    tracing::info!(%signer, chain_id = backing.chain_id, "the network is backed by a token");
    tokio::select! {
        () = reporter::run(&shared, voter, &backing) => {}
        () = signer::run(&shared, voter, &backing) => {}
        () = shared.stopping() => {}
    }
}
