//! Verifies the next beacon round and advances everything that was waiting for it.

use super::JOBS_PER_BEAT_MAX;
use crate::{
    arrays::verifiers,
    blocks,
    command::Beat,
    context::Context,
    drilling::{sampling, solo},
    effect::Effect,
    ids::{JobId, NodeId},
    jobs::beats,
    outcome::{Outcome, Refusal},
    roots,
    rows::{nodes::NodeMembership, time::Beacon},
    state::State,
};
use matrixai_protocol::{beacon, vrf};

/// Applies the next round of the randomness beacon.
pub(crate) fn beat(state: &mut State, ctx: &mut Context, _leader: NodeId, cmd: &Beat) -> Outcome {
    let before = state.beats.newest.r;
    let (next, outputs) = match verified(state, cmd) {
        Ok(verified) => verified,
        Err(refusal) => return refusal.into(),
    };
    state.beats.set(next);
    let contributors =
        cmd.shares.iter().fold(0, |all, share| all | 1u64.rotate_left((share.node.0 % 64) as u32));
    ctx.effect(Effect::Beat { number: next.number, shared: contributors });
    let outputs: Vec<_> = cmd.shares.iter().map(|share| share.node).zip(outputs).collect();
    let unbiased = blocks::election::record_shares(state, &before, &outputs);
    blocks::election::on_beat(state, ctx, &before, &outputs);
    roots::beat_applied(state, ctx, next.number);
    for job in take_due(state) {
        beats::on_beat(state, ctx, job);
        verifiers::on_beat(state, ctx, job);
    }
    sampling::on_beacon_round(state, ctx);
    solo::on_beacon_round(state, ctx, unbiased);
    Outcome::DONE
}

fn take_due(state: &mut State) -> Vec<JobId> {
    let last = (state.beats.newest.number, JobId([0xff; 20]));
    let due: Vec<(u64, JobId)> =
        state.beats.awaiting.range(..=last).take(JOBS_PER_BEAT_MAX).map(|(key, ())| *key).collect();
    due.into_iter()
        .map(|key| {
            state.beats.awaiting.remove(&key);
            key.1
        })
        .collect()
}

/// Verifies a beacon round's number, quorum and proofs. Returns the new beacon and the VRF outputs
/// of the shares.
fn verified(state: &State, cmd: &Beat) -> Result<(Beacon, Vec<[u8; vrf::OUTPUT_BYTES]>), Refusal> {
    if Some(cmd.number) != state.beats.newest.number.checked_add(1) {
        return Err(Refusal::WrongBeat);
    }
    if cmd.shares.len() < state.majority() {
        return Err(Refusal::TooFewShares);
    }
    // Shares must be in strictly ascending order, so that no node counts twice and R is canonical.
    if cmd.shares.windows(2).any(|pair| matches!(pair, [left, right] if left.node >= right.node)) {
        return Err(Refusal::BadShare);
    }
    let alpha = beacon::alpha(&state.cluster_id, cmd.number, &state.beats.newest.r);
    let betas = cmd
        .shares
        .iter()
        .map(|share| {
            let node =
                state.node(share.node).filter(|node| node.status == NodeMembership::Voter)?;
            vrf::verify(&node.key, &alpha, &share.proof)
        })
        .collect::<Option<Vec<_>>>()
        .ok_or(Refusal::BadShare)?;
    Ok((Beacon { number: cmd.number, r: beacon::next(&state.beats.newest.r, &betas) }, betas))
}
