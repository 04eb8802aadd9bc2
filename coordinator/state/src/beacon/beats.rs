//! The next beat: it is verified, and carries on all that waited for it.

use super::JOBS_PER_BEAT_MAX;
use crate::{
    blocks,
    command::Beat,
    context::Context,
    drilling::{sampling, solo},
    effect::Effect,
    ids::{JobId, NodeId},
    jobs::beats,
    outcome::{Outcome, Refusal},
    roots,
    rows::{nodes::Standing, time::Beacon},
    state::State,
};
use matrixai_protocol::{beacon, vrf};

/// Applies the next beat.
pub(crate) fn beat(state: &mut State, ctx: &mut Context, _leader: NodeId, cmd: &Beat) -> Outcome {
    let before = state.beats.newest.r;
    let (next, outputs) = match verified(state, cmd) {
        Ok(verified) => verified,
        Err(refusal) => return refusal.into(),
    };
    state.beats.set(next);
    let shared = cmd.shares.iter().fold(0, |all, share| all | 1u64.rotate_left((share.node.0 % 64) as u32));
    ctx.effect(Effect::Beat { number: next.number, shared });
    let outputs: Vec<_> = cmd.shares.iter().map(|share| share.node).zip(outputs).collect();
    let unchosen = blocks::drawing::note_shares(state, &before, &outputs);
    blocks::drawing::on_beat(state, ctx, &before, &outputs);
    roots::beat_applied(state, ctx, next.number);
    for job in take_due(state) {
        beats::on_beat(state, ctx, job);
    }
    sampling::on_beacon_round(state, ctx);
    solo::on_beacon_round(state, ctx, unchosen);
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

/// The beacon after a beat whose number, quorum and proofs all hold, and the outputs of its shares.
fn verified(state: &State, cmd: &Beat) -> Result<(Beacon, Vec<[u8; vrf::OUTPUT_BYTES]>), Refusal> {
    if Some(cmd.number) != state.beats.newest.number.checked_add(1) {
        return Err(Refusal::WrongBeat);
    }
    if cmd.shares.len() < state.majority() {
        return Err(Refusal::TooFewShares);
    }
    // Strictly ascending, so that no node counts twice and R has one form.
    if cmd.shares.windows(2).any(|pair| matches!(pair, [left, right] if left.node >= right.node)) {
        return Err(Refusal::BadShare);
    }
    let alpha = beacon::alpha(&state.cluster_id, cmd.number, &state.beats.newest.r);
    let betas = cmd
        .shares
        .iter()
        .map(|share| {
            let node = state.node(share.node).filter(|node| node.standing == Standing::Voter)?;
            vrf::verify(&node.key, &alpha, &share.proof)
        })
        .collect::<Option<Vec<_>>>()
        .ok_or(Refusal::BadShare)?;
    Ok((Beacon { number: cmd.number, r: beacon::next(&state.beats.newest.r, &betas) }, betas))
}
