//! The chain of coordinator sets since genesis (protocol.md §6.5). Whenever the voters change, the
//! previous set signs a handover to the new one. Anyone who knows a cluster's id can therefore tell
//! whose signatures count, without the log.

use crate::{
    context::Context,
    genesis::Genesis,
    ids::{Hash, Key, NodeId},
    outcome::Refusal,
    rows::{blocks::HandoverRow, nodes::NodeMembership},
    state::State,
};
use matrixai_protocol::blocks;

/// Returns the keys of the genesis coordinators in ascending order.
pub(super) fn genesis_keys(genesis: &Genesis) -> Vec<Key> {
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

/// A handover from one set of voting coordinators to the next that still needs signatures from the
/// previous set.
struct PendingHandover {
    number: u64,
    from: Vec<Key>,
    /// The new set of voting coordinators and the signatures collected so far for the handover to
    /// them.
    row: HandoverRow,
}

fn pending(state: &State) -> Option<PendingHandover> {
    let done = state.blocks.chain()?.handovers;
    let from = state
        .blocks
        .handovers
        .get(&done)
        .map_or_else(|| genesis_keys(&state.genesis), |row| row.keys.clone());
    let (number, keys) = (done.saturating_add(1), ascending(state.voters().map(|node| node.key)));
    let started = state.blocks.handovers.get(&number).filter(|row| row.keys == keys);
    let signatures = started.map(|row| row.signatures.clone()).unwrap_or_default();
    (from != keys).then_some(PendingHandover {
        number,
        from,
        row: HandoverRow { keys, signatures },
    })
}

/// Returns whether too few coordinators of the previous set remain to sign the pending handover.
pub(super) fn is_stuck(state: &State) -> bool {
    pending(state).is_some_and(|PendingHandover { from, row, .. }| {
        let is_member = |key: &Key| {
            state.nodes().any(|node| node.key == *key && node.status != NodeMembership::Removed)
        };
        let able = from
            .iter()
            .filter(|key| is_member(key) || row.signatures.iter().any(|(by, _)| by == *key));
        !is_majority(able.count(), from.len())
    })
}

impl State {
    /// Returns the hash that the coordinator with this key still has to sign to hand over to the
    /// current voters, if any.
    pub fn handover_to_sign(&self, key: &Key) -> Option<Hash> {
        let PendingHandover { number, from, row } = pending(self)?;
        let asked = from.contains(key) && row.signatures.iter().all(|(by, _)| by != key);
        asked.then(|| blocks::handover(&self.cluster_id, number, &row.keys))
    }
}

pub(super) fn sign(
    state: &mut State,
    ctx: &mut Context,
    node: NodeId,
    signature: Vec<u8>,
) -> Result<(), Refusal> {
    let key = state.node(node).ok_or(Refusal::UnknownNode)?.key;
    let signed =
        state.handover_to_sign(&key).is_some_and(|hash| blocks::is_signed(&key, &hash, &signature));
    let PendingHandover { number, from, mut row } =
        pending(state).filter(|_| signed).ok_or(Refusal::BadStatement)?;
    row.signatures.push((key, signature));
    if let Some(chain) =
        state.blocks.chain_mut().filter(|_| is_majority(row.signatures.len(), from.len()))
    {
        chain.handovers = number;
        ctx.event(
            "node.handover",
            [0; 20],
            format!("Handover {number} to {} voters is signed.", row.keys.len()),
        );
    }
    state.blocks.handovers.insert(number, row);
    Ok(())
}
