//! The life cycle of the beacon's threshold key: its generation through the log, its replacement, and
//! the complaints about faulty dealers.
//!
//! No command starts a generation. A key's id is a hash of the voters, and a key is wanted whenever
//! the newest one has another id. That covers a genesis, an upgrade, a change of members and a
//! recovery alike.
//!
//! The leader can already know the value of the next round when it logs the last dealing. If the new
//! key took effect at once, the leader could discard that value and draw another. The current key
//! therefore produces one more round.

use super::eras;
use crate::{
    command::beacon::UpdateBeacon,
    context::Context,
    ids::{Hash, NodeId},
    outcome::Refusal,
    rows::beacon::{BeaconKey, Dealing},
    state::State,
};
use matrixai_protocol::{
    sha256,
    vrf::{
        PROOF_BYTES,
        dkg::{self, Complaint, Parameters},
    },
};

/// The time, in ms, that the current key has for its last round, in addition to two intervals between
/// rounds. Without a limit, holders that fail during a change of members would stop the beacon.
const LAST_ROUND_MS: u64 = 5_000;
/// The further time for each tolerated dishonest voter, in ms. The voters replace a leader that
/// withholds a round well within this time, so waiting does not let it discard the round's value.
const LAST_ROUND_MS_PER_FAULT: u64 = 15_000;

impl State {
    /// Returns the threshold key of the next round, or `None` if that round uses the node keys.
    pub fn beacon_key(&self) -> Option<&BeaconKey> {
        let (_, key) = self.beats.keys.at_or_before(&self.beats.next_round())?;
        self.voters().nth(1).map(|_| key)
    }

    /// Returns the key that takes effect after the next round, if there is one.
    pub fn next_beacon_key(&self) -> Option<&BeaconKey> {
        let (first_round, key) = self.beats.keys.last()?;
        (*first_round > self.beats.next_round()).then_some(key)
    }

    /// Returns whether the voters have yet to generate a key for their current membership.
    pub fn needs_beacon_key(&self) -> bool {
        wanted_id(self).is_some()
    }

    /// Returns the number of shares that the next round needs, or `None` if no round is possible
    /// until the voters have generated a key. A backed network never runs rounds whose value the
    /// leader could choose, so it seeds and samples no job before its first key.
    pub fn beacon_threshold(&self) -> Option<usize> {
        let Some(key) = self.beacon_key() else {
            return (!self.is_backed() || self.voters().count() == 1).then(|| self.majority());
        };
        let remaining = self.voters().filter(|row| key.position(row.id).is_some()).count();
        Some(key.threshold()).filter(|threshold| remaining >= *threshold)
    }

    /// Returns the voters that are proven to have dealt an invalid share. They may not deal again.
    pub fn faulty_dealers(&self) -> impl Iterator<Item = NodeId> {
        self.voters().map(|row| row.id).filter(|node| self.beats.faulty_dealers.contains(node))
    }
}

impl BeaconKey {
    /// Returns the number of shares that give a round's value.
    pub const fn threshold(&self) -> usize {
        dkg::threshold(self.holders.len())
    }

    /// Returns a coordinator's position among the holders.
    pub(super) fn position(&self, node: NodeId) -> Option<usize> {
        self.holders.iter().position(|(holder, _)| *holder == node)
    }

    /// Returns the parameters with which the key was generated.
    pub(super) fn parameters(&self, state: &State) -> Parameters {
        let rows = self.holders.iter().filter_map(|(node, _)| state.node(*node));
        Parameters { id: self.id, holders: rows.map(|row| row.key).collect() }
    }
}

/// Returns the id of the key that the voters should generate now. A sole voter needs no key, because
/// its rounds have only one set of shares.
fn wanted_id(state: &State) -> Option<Hash> {
    state.voters().nth(1)?;
    let mut voters = Vec::new();
    for row in state.voters() {
        voters.extend(row.id.0.to_le_bytes());
        voters.push(state.beats.faulty_dealers.contains(&row.id).into());
    }
    let id = sha256(&[b"MatrixAI/beacon/key/v1", &state.cluster_id, &voters]);
    state.beats.keys.last().is_none_or(|(_, newest)| newest.id != id).then_some(id)
}

/// Returns the parameters of the wanted key and a node's position among its holders, if the
/// generation lacks that node's dealing.
pub(super) fn awaited_dealing(state: &State, node: NodeId) -> Option<(Parameters, usize)> {
    let (id, position) = (wanted_id(state)?, state.voters().position(|row| row.id == node)?);
    let has_dealt = state.beats.dealings.get(&node).is_some_and(|dealing| dealing.key_id == id);
    (!has_dealt && !state.beats.faulty_dealers.contains(&node)).then(|| {
        (Parameters { id, holders: state.voters().map(|row| row.key).collect() }, position)
    })
}

/// Applies a step in the maintenance of the beacon. The refusals are, in order: the signer is not a
/// voter; the step is not needed; its dealing or complaint is invalid.
pub(crate) fn update(
    state: &mut State,
    ctx: &mut Context,
    node: NodeId,
    cmd: UpdateBeacon,
) -> Result<(), Refusal> {
    if !state.voters().any(|row| row.id == node) {
        return Err(Refusal::Forbidden);
    }
    match cmd {
        UpdateBeacon::Deal { key_id, dealing } => {
            deal(state, ctx, node, Dealing { key_id, bytes: dealing })
        }
        UpdateBeacon::Complain { key_id, dealer, proof } => {
            complain(state, ctx, (node, dealer), &key_id, proof)
        }
        UpdateBeacon::Activate(key_id) => activate(state, ctx, &key_id),
        UpdateBeacon::ReportEra(report) => eras::report(state, ctx, node, report),
    }
}

