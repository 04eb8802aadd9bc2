//! The chain of coordinators from the genesis (protocol.md §6.5): whenever the voters are others than those last handed over to, these
//! sign who the voters are now. So whoever knows a cluster's id can tell whose signatures count, without the log.

use crate::{
    context::Context,
    genesis::Genesis,
    ids::{Hash, Key, NodeId},
    outcome::Refusal,
    rows::{blocks::HandoverRow, nodes::Standing},
    state::State,
};
use matrixai_protocol::blocks;

/// The keys of a genesis' coordinators, ascending.
pub(super) fn founders(genesis: &Genesis) -> Vec<Key> {
    ascending(genesis.nodes.iter().map(|node| node.key))
}

pub(super) fn ascending(keys: impl Iterator<Item = Key>) -> Vec<Key> {
    let mut keys: Vec<Key> = keys.collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}

pub(super) const fn is_majority(some: usize, all: usize) -> bool {
    some > all / 2
}

/// The handover that is due.
struct Due {
    number: u64,
    from: Vec<Key>,
    /// With the signatures that it has so far.
    row: HandoverRow,
}

fn due(state: &State) -> Option<Due> {
    let done = state.blocks.chain()?.handovers;
    let from = state.blocks.handovers.get(&done).map_or_else(|| founders(&state.genesis), |row| row.keys.clone());
    let (number, keys) = (done.saturating_add(1), ascending(state.voters().map(|node| node.key)));
    let begun = state.blocks.handovers.get(&number).filter(|row| row.keys == keys);
    let signatures = begun.map(|row| row.signatures.clone()).unwrap_or_default();
    (from != keys).then_some(Due { number, from, row: HandoverRow { keys, signatures } })
}

/// Whether too few are left of those who would have to sign the handover that is due.
pub(super) fn is_stuck(state: &State) -> bool {
    due(state).is_some_and(|Due { from, row, .. }| {
        let here = |key: &Key| state.nodes().any(|node| node.key == *key && node.standing != Standing::Removed);
        let able = from.iter().filter(|key| here(key) || row.signatures.iter().any(|(by, _)| by == *key));
        !is_majority(able.count(), from.len())
    })
}

impl State {
    /// What the coordinator of a key has yet to sign to hand over to today's voters.
    pub fn handover_to_sign(&self, key: &Key) -> Option<Hash> {
        let Due { number, from, row } = due(self)?;
        let asked = from.contains(key) && row.signatures.iter().all(|(by, _)| by != key);
        asked.then(|| blocks::handover(&self.cluster_id, number, &row.keys))
    }
}

pub(super) fn sign(state: &mut State, ctx: &mut Context, node: NodeId, signature: Vec<u8>) -> Result<(), Refusal> {
    let key = state.node(node).ok_or(Refusal::UnknownNode)?.key;
    let signed = state.handover_to_sign(&key).is_some_and(|hash| blocks::is_signed(&key, &hash, &signature));
    let Due { number, from, mut row } = due(state).filter(|_| signed).ok_or(Refusal::BadStatement)?;
    row.signatures.push((key, signature));
    if let Some(chain) = state.blocks.chain_mut().filter(|_| is_majority(row.signatures.len(), from.len())) {
        chain.handovers = number;
        ctx.event("node.handover", [0; 20], format!("Handover {number} to {} voters is signed.", row.keys.len()));
    }
    state.blocks.handovers.insert(number, row);
    Ok(())
}
