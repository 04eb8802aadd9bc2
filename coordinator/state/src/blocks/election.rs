//! The election of a block's writers (protocol.md §6.2): its randomness, the lottery tickets, and
//! the voters' signatures on the winners.
//!
//! The leader chooses which tickets go into the log, so each present voter signs the winners. While the
//! beacon has no threshold key, an election also needs the shares of all of them. A single coordinator
//! can at most spoil the election, not bias it.

use super::cutting::{advance, decide};
use crate::{
    beacon::round::Round,
    context::Context,
    ids::{Hash, Key, MachineId, NodeId},
    outcome::Refusal,
    rows::blocks::{BlockRow, BlockStage},
    state::State,
};
use matrixai_protocol::{
    lottery::{self, Contender, SEATS},
    vrf,
};
use std::collections::BTreeSet;

impl State {
    /// Returns the voters that a block's election needs: those that contributed to one of its
    /// beacon rounds and are still voters.
    pub fn present<'a>(&'a self, row: &'a BlockRow) -> impl Iterator<Item = NodeId> + 'a {
        self.voters().map(|node| node.id).filter(|node| row.present.contains(node))
    }

    /// Verifies a machine's ticket for the open block, and returns its entry for each seat that it
    /// has a realistic chance to win.
    ///
    /// # Errors
    /// Refuses with `block_closed` if the block is not accepting tickets, and with `bad_ticket` if
    /// the proof is not the machine's or qualifies for no seat.
    pub fn ticket(
        &self,
        block: u64,
        machine: MachineId,
        proof: &[u8],
    ) -> Result<[Option<Contender>; SEATS], Refusal> {
        let row = self
            .block(block)
            .filter(|row| row.stage == BlockStage::Tickets)
            .ok_or(Refusal::BlockClosed)?;
        let weight = self.ticket_weight(machine).ok_or(Refusal::BadTicket)?;
        let key = self.machines.get(&machine).ok_or(Refusal::BadTicket)?.key;
        let output = vrf::verify(&key, &row.header.alpha, proof).ok_or(Refusal::BadTicket)?;
        let runners = lottery::contenders(&key, &output, weight, row.total_weight);
        if runners.iter().any(Option::is_some) { Ok(runners) } else { Err(Refusal::BadTicket) }
    }

    /// Returns a machine's weight in the election of the newest block, or `None` if it does not
    /// take part.
    pub fn ticket_weight(&self, machine: MachineId) -> Option<u64> {
        let takes_part =
            self.machines.get(&machine).is_some_and(|row| !row.revoked && !row.proven_wrong());
        Some(self.fixed_weight(machine)).filter(|weight| takes_part && *weight > 0)
    }
}

impl BlockRow {
    /// Returns whether a ticket beats the best ticket recorded for a seat.
    pub fn is_improved_by(&self, seat: usize, runner: &Contender) -> bool {
        self.seats.get(seat).is_some_and(|best| best.is_none_or(|best| runner.beats(&best)))
    }
}

/// Records which voters contributed to a beacon round, and returns the randomness for sampling solo
/// work units. Without a threshold key, all contributors of the previous round must have contributed again.
pub(crate) fn record_shares(state: &mut State, round: &Round) -> Option<Hash> {
    let chain = state.blocks.chain()?;
    let now: BTreeSet<NodeId> = round.contributors.iter().copied().collect();
    let randomness = round.unbiased_value(chain.last_contributors.iter().copied());
    if chain.last_contributors != now || !now.is_subset(&chain.contributors) {
        let chain = state.blocks.chain_mut()?;
        chain.contributors.extend(&now);
        chain.last_contributors = now;
    }
    randomness
}

/// Advances the open block if its current stage ends with this beacon round.
pub(crate) fn on_beat(state: &mut State, ctx: &mut Context, round: &Round) {
    let beat = state.beats.newest().number;
    let Some((stage, times)) = state.open_block().map(|row| (row.stage, row.times)) else { return };
    if stage == BlockStage::Seeding && beat >= times.seed {
        seed(state, ctx, round);
    } else if stage == BlockStage::Tickets && beat >= times.tickets {
        close_tickets(state, ctx);
    } else if stage == BlockStage::Drawing && beat >= times.drawing {
        decide(state, ctx, BlockStage::Undrawn);
    } else if stage == BlockStage::Writing && beat >= times.writing {
        advance(state, ctx, BlockStage::Attesting);
    } else if stage == BlockStage::Attesting && beat >= times.attesting {
        decide(state, ctx, BlockStage::Unattested);
    }
}

fn seed(state: &mut State, ctx: &mut Context, round: &Round) {
    let Some(row) = state.open_block() else { return };
    let can_elect = row.total_weight > 0 && state.present(row).next().is_some();
    let Some(randomness) = round.unbiased_value(state.present(row)).filter(|_| can_elect) else {
        return decide(state, ctx, BlockStage::Undrawn);
    };
    let number = row.header.number;
    let alpha = lottery::alpha(&state.cluster_id, number, &randomness, &row.weights_root);
    if let Some(row) = state.blocks.rows.get_mut(&number) {
        row.header.alpha = alpha;
    }
    advance(state, ctx, BlockStage::Tickets);
}

fn close_tickets(state: &mut State, ctx: &mut Context) {
    let Some(row) = state.blocks.rows.get_mut(&state.blocks.newest()) else { return };
    row.header.writers = row.seats.map(|seat| seat.map_or([0; 32], |seat| seat.key));
    if row.seats.iter().any(Option::is_some) {
        advance(state, ctx, BlockStage::Drawing);
    } else {
        decide(state, ctx, BlockStage::Undrawn);
    }
}

/// Records a ticket for each seat for which it is the best so far.
pub(super) fn enter(
    state: &mut State,
    block: u64,
    machine: MachineId,
    proof: &[u8],
) -> Result<(), Refusal> {
    let runners = state.ticket(block, machine, proof)?;
    let row = state.blocks.rows.get_mut(&block).ok_or(Refusal::BlockClosed)?;
    for (best, runner) in row.seats.iter_mut().zip(runners) {
        if runner.is_some_and(|runner| best.is_none_or(|best| runner.beats(&best))) {
            *best = runner;
        }
    }
    Ok(())
}

/// Records a voter's signature, which states that it has seen no better tickets than these
/// writers'.
pub(super) fn sign(
    state: &mut State,
    ctx: &mut Context,
    node: NodeId,
    block: u64,
    writers: &[Key; SEATS],
) -> Result<(), Refusal> {
    let row = state
        .block(block)
        .filter(|row| row.stage == BlockStage::Drawing)
        .ok_or(Refusal::BlockClosed)?;
    if !state.present(row).any(|present| present == node) {
        return Err(Refusal::Forbidden);
    }
    if row.header.writers != *writers {
        return Err(Refusal::NotDrawn);
    }
    let complete =
        state.present(row).all(|present| present == node || row.signed.contains(&present));
    if let Some(row) = state.blocks.rows.get_mut(&block) {
        row.signed.insert(node);
    }
    if complete {
        advance(state, ctx, BlockStage::Writing);
    }
    Ok(())
}