fn deal(
    state: &mut State,
    ctx: &mut Context,
    dealer: NodeId,
    dealing: Dealing,
) -> Result<(), Refusal> {
    let (parameters, position) = awaited_dealing(state, dealer)
        .filter(|(parameters, _)| parameters.id == dealing.key_id)
        .ok_or(Refusal::StaleBeaconUpdate)?;
    if !parameters.is_well_formed(position, &dealing.bytes) {
        return Err(Refusal::BadDealing);
    }
    state.beats.dealings.insert(dealer, dealing);
    if let Some(key) = completed_key(state, ctx.now_ms, &parameters) {
        install(state, ctx, key);
    }
    Ok(())
}

/// Returns the wanted key if it has so many dealings that no minority knows all their secrets. Faulty
/// dealers count as part of that minority.
fn completed_key(state: &State, now_ms: u64, parameters: &Parameters) -> Option<BeaconKey> {
    let voters: Vec<NodeId> = state.voters().map(|row| row.id).collect();
    let dealing_of = |(position, node): (usize, &NodeId)| {
        let dealing = state.beats.dealings.get(node).filter(|of| of.key_id == parameters.id)?;
        Some((*node, (position, dealing.bytes.as_slice())))
    };
    let (dealers, dealings): (Vec<NodeId>, Vec<(usize, &[u8])>) =
        voters.iter().enumerate().filter_map(dealing_of).unzip();
    if dealings.len().saturating_add(state.faulty_dealers().count()) < state.majority() {
        return None;
    }
    let public = parameters.public_key(&dealings)?;
    let patience_ms = u64::from(state.tolerates())
        .saturating_mul(LAST_ROUND_MS_PER_FAULT)
        .saturating_add(LAST_ROUND_MS)
        .saturating_add(state.genesis.beat_ms.saturating_mul(2));
    Some(BeaconKey {
        id: parameters.id,
        group_key: public.group_key,
        holders: voters.into_iter().zip(public.verification_keys).collect(),
        dealings: dealers.into_iter().zip(dealings.iter().map(|(_, of)| of.to_vec())).collect(),
        activation_ms: now_ms.saturating_add(patience_ms),
    })
}

/// Stores a new key. It replaces a key that was waiting for its first round.
fn install(state: &mut State, ctx: &mut Context, key: BeaconKey) {
    let next = state.beats.next_round();
    let after_next = next.saturating_add(1);
    let first_round = if state.beacon_threshold().is_some() { after_next } else { next };
    let text = format!(
        "From round {first_round} on, the beacon uses a new key, which {} coordinators share.",
        key.holders.len()
    );
    ctx.event("beacon.key", [0; 20], text);
    state.beats.keys.remove(&after_next);
    state.beats.keys.insert(first_round, key);
    state.beats.clear_dealings();
    remove_superseded(state);
}

/// Bans a dealer that has given a holder an invalid share. That changes the id of the wanted key, so
/// the other voters generate a new one.
fn complain(
    state: &mut State,
    ctx: &mut Context,
    (holder, dealer): (NodeId, NodeId),
    key_id: &Hash,
    proof: [u8; PROOF_BYTES],
) -> Result<(), Refusal> {
    let mut keys = state.beats.keys.iter().map(|(_, key)| key).filter(|key| key.id == *key_id);
    let first = keys.next().filter(|_| !state.beats.faulty_dealers.contains(&dealer));
    let is_justified = |key: &BeaconKey| {
        let dealing = key.dealings.iter().find(|(of, _)| *of == dealer);
        key.position(holder).zip(key.position(dealer)).zip(dealing).is_some_and(
            |((holder, dealer), (_, dealing))| {
                key.parameters(state).is_justified(holder, &Complaint { dealer, proof }, dealing)
            },
        )
    };
    let is_proven =
        is_justified(first.ok_or(Refusal::StaleBeaconUpdate)?) || keys.any(is_justified);
    // A dealer that could convict itself would start a new key at a time of its choice.
    if !is_proven || holder == dealer {
        return Err(Refusal::BadComplaint);
    }
    state.beats.faulty_dealers.insert(dealer, ());
    if state.next_beacon_key().is_some_and(|key| key.dealings.iter().any(|(of, _)| *of == dealer)) {
        let after_next = state.beats.next_round().saturating_add(1);
        state.beats.keys.remove(&after_next);
    }
    let text = format!(
        "Node {dealer} gave node {holder} an invalid share of the beacon's key, and may not deal again."
    );
    ctx.event("beacon.faulty_dealer", [0; 20], text);
    Ok(())
}

/// Lets the next key take effect although the current one has not produced its last round.
fn activate(state: &mut State, ctx: &mut Context, key_id: &Hash) -> Result<(), Refusal> {
    let is_due = |key: &&BeaconKey| key.id == *key_id && key.activation_ms <= ctx.now_ms;
    let key = state.next_beacon_key().filter(is_due).ok_or(Refusal::StaleBeaconUpdate)?.clone();
    let next = state.beats.next_round();
    state.beats.keys.remove(&next.saturating_add(1));
    state.beats.keys.insert(next, key);
    remove_superseded(state);
    let text = format!("Beacon round {next} is overdue, so it uses the new key.");
    ctx.event("beacon.key_activated", [0; 20], text);
    Ok(())
}

/// Removes the keys that no round can use any longer.
pub(super) fn remove_superseded(state: &mut State) {
    let current = state.beats.keys.at_or_before(&state.beats.next_round()).map(|(round, _)| *round);
    let kept_from = if state.voters().count() == 1 { u64::MAX } else { current.unwrap_or(0) };
    while let Some(round) =
        state.beats.keys.first().map(|(round, _)| *round).filter(|round| *round < kept_from)
    {
        state.beats.keys.remove(&round);
    }
}
