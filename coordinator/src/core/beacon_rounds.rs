//! Rounds of the randomness beacon (protocol.md §0a). Each coordinator sends its share for the next
//! round once it has applied the previous one. The leader proposes a round when it is due and a
//! majority's shares have arrived. Every voter also takes part in the generation of the beacon's key.

use super::idle::{IDLE_BEACON_INTERVAL_MS, IdleTracker};
use matrixai_proto::v1::{Beat, BeatShare, UpdateBeacon, update_beacon::Step};
use matrixai_protocol::vrf::PROOF_BYTES;
use matrixai_state::{
    State,
    beacon::{BeaconKey, BeaconVoter, EraReport},
    blocks::BlockStage,
    ids::{Hash, NodeId},
};
use std::collections::BTreeMap;

/// A coordinator logs an error each time this many more consecutive rounds omit its share.
const OMISSIONS_PER_WARNING: u32 = 10;
/// The extra time, in milliseconds, that the round seeding a block writer election waits for a
/// participating voter's share. Without that share and without a threshold key, nobody is elected.
const ELECTION_WAIT_MS: u64 = 2_000;
/// The interval at which an update of the beacon is sent again until the state records it.
const RESEND_MS: u64 = 1_000;
/// The interval at which a coordinator logs an error while the generation of a key does not end.
const STUCK_KEY_MS: u64 = 60_000;

/// The coordinators' contributions (shares) to the rounds of the randomness beacon, and the timing
/// of those rounds.
#[derive(Debug)]
pub(super) struct BeaconRounds {
    me: u64,
    voter: BeaconVoter,
    /// This coordinator's era, if it maintains the beacon's key.
    pub(super) era: Option<EraReport>,
    beat_ms: u64,
    /// The time at which this coordinator applied the last round of the randomness beacon.
    applied_at: Option<u64>,
    /// Each coordinator's newest share and its round number. Only this node's own share is known to
    /// be valid.
    shares: BTreeMap<u64, (u64, [u8; PROOF_BYTES])>,
    /// The round number, the input and the threshold key for which this node last computed its share.
    prepared: Option<(u64, Hash, Option<BeaconKey>)>,
    /// The number of consecutive rounds of the randomness beacon that omitted this coordinator's
    /// contribution.
    omissions: u32,
    /// The time at which this coordinator last sent an update of the beacon.
    updated_at: Option<u64>,
    /// The time since which the state has needed a new key, or at which that was last logged.
    needs_key_since: Option<u64>,
    pub(super) idle: IdleTracker,
}

impl BeaconRounds {
    pub(super) fn new(me: u64, seed: [u8; 32], beat_ms: u64) -> Self {
        Self {
            me,
            voter: BeaconVoter::new(NodeId(me), seed),
            era: None,
            beat_ms,
            applied_at: None,
            shares: BTreeMap::new(),
            prepared: None,
            omissions: 0,
            updated_at: None,
            needs_key_since: None,
            idle: IdleTracker::default(),
        }
    }

    /// Records an applied round. `shared` is a bitmask of the node ids whose shares it includes.
    /// This node sends its share immediately, so repeated omission suggests that the leader is
    /// dropping it. That biases the beacon unless it has a threshold key.
    pub(super) fn on_applied(&mut self, state: &State, shared: u64, now: u64) {
        let in_time = self.applied_at.is_some_and(|at| now.saturating_sub(at) >= self.beat_ms);
        self.applied_at = Some(now);
        self.idle.on_round();
        if shared & 1u64.rotate_left((self.me % 64) as u32) != 0
            || state.beacon_key().is_some()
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
        if state.beacon_threshold().is_none() {
            // The round will use a key that does not exist yet, so the leader would take any share for a false one.
            self.prepared = None;
            self.shares.clear();
            return false;
        }
        let (number, input, key) = (next_round(state), state.beacon_input(), state.beacon_key());
        let prepared = self.prepared.as_ref().map(|(at, input, key)| (*at, *input, key.as_ref()));
        if prepared == Some((number, input, key)) || self.awaits_era(state) {
            return false;
        }
        let round = (number, input, key.cloned());
        if self.prepared.replace(round).is_some_and(|(before, ..)| before == number) {
            // The round's key or input has changed. The peers repeat their shares in every status.
            self.shares.clear();
        }
        let proof = self.voter.prove(state);
        proof.map(|proof| self.shares.insert(self.me, (number, proof))).is_some()
    }

    /// Returns whether the ledger still records an earlier era. Its next rounds would repeat those of
    /// a lost log. Earlier rules know nothing of eras.
    fn awaits_era(&self, state: &State) -> bool {
        !state.is_former() && self.era.is_some_and(|own| own.era != state.beacon_era())
    }

    /// Returns this node's newest share and its round number, for broadcast to peers.
    pub(super) fn own_share(&self) -> (u64, Vec<u8>) {
        self.shares.get(&self.me).map(|(beat, proof)| (*beat, proof.to_vec())).unwrap_or_default()
    }

