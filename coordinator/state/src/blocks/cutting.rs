//! Block boundaries: the cut that ends a block when an epoch closes, and the settlement when a
//! block is decided.

use super::{policy, weights};
use crate::{
    context::Context,
    effect::Effect,
    ids::MachineId,
    job_rows::RetiredRows,
    money::Money,
    part::Part as _,
    records::append,
    rows::{
        blocks::{BlockRow, BlockStage, Cut, Timetable},
        time::BEATS_AFTER,
    },
    state::State,
};
use matrixai_proto::v1::RecordKind;
use matrixai_protocol::{
    blocks::BlockHeader,
    lottery::{SEAT_PARTS, SEATS},
    training::merkle_root,
};
use std::collections::BTreeSet;

/// The number of blocks that stay in the state with their receipts. This is about a week at the default
/// block length.
const BLOCKS_RETAINED: u64 = 1_024;
/// The number of block cuts that are retained. Coordinators hold a view of the state at each cut,
/// so older entries never get a block if none is written for a long time.
const CUTS_MAX: usize = 4;
/// The maximum number of receipts that are pruned when an epoch closes.
const PRUNED_MAX: usize = 4_096;
/// The minimum numbers of beacon rounds that coordinators get for signing and that writers get for
/// their work.
const SIGNING_BEATS_MIN: u64 = 10;
const WRITING_BEATS_MIN: u64 = 30;

impl Timetable {
    /// Computes the timetable of a block that is cut at beacon round `cut`. A long block is always
    /// decided before the next cut.
    fn of(cut: u64, block_beats: u64) -> Self {
        let (short, signing) = (block_beats / 16, (block_beats / 16).max(SIGNING_BEATS_MIN));
        let seed = cut.saturating_add(BEATS_AFTER);
        let shown = seed.saturating_add(short.max(2));
        let tickets = shown.saturating_add((short / 4).max(1));
        let drawing = tickets.saturating_add(signing);
        let next_cut = cut.saturating_add(block_beats);
        let writing =
            next_cut.saturating_sub(signing).max(drawing.saturating_add(WRITING_BEATS_MIN));
        Self { seed, shown, tickets, drawing, writing, attesting: writing.saturating_add(signing) }
    }
}

impl BlockRow {
    /// Returns the amount that each writer's seat is paid for a correct statement.
    pub fn seat_pay(&self) -> Money {
        self.reward.part(1, SEAT_PARTS)
    }

    /// Returns the total pay for all the seats of a block's writers, the elected machines that
    /// check and sign it.
    pub(super) fn seats_pay(&self) -> Money {
        self.seat_pay().times(SEATS as u64).expect("the seats' pay is a part of the reward")
    }
}

/// Handles the close of an epoch, whose emission is already in the treasury. Cuts a block if one is
/// due.
pub(crate) fn epoch_closed(state: &mut State, ctx: &mut Context, epoch: u64) {
    if !state.has_blocks() {
        return;
    }
    let (share, epochs, busy) =
        (policy::share_of(state, epoch), state.block_epochs(), state.open_block().is_some());
    let Some(chain) = state.blocks.chain_mut() else { return };
    for sum in [&mut chain.pot, &mut chain.promised] {
        *sum = sum.checked_add(share).expect("no more is promised than was emitted");
    }
    let over = |last: &Cut| epoch >= last.epoch.saturating_add(epochs) && last.index < ctx.index;
    if !busy && chain.cuts.last().is_some_and(over) {
        cut(state, ctx, epoch);
    }
    prune(state, ctx);
}

/// Ends a block at the current log entry, fixes the weights, and pays all machines in proportion to
/// them.
fn cut(state: &mut State, ctx: &mut Context, epoch: u64) {
    let block_beats = state.block_epochs().saturating_mul(state.genesis.epoch_beats.into());
    let Some(mut chain) = state.blocks.chain().cloned() else { return };
    let first = chain.cuts.first().copied().unwrap_or_default();
    let leaves: Vec<_> =
        state.blocks.receipts.range(first.receipts..).map(|(_, (_, leaf))| *leaf).collect();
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
        present: std::mem::take(&mut chain.contributors),
        signed: BTreeSet::new(),
        seats: [None; SEATS],
        statements: Vec::new(),
        equivocators: BTreeSet::new(),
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

/// Moves the oldest block into a record. Its receipts are copied, because a later block has them too if
/// this one was not written.
fn prune(state: &mut State, ctx: &mut Context) {
    if let Some(old) = state.blocks.newest().checked_sub(BLOCKS_RETAINED)
        && let Some(row) = state.blocks.rows.remove(&old)
    {
        let mut rows = RetiredRows::default();
        let receipts = row.first_receipt..row.first_receipt.saturating_add(row.header.receipts);
        rows.many("receipts", state.blocks.receipts.range(receipts));
        rows.one("blocks", Some((old, row)));
        append::append(state, ctx, (RecordKind::Block, append::block_id(old)), None, rows);
    }
    let first_retained = state.blocks().next().map_or(0, |row| row.first_receipt);
    let old: Vec<u64> = state
        .blocks
        .receipts
        .range(..first_retained)
        .take(PRUNED_MAX)
        .map(|(number, _)| *number)
        .collect();
    for number in old {
        state.blocks.receipts.remove(&number);
    }
}

/// Moves the open block to the given stage and notifies its writers.
pub(super) fn advance(state: &mut State, ctx: &mut Context, stage: BlockStage) {
    let Some(row) = state.blocks.rows.get_mut(&state.blocks.newest()) else { return };
    let before = std::mem::replace(&mut row.stage, stage);
    let writers: Vec<_> = row.seats.iter().flatten().map(|seat| seat.key).collect();
    writers.iter().for_each(|key| ctx.notify_machine(MachineId::of_key(&state.cluster_id, key)));
    ctx.effect(Effect::Block { everybody: [before, stage].contains(&BlockStage::Tickets) });
}

/// Decides the open block. Seats with a correct statement are paid, and the pay of the others stays
/// in the treasury.
pub(super) fn decide(state: &mut State, ctx: &mut Context, stage: BlockStage) {
    advance(state, ctx, stage);
    let Some(row) = state.blocks().next_back().cloned() else { return };
    for seat in row.seats {
        match seat
            .filter(|seat| row.correct_statements().any(|statement| statement.key == seat.key))
        {
            Some(seat) => {
                let machine = MachineId::of_key(&state.cluster_id, &seat.key);
                weights::pay_seat(state, ctx, machine, row.seat_pay());
            }
            None => weights::release(state, row.seat_pay()),
        }
    }
    let (number, hash) = (row.header.number, row.header.hash(&state.cluster_id));
    let first = row
        .correct_statements()
        .next()
        .map(|statement| MachineId::of_key(&state.cluster_id, &statement.key));
    let Some(chain) = state.blocks.chain_mut() else { return };
    // Coordinators that could not attest these entries now will not be able to attest them later.
    if matches!(stage, BlockStage::Written | BlockStage::Unattested) {
        chain.cuts.retain(|cut| cut.index >= row.header.through);
    }
    match first {
        Some(machine) => {
            chain.parent = hash;
            ctx.event(
                "block.written",
                machine,
                format!("Block {number} was written; its first writer was machine {machine}."),
            );
        }
        // A block does not count as missed while no machine has a weight.
        None if row.total_weight == 0 => {}
        None => {
            ctx.event("block.missed", [0; 20], format!("Block {number} is {}.", stage.as_str()))
        }
    }
}
