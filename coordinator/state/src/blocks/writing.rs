//! What writers and coordinators sign of a block, and who was right (protocol.md §6.3).
//!
//! The root at a block's end is public, so it proves no work. The roots in the middle of its epochs are not, until the coordinators say
//! their hash, and by then no statement is taken any more.

use super::{
    cutting::{advance, decide},
    weights,
};
use crate::{
    context::Context,
    ids::{Key, MachineId},
    outcome::Refusal,
    rows::{
        blocks::{BlockFindings, BlockRow, BlockStage, BlockVote, WriterStatement},
        nodes::Standing,
    },
    state::State,
};
use matrixai_protocol::{
    blocks::{self, BlockHeader},
    vrf,
};

impl BlockRow {
    /// Its header for whoever has found this.
    pub fn header_with(&self, findings: &BlockFindings) -> BlockHeader {
        BlockHeader { log: findings.log, root: findings.root, ..self.header }
    }

    /// The statements that say what a majority of the coordinators has found, and prove that their writers checked it.
    pub fn right(&self) -> impl Iterator<Item = &WriterStatement> {
        self.statements.iter().filter(|statement| {
            let checked = self.findings.map(|findings| blocks::proof_of_checking(&statement.key, &findings.secret));
            checked == Some(statement.checked)
                && statement.header == self.header
                && !self.doubled.contains(&statement.key)
        })
    }

    /// What the writer of a key has signed.
    pub fn statement_of(&self, key: &Key) -> Option<&WriterStatement> {
        self.statements.iter().find(|statement| statement.key == *key)
    }

    /// Whether the machine of a key has a seat, and the draw is signed.
    pub fn is_writer(&self, key: &Key) -> bool {
        let undrawn = [BlockStage::Seeding, BlockStage::Tickets, BlockStage::Drawing, BlockStage::Undrawn];
        !undrawn.contains(&self.stage) && self.seats.iter().flatten().any(|seat| seat.key == *key)
    }
}

/// Takes a writer's statement, or a second one as the proof that it has signed two blocks of one number.
pub(super) fn write(state: &mut State, ctx: &mut Context, statement: WriterStatement) -> Result<(), Refusal> {
    let WriterStatement { header, key, .. } = statement;
    let machine = MachineId::of_key(&state.cluster_id, &key);
    let row = state.block(header.number).ok_or(Refusal::BlockClosed)?;
    if !row.is_writer(&key) {
        return Err(Refusal::NotDrawn);
    }
    let signed = blocks::statement(&header.hash(&state.cluster_id), &statement.ticket, &statement.checked);
    if !blocks::is_signed(&key, &signed, &statement.signature) {
        return Err(Refusal::BadStatement);
    }
    if let Some(first) = row.statement_of(&key) {
        // After a restore numbers come again, with other draws.
        let of_this_draw = [first.header.alpha, header.alpha] == [row.header.alpha; 2];
        let in_time = ctx.now_ms.saturating_sub(row.ended_ms) < blocks::EQUIVOCATION_WINDOW_MS;
        let doubles = first.header != header && of_this_draw && in_time;
        if doubles && state.blocks.rows.get_mut(&header.number).is_some_and(|row| row.doubled.insert(key)) {
            let text = format!("Machine {machine} has signed two blocks of number {}.", header.number);
            ctx.event("block.doubled", machine, text);
            weights::burn_deposit(state, ctx, machine, "it has signed two blocks of one number");
        }
        return Ok(());
    }
    if row.stage != BlockStage::Writing {
        return Err(Refusal::BlockClosed);
    }
    vrf::verify(&key, &row.header.alpha, &statement.ticket).ok_or(Refusal::BadTicket)?;
    let row = state.blocks.rows.get_mut(&header.number).ok_or(Refusal::BlockClosed)?;
    row.statements.push(statement);
    ctx.owed(machine);
    if row.seats.iter().flatten().all(|seat| row.statement_of(&seat.key).is_some()) {
        advance(state, ctx, BlockStage::Attesting);
    }
    Ok(())
}

/// Takes what a voter has found. A written block takes the late ones, too: a receipt needs a majority of those who were handed over to.
pub(super) fn attest(state: &mut State, ctx: &mut Context, block: u64, vote: BlockVote) -> Result<(), Refusal> {
    let node = state.node(vote.node).filter(|node| node.standing == Standing::Voter).ok_or(Refusal::Forbidden)?;
    let takes = |row: &&BlockRow| matches!(row.stage, BlockStage::Attesting | BlockStage::Written);
    let row = state.block(block).filter(takes).ok_or(Refusal::BlockClosed)?;
    let (findings, header) = (vote.findings, row.header_with(&vote.findings));
    if !blocks::is_signed(&node.key, &header.hash(&state.cluster_id), &vote.signature) {
        return Err(Refusal::BadStatement);
    }
    if let Some(earlier) = row.votes.iter().find(|earlier| earlier.node == vote.node) {
        return if earlier.findings == findings { Ok(()) } else { Err(Refusal::AlreadyAttested) };
    }
    let agree = |node| node == vote.node || row.votes.iter().any(|of| of.node == node && of.findings == findings);
    let decides = row.findings.is_none() && state.voters().filter(|node| agree(node.id)).count() >= state.majority();
    let row = state.blocks.rows.get_mut(&block).ok_or(Refusal::BlockClosed)?;
    row.votes.push(vote);
    if !decides {
        return Ok(());
    }
    (row.header, row.findings) = (header, Some(findings));
    for statement in row.statements.iter().filter(|statement| statement.header != header) {
        let machine = MachineId::of_key(&state.cluster_id, &statement.key);
        let text = format!("Machine {machine} has found another block {block} than the coordinators.");
        ctx.event("block.disputed", machine, text);
    }
    let stage = if row.right().next().is_some() { BlockStage::Written } else { BlockStage::Unanswered };
    decide(state, ctx, stage);
    Ok(())
}
