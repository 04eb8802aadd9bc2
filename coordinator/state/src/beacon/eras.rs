//! Fresh values after a restore. A restored cluster has the same key and the same last value as its
//! backup, so it would repeat the lost rounds, which readers of the lost log know.
//!
//! A restore starts a new era. A voter gives no share while the ledger records another era than its
//! own, and reports that era instead. The reports of a majority add a new salt to the rounds' input.

use crate::{
    context::Context,
    ids::{Hash, NodeId},
    outcome::Refusal,
    rows::beacon::{Era, EraReport},
    state::State,
};
use matrixai_protocol::{beacon, sha256};

impl State {
    /// Returns the era for which the beacon runs, which is all zeros until a restore or a recovery.
    pub fn beacon_era(&self) -> Hash {
        self.beats.era.get(&()).map(|row| row.era).unwrap_or_default()
    }

    /// Returns the VRF input (alpha) of the next round.
    pub fn beacon_input(&self) -> Hash {
        let r = self.beats.newest.r;
        let previous = self.beats.era.get(&()).map_or(r, |row| sha256(&[&r, &row.salt]));
        beacon::alpha(&self.cluster_id, self.beats.next_round(), &previous)
    }
}

/// Records a voter's era, and adopts it once a majority has reported it.
pub(super) fn report(
    state: &mut State,
    ctx: &mut Context,
    node: NodeId,
    report: EraReport,
) -> Result<(), Refusal> {
    if report.era == state.beacon_era() {
        return Err(Refusal::StaleBeaconUpdate);
    }
    state.beats.era_reports.insert(node, report);
    let reports = state.voters().filter_map(|row| state.beats.era_reports.get(&row.id));
    let nonces: Vec<[u8; 8]> =
        reports.filter(|of| of.era == report.era).map(|of| of.nonce).collect();
    if nonces.len() < state.majority() {
        return Ok(());
    }
    let salt = sha256(&[b"MatrixAI/beacon/era/v1", &report.era, nonces.as_flattened()]);
    state.beats.era.insert((), Era { era: report.era, salt });
    while let Some(node) = state.beats.era_reports.first().map(|(node, _)| *node) {
        state.beats.era_reports.remove(&node);
    }
    ctx.event("beacon.era", [0; 20], "The cluster is in a new era, so the beacon has a new input.");
    Ok(())
}
