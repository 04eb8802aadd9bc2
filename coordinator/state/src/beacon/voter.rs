//! The duties of a voter towards the beacon, as functions of the state: its share of the next round,
//! and the next step in the maintenance of the key. No state transition depends on this module.

use super::keys;
use crate::{
    ids::{Hash, NodeId},
    rows::beacon::{BeaconKey, EraReport},
    state::State,
};
use matrixai_proto::v1::{self, update_beacon::Step};
use matrixai_protocol::vrf::{self, PROOF_BYTES, dkg::Complaint, threshold::KeyShare};
use std::fmt;

/// A coordinator's secrets for the beacon. They all derive from its node key and from the state, so a
/// restart or a restore loses nothing.
pub struct BeaconVoter {
    node: NodeId,
    seed: [u8; 32],
    /// The current and the next key, each with its decrypted share. The group key does not identify
    /// a key: if an earlier set of voters returns, a dealer can share the same secret differently.
    shares: Vec<(BeaconKey, Result<KeyShare, Complaint>)>,
}

impl BeaconVoter {
    /// Creates the voter whose node key has this seed.
    pub const fn new(node: NodeId, seed: [u8; 32]) -> Self {
        Self { node, seed, shares: Vec::new() }
    }

    /// Returns the voter's share of the next round, or `None` if it holds no valid share of the
    /// round's key.
    pub fn prove(&mut self, state: &State) -> Option<[u8; PROOF_BYTES]> {
        let alpha = state.beacon_input();
        let Some(key) = state.beacon_key() else { return Some(vrf::prove(&self.seed, &alpha)) };
        Some(self.key_share(state, key)?.as_ref().ok()?.prove(&alpha))
    }

    /// Returns the step that the voter should submit at the ledger time `now_ms`, if any. `own` is the
    /// era in which it runs.
    pub fn due_update(
        &mut self,
        state: &State,
        own: EraReport,
        now_ms: u64,
    ) -> Option<v1::UpdateBeacon> {
        state.voters().find(|row| row.id == self.node)?;
        let step = self.era_report(state, own).or_else(|| self.complaint(state));
        let step = step.or_else(|| self.dealing(state)).or_else(|| {
            let key = state.next_beacon_key().filter(|key| key.activation_ms <= now_ms)?;
            Some(Step::Activate(key.id.to_vec()))
        });
        step.map(|step| v1::UpdateBeacon { step: Some(step) })
    }

    /// Returns the voter's dealing if the generation of a key lacks it.
    pub fn dealing(&self, state: &State) -> Option<Step> {
        let (parameters, position) = keys::awaited_dealing(state, self.node)?;
        let dealing = parameters.deal(position, &self.seed);
        Some(Step::Deal(v1::BeaconDealing { key_id: parameters.id.to_vec(), dealing }))
    }

    fn era_report(&self, state: &State, EraReport { era, nonce }: EraReport) -> Option<Step> {
        let reported: Option<Hash> = state.beats.era_reports.get(&self.node).map(|of| of.era);
        // The voters can change after they have reported, which can complete a majority without a new report.
        let reports = state.voters().filter_map(|row| state.beats.era_reports.get(&row.id));
        let has_majority = reports.filter(|of| of.era == era).count() >= state.majority();
        (era != state.beacon_era() && (reported != Some(era) || has_majority)).then(|| {
            Step::ReportEra(v1::BeaconEraReport { era: era.to_vec(), nonce: nonce.to_vec() })
        })
    }

    fn complaint(&mut self, state: &State) -> Option<Step> {
        state.beats.keys.iter().find_map(|(_, key)| {
            let Complaint { dealer, proof } = *self.key_share(state, key)?.as_ref().err()?;
            let (dealer, _) = key.holders.get(dealer)?;
            (!state.beats.faulty_dealers.contains(dealer)).then(|| {
                let (key_id, proof) = (key.id.to_vec(), proof.to_vec());
                Step::Complain(v1::BeaconComplaint { key_id, dealer: dealer.0, proof })
            })
        })
    }

    /// Returns the voter's share of a key, or `None` if it is not a holder.
    fn key_share(
        &mut self,
        state: &State,
        key: &BeaconKey,
    ) -> Option<&Result<KeyShare, Complaint>> {
        let position = key.position(self.node)?;
        if self.shares.iter().all(|(of, _)| of != key) {
            let is_stored = |of: &BeaconKey| state.beats.keys.iter().any(|(_, key)| key == of);
            self.shares.retain(|(of, _)| is_stored(of));
            let dealings = key.dealings.iter().filter_map(|(dealer, dealing)| {
                key.position(*dealer).map(|dealer| (dealer, dealing.as_slice()))
            });
            let dealings: Vec<(usize, &[u8])> = dealings.collect();
            let share = key.parameters(state).key_share((position, &self.seed), &dealings);
            self.shares.push((key.clone(), share));
        }
        self.shares.iter().find(|(of, _)| of == key).map(|(_, share)| share)
    }
}

impl fmt::Debug for BeaconVoter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BeaconVoter").field("node", &self.node).finish_non_exhaustive()
    }
}
