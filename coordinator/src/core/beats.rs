//! The beacon's beats (protocol.md §0a): every coordinator sends its share for the next beat once it has applied the last
//! one; the leader proposes a beat when its time has come and a majority's shares are in, with every share it has.

use super::pace::Pace;
use matrixai_proto::v1::{Beat, BeatShare};
use matrixai_protocol::{beacon, vrf};
use matrixai_state::{
    State,
    blocks::BlockStage,
    ids::{Hash, NodeId},
};
use std::collections::BTreeMap;

/// After so many beats in a row without its share a coordinator complains, and after as many more again.
const LEFT_OUT_OFTEN: u32 = 10;
/// How much longer the beat that seeds a draw waits for a present voter's share, without which nobody is drawn, ms.
const DRAW_WAIT_MS: u64 = 2_000;

/// Shares and times of beats.
#[derive(Debug)]
pub(super) struct Beats {
    me: u64,
    seed: [u8; 32],
    cluster_id: Hash,
    beat_ms: u64,
    /// When the last beat was applied here.
    applied_at: Option<u64>,
    /// Each coordinator's newest share and its beat. Only this node's own has been checked.
    shares: BTreeMap<u64, (u64, Vec<u8>)>,
    /// Beats in a row that lack this node's share.
    left_out: u32,
    pub(super) pace: Pace,
}

impl Beats {
    pub(super) fn new(me: u64, seed: [u8; 32], cluster_id: Hash, beat_ms: u64) -> Self {
        Self {
            me,
            seed,
            cluster_id,
            beat_ms,
            applied_at: None,
            shares: BTreeMap::new(),
            left_out: 0,
            pace: Pace::default(),
        }
    }

    /// A beat was applied, with the shares of these coordinators (bits by their numbers). This one's is sent as soon as it can be made, so one that
    /// is missing again and again was left out: the only choice that a leader has over the beacon.
    pub(super) fn applied(&mut self, state: &State, shared: u64, now: u64) {
        let in_time = self.applied_at.is_some_and(|at| now.saturating_sub(at) >= self.beat_ms);
        self.applied_at = Some(now);
        self.pace.beat();
        if shared & 1u64.rotate_left((self.me % 64) as u32) != 0 || !state.voters().any(|row| row.id.0 == self.me) {
            self.left_out = 0;
        } else if in_time {
            self.left_out = self.left_out.saturating_add(1);
            if self.left_out.is_multiple_of(LEFT_OUT_OFTEN) {
                tracing::error!(
                    beats = self.left_out,
                    "the leader leaves this coordinator's shares out of the beacon: unless the network is that slow, it chooses what is random"
                );
            }
        }
    }

    /// Beats in a row that lack this node's share, which was there in time.
    #[cfg(test)]
    pub(super) const fn left_out(&self) -> u32 {
        self.left_out
    }

    /// Makes this node's share for the next beat if it is not made yet; answers whether it did. It follows from the
    /// state alone, so the effect that a beat leaves is only a hint, and a replay at start makes one share, not all.
    pub(super) fn share(&mut self, state: &State) -> bool {
        let number = next(state);
        if self.shares.get(&self.me).is_some_and(|(beat, _)| *beat == number) {
            return false;
        }
        self.shares.insert(self.me, (number, vrf::prove(&self.seed, &self.alpha(state)).to_vec()));
        true
    }

    /// This node's newest share, for the others.
    pub(super) fn own_share(&self) -> (u64, Vec<u8>) {
        self.shares.get(&self.me).cloned().unwrap_or_default()
    }

    /// Another coordinator sent its share.
    pub(super) fn heard(&mut self, state: &State, from: u64, beat: u64, share: Vec<u8>) {
        let known = state.node(NodeId(from)).is_some();
        if known && from != self.me && share.len() == vrf::PROOF_BYTES {
            self.shares.insert(from, (beat, share));
        }
    }

    /// The next beat, if its time has come and a majority's shares are in. A share that came in time is always included:
    /// leaving one out is the only choice a leader would have over the beacon.
    pub(super) fn due(&mut self, state: &State, ledger_ms: u64, now: u64) -> Option<Beat> {
        if let Some(waited_ms) = self.applied_at.map(|at| now.saturating_sub(at))
            && (waited_ms < self.beat_ms || self.pace.defers(state, ledger_ms, waited_ms))
        {
            return None;
        }
        let number = next(state);
        let in_time =
            state.voters().filter(|node| self.shares.get(&node.id.0).is_some_and(|(beat, _)| *beat == number));
        if in_time.count() < state.majority() {
            return None;
        }
        let seeds = state.open_block().filter(|row| row.stage == BlockStage::Seeding && row.times.seed == number);
        let lacks = |node: NodeId| self.shares.get(&node.0).is_none_or(|(beat, _)| *beat != number);
        let patient = self.applied_at.is_some_and(|at| now.saturating_sub(at) < self.beat_ms + DRAW_WAIT_MS);
        if patient && seeds.is_some_and(|row| state.present(row).any(lacks)) {
            return None;
        }
        let alpha = self.alpha(state);
        let mut shares = Vec::new();
        for node in state.voters() {
            let id = node.id.0;
            let Some((_, proof)) = self.shares.get(&id).filter(|(beat, _)| *beat == number) else { continue };
            // One bad share would have the whole beat refused, so each is checked first.
            if vrf::verify(&node.key, &alpha, proof).is_some() {
                shares.push(BeatShare { node: id, proof: proof.clone() });
            } else {
                tracing::warn!(node = id, beat = number, "a coordinator's beacon share is not its proof");
                self.shares.remove(&id);
            }
        }
        (shares.len() >= state.majority()).then_some(Beat { number, shares })
    }

    /// What the shares of the next beat prove.
    fn alpha(&self, state: &State) -> Hash {
        let (_, r) = state.beacon();
        beacon::alpha(&self.cluster_id, next(state), &r)
    }
}

/// The number of the next beat.
fn next(state: &State) -> u64 {
    state.beacon().0 + 1
}
