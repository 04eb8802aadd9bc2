//! Verifies the next beacon round and advances everything that was waiting for it.

use super::{
    JOBS_PER_BEAT_MAX, keys,
    round::{Outputs, Round},
};
use crate::{
    arrays::verifiers,
    blocks,
    command::{Beat, BeatShare},
    context::Context,
    drilling::{sampling, solo},
    effect::Effect,
    ids::{JobId, NodeId},
    jobs::beats,
    outcome::{Outcome, Refusal},
    roots,
    rows::{
        beacon::{BeaconKey, RoundValues},
        nodes::{NodeMembership, NodeRow},
        time::Beacon,
    },
    state::State,
};
use matrixai_protocol::vrf::{self, PROOF_BYTES, threshold};

impl State {
    /// Returns whether a proof is a voter's valid share of the next round.
    pub fn is_beacon_share(&self, node: NodeId, proof: &[u8; PROOF_BYTES]) -> bool {
        let (Some(row), alpha) = (voter(self, node), self.beacon_input()) else { return false };
        match self.beacon_key() {
            Some(key) => threshold_share(key, &BeatShare { node, proof: *proof })
                .is_some_and(|share| threshold::is_valid(&key.group_key, &alpha, &share)),
            None => vrf::verify(&row.key, &alpha, proof).is_some(),
        }
    }
}

/// Applies the next round of the randomness beacon.
pub(crate) fn beat(state: &mut State, ctx: &mut Context, _leader: NodeId, cmd: &Beat) -> Outcome {
    let round = match verified(state, cmd) {
        Ok(round) => round,
        Err(refusal) => return refusal.into(),
    };
    let (number, r) = (cmd.number, round.value());
    state.beats.set(Beacon { number, r });
    keys::remove_superseded(state);
    let shared =
        cmd.shares.iter().fold(0, |all, share| all | 1u64.rotate_left((share.node.0 % 64) as u32));
    ctx.effect(Effect::Beat { number, shared });
    let solo = blocks::election::record_shares(state, &round);
    state.beats.values.insert(number, RoundValues { r, solo });
    blocks::election::on_beat(state, ctx, &round);
    roots::beat_applied(state, ctx, number);
    for (number, job) in take_due(state) {
        // A job that a full round has postponed still gets the value for which it waited. Otherwise a
        // leader could fill a round with its accomplices' jobs, and so obtain another sample.
        let awaited = Beacon { number, r: state.beats.values_of(number).r };
        beats::on_beat(state, ctx, job, awaited);
        verifiers::on_beat(state, ctx, job, awaited);
    }
    sampling::on_beacon_round(state, ctx);
    solo::on_beacon_round(state, ctx);
    remove_used_values(state);
    Outcome::DONE
}

fn take_due(state: &mut State) -> Vec<(u64, JobId)> {
    let last = (state.beats.newest.number, JobId([0xff; 20]));
    let due: Vec<(u64, JobId)> =
        state.beats.awaiting.range(..=last).take(JOBS_PER_BEAT_MAX).map(|(key, ())| *key).collect();
    for key in &due {
        state.beats.awaiting.remove(key);
    }
    due
}

fn remove_used_values(state: &mut State) {
    let of_jobs = state.beats.awaiting.first().map(|((round, _), ())| *round);
    let awaited = of_jobs.into_iter().chain(state.drilling.first_solo_round()).min();
    let is_used = |round: &u64| awaited.is_none_or(|awaited| *round < awaited);
    while let Some(round) = state.beats.values.first().map(|(round, _)| *round).filter(is_used) {
        state.beats.values.remove(&round);
    }
}

/// Verifies a beacon round's number, quorum and proofs.
fn verified(state: &State, cmd: &Beat) -> Result<Round, Refusal> {
    if Some(cmd.number) != state.beats.newest.number.checked_add(1) {
        return Err(Refusal::WrongBeat);
    }
    if cmd.shares.len() < state.beacon_threshold().ok_or(Refusal::NoBeaconKey)? {
        return Err(Refusal::TooFewShares);
    }
    // Shares must be in strictly ascending order, so that no node counts twice and R is canonical.
    if !cmd.shares.is_sorted_by(|left, right| left.node < right.node) {
        return Err(Refusal::BadShare);
    }
    Ok(Round {
        contributors: cmd.shares.iter().map(|share| share.node).collect(),
        before: state.beats.newest.r,
        outputs: outputs(state, &cmd.shares).ok_or(Refusal::BadShare)?,
    })
}

fn outputs(state: &State, shares: &[BeatShare]) -> Option<Outputs> {
    let alpha = state.beacon_input();
    let Some(key) = state.beacon_key() else {
        let output =
            |share: &BeatShare| vrf::verify(&voter(state, share.node)?.key, &alpha, &share.proof);
        return shares.iter().map(output).collect::<Option<_>>().map(Outputs::Individual);
    };
    let of_voter = |share: &BeatShare| voter(state, share.node).and(threshold_share(key, share));
    let shares: Vec<threshold::Share> = shares.iter().map(of_voter).collect::<Option<_>>()?;
    let needed = u8::try_from(key.threshold()).ok()?;
    threshold::verify(&key.group_key, needed, &alpha, &shares).map(Outputs::Threshold)
}

fn voter(state: &State, node: NodeId) -> Option<&NodeRow> {
    state.node(node).filter(|row| row.status == NodeMembership::Voter)
}

fn threshold_share(key: &BeaconKey, share: &BeatShare) -> Option<threshold::Share> {
    let position = key.position(share.node)?;
    let (holder, (_, key)) = (u8::try_from(position).ok()?, *key.holders.get(position)?);
    Some(threshold::Share { holder, key, proof: share.proof })
}
