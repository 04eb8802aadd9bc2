//! Attestation of state roots. When an epoch closes, every coordinator computes the root of its own
//! state and the hash of its own log, and attests both in the log. Matching attestations let users
//! trust any single coordinator and any copy of the log. A mismatch raises an event.

pub(crate) mod tables;

pub use crate::rows::time::{EpochAttestation, EpochRow};

use crate::{
    blocks,
    command::AttestRoot,
    context::Context,
    effect::Effect,
    ids::NodeId,
    ledger::supply,
    outcome::{Outcome, Refusal},
    rewards,
    state::State,
};

/// The number of closed epochs whose state roots (hashes of the whole state) are retained.
pub const EPOCHS_RETAINED: u64 = 16;

/// Closes an epoch after every `epoch_beats` rounds of the randomness beacon.
pub(crate) fn beat_applied(state: &mut State, ctx: &mut Context, number: u64) {
    let beats = u64::from(state.genesis.epoch_beats);
    if number.checked_rem(beats) != Some(0) {
        return;
    }
    let epoch = number.checked_div(beats).unwrap_or(0);
    let voters = state.voters().map(|row| row.id).collect();
    state
        .epochs
        .rows
        .insert(epoch, EpochRow { epoch, index: ctx.index, voters, attested: Vec::new() });
    if let Some(old) = epoch.checked_sub(EPOCHS_RETAINED) {
        state.epochs.rows.remove(&old);
    }
    supply::emit(state, ctx, epoch);
    rewards::epoch_closed(state, ctx, epoch);
    blocks::cutting::epoch_closed(state, ctx, epoch);
    rewards::daily::restart_accrual(state, ctx.now_ms);
    ctx.effect(Effect::RootDue { epoch, index: ctx.index });
}

/// Records a node's state root for a closed epoch, or adds the archive file's hash to its earlier
/// attestation.
pub(crate) fn attest(
    state: &mut State,
    ctx: &mut Context,
    node: NodeId,
    cmd: &AttestRoot,
) -> Outcome {
    let Some(row) = state.epochs.rows.get_mut(&cmd.epoch) else {
        return Refusal::UnknownEpoch.into();
    };
    if row.index != cmd.index {
        return Refusal::WrongIndex.into();
    }
    let attestation = EpochAttestation { node, root: cmd.root, segment: cmd.segment };
    let differs = row.attested.iter().any(|other| other.node != node && other.root != cmd.root);
    let another = |other: &EpochAttestation| {
        other.node != node && other.segment.is_some() && other.segment != cmd.segment
    };
    let segment_differs = cmd.segment.is_some() && row.attested.iter().any(another);
    match row.attested.binary_search_by_key(&node, |attestation| attestation.node) {
        Err(at) => row.attested.insert(at, attestation),
        Ok(at) => match row.attested.get_mut(at) {
            Some(known) if known.root != cmd.root => return Refusal::AlreadyAttested.into(),
            Some(known) if cmd.segment.is_none() || known.segment == cmd.segment => {
                return Outcome::DONE;
            }
            Some(known) if known.segment.is_none() => *known = attestation,
            Some(_) | None => return Refusal::AlreadyAttested.into(),
        },
    }
    let mut subject = [0; 20];
    subject.iter_mut().zip(cmd.root).for_each(|(to, from)| *to = from);
    if differs {
        let text = format!(
            "Node {node} attested a different state root for epoch {} than its peers.",
            cmd.epoch
        );
        ctx.event("root.diverged", subject, text);
    }
    if segment_differs {
        let text = format!(
            "Node {node} attested a different log hash for epoch {} than its peers.",
            cmd.epoch
        );
        ctx.event("segment.diverged", subject, text);
    }
    Outcome::DONE
}

impl State {
    /// Returns the newest epoch that has been attested by all of its voters that are still members,
    /// whether or not their roots agree.
    pub fn digest(&self) -> Option<&EpochRow> {
        let attested = |row: &EpochRow, node: &NodeId| {
            row.attested.iter().any(|attestation| attestation.node == *node)
        };
        let complete = |row: &&EpochRow| {
            row.voters.iter().all(|node| !self.is_member(*node) || attested(row, node))
        };
        self.epochs
            .rows
            .iter()
            .rev()
            .map(|(_, row)| row)
            .filter(|row| !row.attested.is_empty())
            .find(complete)
    }

    /// Returns the number of epochs that have closed.
    pub fn closed_epochs(&self) -> u64 {
        self.beats.newest().number.checked_div(self.genesis.epoch_beats.into()).unwrap_or(0)
    }

    /// Returns the retained closed epochs, oldest first.
    pub fn epochs(&self) -> impl DoubleEndedIterator<Item = &EpochRow> {
        self.epochs.rows.iter().map(|(_, row)| row)
    }
}
