//! Rounds of the randomness beacon (protocol.md §0a). Each coordinator sends its share for the next
//! round once it has applied the previous one. The leader proposes a round, with every share that
//! it has, when the round is due and a majority's shares have arrived.

use super::idle::{IDLE_BEACON_INTERVAL_MS, IdleTracker};
use matrixai_proto::v1::{Beat, BeatShare};
use matrixai_protocol::{beacon, vrf};
use matrixai_state::{
    State,
    blocks::BlockStage,
    ids::{Hash, NodeId},
};
use std::collections::BTreeMap;

/// A coordinator logs an error each time this many more consecutive rounds omit its share.
const OMISSIONS_PER_WARNING: u32 = 10;
/// The extra time, in milliseconds, that the round seeding a block writer election waits for a
/// participating voter's share. Without that share nobody is elected.
const ELECTION_WAIT_MS: u64 = 2_000;

/// The coordinators' contributions (shares) to the rounds of the randomness beacon, and the timing
/// of those rounds.
#[derive(Debug)]
pub(super) struct BeaconRounds {
    me: u64,
    seed: [u8; 32],
    cluster_id: Hash,
    beat_ms: u64,
    /// The time at which this coordinator applied the last round of the randomness beacon.
    applied_at: Option<u64>,
    /// Each coordinator's newest share and its round number. Only this node's own share is known to
    /// be valid.
    shares: BTreeMap<u64, (u64, Vec<u8>)>,
    /// The number of consecutive rounds of the randomness beacon that omitted this coordinator's
    /// contribution.
    omissions: u32,
    pub(super) idle: IdleTracker,
}

impl BeaconRounds {
    pub(super) fn new(me: u64, seed: [u8; 32], cluster_id: Hash, beat_ms: u64) -> Self {
        Self {
            me,
            seed,
            cluster_id,
            beat_ms,
            applied_at: None,
            shares: BTreeMap::new(),
            omissions: 0,
            idle: IdleTracker::default(),
        }
    }

    /// Records an applied round. `shared` is a bitmask of the node ids whose shares it includes.
    /// This node sends its share immediately, so repeated omission suggests that the leader is
    /// dropping it, which is a leader's only way to bias the beacon.
    pub(super) fn on_applied(&mut self, state: &State, shared: u64, now: u64) {
        let in_time = self.applied_at.is_some_and(|at| now.saturating_sub(at) >= self.beat_ms);
        self.applied_at = Some(now);
        self.idle.on_round();
        if shared & 1u64.rotate_left((self.me % 64) as u32) != 0
            || !state.voters().any(|row| row.id.0 == self.me)
        {
            self.omissions = 0;
        } else if in_time {
            self.omissions = self.omissions.saturating_add(1);
            if self.omissions.is_multiple_of(OMISSIONS_PER_WARNING) {
                tracing::error!(
                    beats = self.omissions,
                    "the leader repeatedly omits this coordinator's share from the randomness \
                     beacon: unless the network is very slow, the leader is biasing the random \
                     values"
                );
            }
        }
    }

    /// Returns the number of consecutive rounds that omitted this node's share although it was sent
    /// in time.
    #[cfg(test)]
    pub(super) const fn omissions(&self) -> u32 {
        self.omissions
    }

    /// Computes this node's share for the next round if necessary, and returns whether it did. The
    /// share depends only on the state, so a replay at start-up computes one share rather than one
    /// per round.
    pub(super) fn prepare_share(&mut self, state: &State) -> bool {
        let number = next_round(state);
        if self.shares.get(&self.me).is_some_and(|(beat, _)| *beat == number) {
            return false;
        }
        self.shares.insert(self.me, (number, vrf::prove(&self.seed, &self.alpha(state)).to_vec()));
        true
    }

    /// Returns this node's newest share and its round number, for broadcast to peers.
    pub(super) fn own_share(&self) -> (u64, Vec<u8>) {
        self.shares.get(&self.me).cloned().unwrap_or_default()
    }

    /// Records another coordinator's contribution (share) to a round of the randomness beacon.
    pub(super) fn record_share(&mut self, state: &State, from: u64, beat: u64, share: Vec<u8>) {
        let known = state.node(NodeId(from)).is_some();
        if known && from != self.me && share.len() == vrf::PROOF_BYTES {
            self.shares.insert(from, (beat, share));
        }
    }

    /// Returns whether an honest leader would have proposed the next round by now. Unlike [`Self::due`], this
    /// does not depend on how long the leader has seen the cluster idle.
    pub(super) fn is_overdue(&self, state: &State, ledger_ms: u64, now: u64) -> bool {
        let waited_ms = now.saturating_sub(self.applied_at.unwrap_or(0));
        waited_ms > self.beat_ms + ELECTION_WAIT_MS
            && (waited_ms > IDLE_BEACON_INTERVAL_MS
                || state.next_due_ms().is_some_and(|due_ms| due_ms <= ledger_ms)
                || state.needs_every_beat())
    }

    /// Returns the next round if it is due and a majority's shares have arrived. Every share that
    /// arrived in time is included, because omitting one is a leader's only way to bias the beacon.
    pub(super) fn due(&mut self, state: &State, ledger_ms: u64, now: u64) -> Option<Beat> {
        if let Some(waited_ms) = self.applied_at.map(|at| now.saturating_sub(at))
            && (waited_ms < self.beat_ms || self.idle.defers(state, ledger_ms, waited_ms))
        {
            return None;
        }
        let number = next_round(state);
        let in_time = state
            .voters()
            .filter(|node| self.shares.get(&node.id.0).is_some_and(|(beat, _)| *beat == number));
        if in_time.count() < state.majority() {
            return None;
        }
        let seeds = state
            .open_block()
            .filter(|row| row.stage == BlockStage::Seeding && row.times.seed == number);
        let lacks = |node: NodeId| self.shares.get(&node.0).is_none_or(|(beat, _)| *beat != number);
        let patient = self
            .applied_at
            .is_some_and(|at| now.saturating_sub(at) < self.beat_ms + ELECTION_WAIT_MS);
        if patient && seeds.is_some_and(|row| state.present(row).any(lacks)) {
            return None;
        }
        let alpha = self.alpha(state);
        let mut shares = Vec::new();
        for node in state.voters() {
            let id = node.id.0;
            let Some((_, proof)) = self.shares.get(&id).filter(|(beat, _)| *beat == number) else {
                continue;
            };
            // One invalid share would cause the whole round to be refused, so each share is
            // verified first.
            if vrf::verify(&node.key, &alpha, proof).is_some() {
                shares.push(BeatShare { node: id, proof: proof.clone() });
            } else {
                tracing::warn!(
                    node = id,
                    beat = number,
                    "a coordinator sent an invalid beacon share"
                );
                self.shares.remove(&id);
            }
        }
        (shares.len() >= state.majority()).then_some(Beat { number, shares })
    }

    /// Returns the VRF input from which each coordinator computes its contribution to the next
    /// round of the randomness beacon.
    fn alpha(&self, state: &State) -> Hash {
        let (_, r) = state.beacon();
        beacon::alpha(&self.cluster_id, next_round(state), &r)
    }
}

/// Returns the number of the next round of the randomness beacon.
fn next_round(state: &State) -> u64 {
    state.beacon().0 + 1
}
