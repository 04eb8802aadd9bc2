//! Roots: at the close of an epoch every coordinator computes the root of its own copy of the state and the hash of its
//! own copy of the log, and attests both in the log. Equal ones are what lets people believe any one coordinator, and a
//! copy of the log on any disk; a differing one is shouted about.

pub(crate) mod tables;

pub use crate::rows::time::{Attestation, EpochRow};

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

/// Epochs whose roots are kept.
pub const EPOCHS_KEPT: u64 = 16;

/// Called when a beat was applied: closes an epoch with every `epoch_beats`-th.
pub(crate) fn beat_applied(state: &mut State, ctx: &mut Context, number: u64) {
    let beats = u64::from(state.genesis.epoch_beats);
    if number.checked_rem(beats) != Some(0) {
        return;
    }
    let epoch = number.checked_div(beats).unwrap_or(0);
    let voters = state.voters().map(|row| row.id).collect();
    state.epochs.rows.insert(epoch, EpochRow { epoch, index: ctx.index, voters, attested: Vec::new() });
    if let Some(old) = epoch.checked_sub(EPOCHS_KEPT) {
        state.epochs.rows.remove(&old);
    }
    supply::emit(state, ctx, epoch);
    rewards::epoch_closed(state, ctx, epoch);
    blocks::cutting::epoch_closed(state, ctx, epoch);
    ctx.effect(Effect::RootDue { epoch, index: ctx.index });
}

/// A node's root for a closed epoch, or the segment's hash that its earlier attestation of that root still lacked.
pub(crate) fn attest(state: &mut State, ctx: &mut Context, node: NodeId, cmd: &AttestRoot) -> Outcome {
    let Some(row) = state.epochs.rows.get_mut(&cmd.epoch) else { return Refusal::UnknownEpoch.into() };
    if row.index != cmd.index {
        return Refusal::WrongIndex.into();
    }
    let said = Attestation { node, root: cmd.root, segment: cmd.segment };
    let differs = row.attested.iter().any(|other| other.node != node && other.root != cmd.root);
    let another = |other: &Attestation| other.node != node && other.segment.is_some() && other.segment != cmd.segment;
    let segment_differs = cmd.segment.is_some() && row.attested.iter().any(another);
    match row.attested.binary_search_by_key(&node, |said| said.node) {
        Err(at) => row.attested.insert(at, said),
        Ok(at) => match row.attested.get_mut(at) {
            Some(known) if known.root != cmd.root => return Refusal::AlreadyAttested.into(),
            Some(known) if cmd.segment.is_none() || known.segment == cmd.segment => return Outcome::DONE,
            Some(known) if known.segment.is_none() => *known = said,
            Some(_) | None => return Refusal::AlreadyAttested.into(),
        },
    }
    let mut subject = [0; 20];
    subject.iter_mut().zip(cmd.root).for_each(|(to, from)| *to = from);
    if differs {
        let text = format!("Node {node} has another root for epoch {} than its peers.", cmd.epoch);
        ctx.event("root.diverged", subject, text);
    }
    if segment_differs {
        let text = format!("Node {node} has another log for epoch {} than its peers.", cmd.epoch);
        ctx.event("segment.diverged", subject, text);
    }
    Outcome::DONE
}

impl State {
    /// The newest epoch that every voter of its time has attested that has not left since, whether or not their roots
    /// agree.
    pub fn digest(&self) -> Option<&EpochRow> {
        let attested = |row: &EpochRow, node: &NodeId| row.attested.iter().any(|said| said.node == *node);
        let whole = |row: &&EpochRow| row.voters.iter().all(|node| !self.takes_part(*node) || attested(row, node));
        self.epochs.rows.iter().rev().map(|(_, row)| row).filter(|row| !row.attested.is_empty()).find(whole)
    }

    /// How many epochs have closed.
    pub fn closed_epochs(&self) -> u64 {
        self.beats.newest().number.checked_div(self.genesis.epoch_beats.into()).unwrap_or(0)
    }

    /// The closed epochs that are kept, oldest first.
    pub fn epochs(&self) -> impl DoubleEndedIterator<Item = &EpochRow> {
        self.epochs.rows.iter().map(|(_, row)| row)
    }
}
