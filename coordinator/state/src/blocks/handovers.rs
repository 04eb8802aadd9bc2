//! The chain of coordinator sets since genesis (protocol.md §6.5). Whenever the voters or their tolerance
//! change, the previous set signs a handover to the new one. Anyone who knows a cluster's id can therefore
//! tell whose signatures count, without the log.

use crate::{
    context::Context,
    ids::{Hash, Key, NodeId},
    nodes::replacement,
    outcome::Refusal,
    rows::{blocks::HandoverRow, nodes::NodeMembership},
    state::State,
};
use matrixai_proto::{
    v1::{self, CoordinatorSignature},
    voters::Voters,
};
use matrixai_protocol::blocks;

/// Returns the voters after the handover with this number, or those of the genesis if there is none.
pub(super) fn voters_after(state: &State, number: u64) -> Voters {
    let Some(row) = state.blocks.handovers.get(&number) else {
        return Voters::new(
            state.genesis.nodes.iter().map(|node| node.key),
            state.genesis.tolerates,
        );
    };
    let tolerates = state.blocks.handover_tolerances.get(&number).copied().unwrap_or(0);
    Voters { keys: row.keys.clone(), tolerates }
}

/// Returns the number of handovers that a majority has signed. Only the last one can lack signatures.
fn signed_count(state: &State) -> u64 {
    let Some((number, row)) = state.blocks.handovers.last() else { return 0 };
    let before = number.saturating_sub(1);
    if row.signatures.len() >= voters_after(state, before).majority() { *number } else { before }
}

/// A handover from one set of voting coordinators to the next that still needs signatures from the
/// previous set.
struct PendingHandover {
    number: u64,
    from: Voters,
    to: Voters,
    signatures: Vec<(Key, Vec<u8>)>,
}

fn pending(state: &State) -> Option<PendingHandover> {
    let done = signed_count(state);
    let (number, from) = (done.saturating_add(1), voters_after(state, done));
    let leaving = replacement::leaving(state);
    let staying = state.voters().filter(|node| !leaving.contains(&node.id));
    let to = Voters::new(staying.map(|node| node.key), state.tolerates());
    let started = state.blocks.handovers.get(&number).filter(|_| voters_after(state, number) == to);
    let signatures = started.map(|row| row.signatures.clone()).unwrap_or_default();
    (from != to).then_some(PendingHandover { number, from, to, signatures })
}

/// Returns whether too few coordinators of the previous set remain to sign the pending handover.
pub(crate) fn is_stuck(state: &State) -> bool {
    pending(state).is_some_and(|PendingHandover { from, signatures, .. }| {
        let is_member = |key: &Key| {
            state.nodes().any(|node| node.key == *key && node.status != NodeMembership::Removed)
        };
        let able = from
            .keys
            .iter()
            .filter(|key| is_member(key) || signatures.iter().any(|(by, _)| by == *key));
        able.count() < from.majority()
    })
}

impl State {
    /// Returns the hash that the coordinator with this key still has to sign to hand over to the
    /// current voters, if any.
    pub fn handover_to_sign(&self, key: &Key) -> Option<Hash> {
        let PendingHandover { number, from, to, signatures } = pending(self)?;
        let asked = from.keys.contains(key) && signatures.iter().all(|(by, _)| by != key);
        asked.then(|| to.handover_hash(&self.cluster_id, number))
    }

    /// Returns every majority-signed change of the coordinator set since genesis.
    pub fn handovers(&self) -> Vec<v1::Handover> {
        let wire = |(number, row): (&u64, &HandoverRow)| {
            let (from, to) =
                (voters_after(self, number.saturating_sub(1)), voters_after(self, *number));
            let left = (0..).zip(&from.keys).filter(|(_, key)| !to.keys.contains(key));
            v1::Handover {
                left: left.map(|(place, _)| place).collect(),
                came: to
                    .keys
                    .iter()
                    .filter(|key| !from.keys.contains(key))
                    .map(|key| key.to_vec())
                    .collect(),
                signatures: by_position(&from.keys, &row.signatures),
                tolerates: to.tolerates,
            }
        };
        self.blocks.handovers.range(..=signed_count(self)).map(wire).collect()
    }

    /// Returns the genesis and the handovers, from which a client derives [`State::provable_voters`].
    pub fn lineage(&self) -> v1::Lineage {
        v1::Lineage { genesis: self.genesis.bytes.clone(), handovers: self.handovers() }
    }

    /// Returns the voters after the last signed handover.
    pub fn provable_voters(&self) -> Voters {
        voters_after(self, signed_count(self))
    }
}

/// Returns the signatures that these coordinators made, in the order of their keys.
pub(super) fn by_position(keys: &[Key], signed: &[(Key, Vec<u8>)]) -> Vec<CoordinatorSignature> {
    let of = |(place, key): (u32, &Key)| {
        let (_, signature) = signed.iter().find(|(by, _)| by == key)?;
        Some(CoordinatorSignature { place, signature: signature.clone() })
    };
    (0..).zip(keys).filter_map(of).collect()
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
    let PendingHandover { number, from, to, mut signatures } =
        pending(state).filter(|_| signed).ok_or(Refusal::BadStatement)?;
    signatures.push((key, signature));
    if signatures.len() >= from.majority() {
        if let Some(chain) = state.blocks.chain_mut() {
            chain.handovers = number;
        }
        ctx.event(
            "node.handover",
            [0; 20],
            format!("Handover {number} to {} voters is signed.", to.keys.len()),
        );
    }
    if to.tolerates > 0 {
        state.blocks.handover_tolerances.insert(number, to.tolerates);
    } else {
        state.blocks.handover_tolerances.remove(&number);
    }
    state.blocks.handovers.insert(number, HandoverRow { keys: to.keys, signatures });
    replacement::complete(state, ctx);
    Ok(())
}