    /// Records another coordinator's contribution (share) to a round of the randomness beacon.
    pub(super) fn record_share(&mut self, state: &State, from: u64, beat: u64, share: &[u8]) {
        if let Ok(share) = share.try_into()
            && from != self.me
            && state.node(NodeId(from)).is_some()
        {
            self.shares.insert(from, (beat, share));
        }
    }

    /// Returns the voters' shares of the next round, which have not been verified.
    fn arrived(&self, state: &State) -> Vec<(NodeId, [u8; PROOF_BYTES])> {
        let share_of = |node: NodeId| {
            let (beat, proof) = self.shares.get(&node.0)?;
            (*beat == next_round(state)).then_some((node, *proof))
        };
        state.voters().filter_map(|row| share_of(row.id)).collect()
    }

    /// Returns whether an honest leader would have proposed the next round by now. Unlike [`Self::due`], this
    /// does not depend on how long the leader has seen the cluster idle.
    pub(super) fn is_overdue(&self, state: &State, ledger_ms: u64, now: u64) -> bool {
        let waited_ms = now.saturating_sub(self.applied_at.unwrap_or(0));
        // The holders of a key need not be a quorum of the log, and no leader can replace their shares.
        let is_possible =
            |needed: usize| state.beacon_key().is_none() || self.arrived(state).len() >= needed;
        waited_ms > self.beat_ms + ELECTION_WAIT_MS
            && !self.awaits_era(state)
            && state.beacon_threshold().is_some_and(is_possible)
            && (waited_ms > IDLE_BEACON_INTERVAL_MS
                || state.next_due_ms().is_some_and(|due_ms| due_ms <= ledger_ms)
                || state.needs_every_beat())
    }

    /// Returns the next round if it is due and enough shares have arrived.
    pub(super) fn due(&mut self, state: &State, ledger_ms: u64, now: u64) -> Option<Beat> {
        if let Some(waited_ms) = self.applied_at.map(|at| now.saturating_sub(at))
            && (waited_ms < self.beat_ms || self.idle.defers(state, ledger_ms, waited_ms))
        {
            return None;
        }
        let (number, needed) = (next_round(state), state.beacon_threshold()?);
        let (arrived, has_key) = (self.arrived(state), state.beacon_key().is_some());
        if arrived.len() < needed || self.awaits_era(state) {
            return None;
        }
        let seeds = state
            .open_block()
            .filter(|row| !has_key && row.stage == BlockStage::Seeding && row.times.seed == number);
        let lacks = |node: NodeId| arrived.iter().all(|(of, _)| *of != node);
        let patient = self
            .applied_at
            .is_some_and(|at| now.saturating_sub(at) < self.beat_ms + ELECTION_WAIT_MS);
        if patient && seeds.is_some_and(|row| state.present(row).any(lacks)) {
            return None;
        }
        // Further shares of a threshold key change no value. They only show which voters are present to
        // sign the election of a block's writers.
        let wanted = if has_key && !state.has_blocks() { needed } else { arrived.len() };
        // One invalid share would cause the whole round to be refused, so each share is verified first.
        let valid = arrived.into_iter().filter(|(node, proof)| {
            let is_valid = state.is_beacon_share(*node, proof);
            if !is_valid {
                let node = node.0;
                tracing::warn!(node, beat = number, "a coordinator sent an invalid beacon share");
                self.shares.remove(&node);
            }
            is_valid
        });
        let shares: Vec<BeatShare> = valid
            .take(wanted)
            .map(|(node, proof)| BeatShare { node: node.0, proof: proof.to_vec() })
            .collect();
        (shares.len() >= needed).then_some(Beat { number, shares })
    }

    /// Returns the update of the beacon that this voter should submit now, if any.
    pub(super) fn due_update(
        &mut self,
        state: &State,
        ledger_ms: u64,
        now: u64,
    ) -> Option<UpdateBeacon> {
        let era = self.era?;
        self.watch_generation(state, now);
        if self.updated_at.is_some_and(|at| now.saturating_sub(at) < RESEND_MS) {
            return None;
        }
        let update = self.voter.due_update(state, era, ledger_ms)?;
        self.updated_at = Some(now);
        if let Some(Step::Complain(complaint)) = &update.step {
            tracing::error!(
                node = complaint.dealer,
                "a coordinator has given this one an invalid share of the beacon's key: replace \
                 that coordinator"
            );
        }
        Some(update)
    }

    /// Logs an error while a key generation does not end, because a leader could prolong it in order to
    /// keep choosing among sets of shares.
    fn watch_generation(&mut self, state: &State, now: u64) {
        self.needs_key_since =
            state.needs_beacon_key().then(|| self.needs_key_since.unwrap_or(now));
        if self.needs_key_since.is_some_and(|since| now.saturating_sub(since) >= STUCK_KEY_MS) {
            self.needs_key_since = Some(now);
            tracing::error!(
                has_earlier_key = state.beacon_key().is_some(),
                "the voters have not generated the beacon's key for a minute: a majority is down, \
                 or the leader omits their dealings"
            );
        }
    }
}

/// Returns the number of the next round of the randomness beacon.
fn next_round(state: &State) -> u64 {
    state.beacon().0 + 1
}
