//! Where blocks begin and end: the cut at an epoch's close, and what is left when a block is decided.

use super::{policy, weights};
use crate::{
    context::Context,
    effect::Effect,
    ids::MachineId,
    money::Money,
    part::Part as _,
    rows::{
        blocks::{BlockRow, BlockStage, Cut, Timetable},
        time::BEATS_AFTER,
    },
    state::State,
};
use matrixai_protocol::{
    blocks::BlockHeader,
    lottery::{SEAT_PARTS, SEATS},
    training::merkle_root,
};
use std::collections::BTreeSet;

/// Blocks that are kept, with their receipts: a week of usual ones.
const BLOCKS_KEPT: u64 = 1_024;
/// Cuts that are kept. Coordinators hold a view of the state at each, so older entries stay without a block when none is written for long.
const CUTS_MAX: usize = 4;
/// Receipts that are forgotten at an epoch's close.
const FORGOTTEN_MAX: usize = 4_096;
/// Beats that coordinators have at least for what they sign, and writers for their work.
const SIGNING_BEATS_MIN: u64 = 10;
const WRITING_BEATS_MIN: u64 = 30;

impl Timetable {
    /// For a block that is cut at a beat. Where blocks are long, it is decided by the next cut in any case.
    fn of(cut: u64, block_beats: u64) -> Self {
        let (short, signing) = (block_beats / 16, (block_beats / 16).max(SIGNING_BEATS_MIN));
        let seed = cut.saturating_add(BEATS_AFTER);
        let shown = seed.saturating_add(short.max(2));
        let tickets = shown.saturating_add((short / 4).max(1));
        let drawing = tickets.saturating_add(signing);
        let next_cut = cut.saturating_add(block_beats);
        let writing = next_cut.saturating_sub(signing).max(drawing.saturating_add(WRITING_BEATS_MIN));
        Self { seed, shown, tickets, drawing, writing, attesting: writing.saturating_add(signing) }
    }
}

impl BlockRow {
    /// What each seat is paid for a right answer.
    pub fn seat_pay(&self) -> Money {
        self.reward.part(1, SEAT_PARTS)
    }

    /// That of all seats.
    pub(super) fn seats_pay(&self) -> Money {
        self.seat_pay().times(SEATS as u64).expect("the seats' pay is a part of the reward")
    }
}

/// An epoch has closed, and its emission is in the treasury.
pub(crate) fn epoch_closed(state: &mut State, ctx: &mut Context, epoch: u64) {
    if !state.has_blocks() {
        return;
    }
    let (share, epochs, busy) = (policy::share_of(state, epoch), state.block_epochs(), state.open_block().is_some());
    let Some(chain) = state.blocks.chain_mut() else { return };
    for sum in [&mut chain.pot, &mut chain.promised] {
        *sum = sum.checked_add(share).expect("no more is promised than was emitted");
    }
    let over = |last: &Cut| epoch >= last.epoch.saturating_add(epochs) && last.index < ctx.index;
    if !busy && chain.cuts.last().is_some_and(over) {
        cut(state, ctx, epoch);
    }
    forget(state);
}

/// Ends a block with this entry, fixes the weights, and pays all machines by them.
fn cut(state: &mut State, ctx: &mut Context, epoch: u64) {
    let block_beats = state.block_epochs().saturating_mul(state.genesis.epoch_beats.into());
    let Some(mut chain) = state.blocks.chain().cloned() else { return };
    let first = chain.cuts.first().copied().unwrap_or_default();
    let leaves: Vec<_> = state.blocks.receipts.range(first.receipts..).map(|(_, (_, leaf))| *leaf).collect();
    let row = BlockRow {
        header: BlockHeader {
            number: state.blocks.newest().saturating_add(1),
            parent: chain.parent,
            behind: first.index,
            through: ctx.index,
            receipts: leaves.len() as u64,
            receipts_root: merkle_root(&leaves),
            ..BlockHeader::default()
        },
        stage: BlockStage::Seeding,
        times: Timetable::of(state.beats.newest().number, block_beats),
        ended_ms: ctx.now_ms,
        reward: std::mem::take(&mut chain.pot),
        total_weight: state.total_weight(),
        weights_root: state.blocks.weights.root(),
        first_receipt: first.receipts,
        present: std::mem::take(&mut chain.shared),
        signed: BTreeSet::new(),
        seats: [None; SEATS],
        statements: Vec::new(),
        doubled: BTreeSet::new(),
        votes: Vec::new(),
        findings: None,
    };
    let rest = row.reward.saturating_sub(row.seats_pay());
    if !chain.running.raise(rest.units(), chain.weight) {
        chain.promised = chain.promised.saturating_sub(rest);
    }
    chain.cuts.push(Cut { index: ctx.index, epoch, receipts: chain.receipts });
    chain.cuts.drain(..chain.cuts.len().saturating_sub(CUTS_MAX));
    state.blocks.set_chain(chain);
    state.blocks.rows.insert(row.header.number, row);
}

fn forget(state: &mut State) {
    if let Some(old) = state.blocks.newest().checked_sub(BLOCKS_KEPT) {
        state.blocks.rows.remove(&old);
    }
    let kept = state.blocks().next().map_or(0, |row| row.first_receipt);
    let old: Vec<u64> = state.blocks.receipts.range(..kept).take(FORGOTTEN_MAX).map(|(number, _)| *number).collect();
    for number in old {
        state.blocks.receipts.remove(&number);
    }
}

/// Moves the open block on to a stage that is open, too.
pub(super) fn advance(state: &mut State, ctx: &mut Context, stage: BlockStage) {
    let Some(row) = state.blocks.rows.get_mut(&state.blocks.newest()) else { return };
    let before = std::mem::replace(&mut row.stage, stage);
    let writers: Vec<_> = row.seats.iter().flatten().map(|seat| seat.key).collect();
    writers.iter().for_each(|key| ctx.owed(MachineId::of_key(&state.cluster_id, key)));
    ctx.effect(Effect::Block { everybody: [before, stage].contains(&BlockStage::Tickets) });
}

/// Decides the open block: seats whose machines were right are paid, and the pay of the others stays the treasury's.
pub(super) fn decide(state: &mut State, ctx: &mut Context, stage: BlockStage) {
    advance(state, ctx, stage);
    let Some(row) = state.blocks().next_back().cloned() else { return };
    for seat in row.seats {
        match seat.filter(|seat| row.right().any(|statement| statement.key == seat.key)) {
            Some(seat) => {
                let machine = MachineId::of_key(&state.cluster_id, &seat.key);
                weights::pay_seat(state, ctx, machine, row.seat_pay());
            }
            None => weights::release(state, row.seat_pay()),
        }
    }
    let (number, hash) = (row.header.number, row.header.hash(&state.cluster_id));
    let first = row.right().next().map(|statement| MachineId::of_key(&state.cluster_id, &statement.key));
    let Some(chain) = state.blocks.chain_mut() else { return };
    // Coordinators that could not attest these entries now will not be able to later.
    if matches!(stage, BlockStage::Written | BlockStage::Unattested) {
        chain.cuts.retain(|cut| cut.index >= row.header.through);
    }
    match first {
        Some(machine) => {
            chain.parent = hash;
            ctx.event("block.written", machine, format!("Block {number} is written, first by machine {machine}."));
        }
        // Where no machine has a weight yet, nobody has missed anything.
        None if row.total_weight == 0 => {}
        None => ctx.event("block.missed", [0; 20], format!("Block {number} is {}.", stage.as_str())),
    }
}
