//! The statements that writers and coordinators sign about a block, and the decision which writers
//! were correct (protocol.md §6.3).
//!
//! The state root at the end of a block is public, so it proves no work. The roots in the middle of
//! its epochs stay secret until the coordinators publish their hash, and by then statements are no
//! longer accepted.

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
        nodes::NodeMembership,
    },
    state::State,
};
use matrixai_protocol::{
    blocks::{self, BlockHeader},
    vrf,
};

impl BlockRow {
    /// Returns the block's header, completed with the hashes that were computed from its log
    /// entries (`findings`).
    pub fn header_with(&self, findings: &BlockFindings) -> BlockHeader {
        BlockHeader { log: findings.log, root: findings.root, ..self.header }
    }

    /// Returns the statements that match the findings of a majority of the coordinators and prove
    /// that their writers checked the block.
    pub fn correct_statements(&self) -> impl Iterator<Item = &WriterStatement> {
        self.statements.iter().filter(|statement| {
            let checked = self
                .findings
                .map(|findings| blocks::proof_of_checking(&statement.key, &findings.secret));
            checked == Some(statement.checked)
                && statement.header == self.header
                && !self.equivocators.contains(&statement.key)
        })
    }

    /// Returns the statement that the writer with this key has signed.
    pub fn statement_of(&self, key: &Key) -> Option<&WriterStatement> {
        self.statements.iter().find(|statement| statement.key == *key)
    }

    /// Returns whether the machine with this key has a seat and the election has been signed.
    pub fn is_writer(&self, key: &Key) -> bool {
        let undrawn =
            [BlockStage::Seeding, BlockStage::Tickets, BlockStage::Drawing, BlockStage::Undrawn];
        !undrawn.contains(&self.stage) && self.seats.iter().flatten().any(|seat| seat.key == *key)
    }
}

/// Records a writer's statement. A second, different statement is proof that the writer signed two
/// blocks with the same number (equivocation).
pub(super) fn write(
    state: &mut State,
    ctx: &mut Context,
    statement: WriterStatement,
) -> Result<(), Refusal> {
    let WriterStatement { header, key, .. } = statement;
    let machine = MachineId::of_key(&state.cluster_id, &key);
    let row = state.block(header.number).ok_or(Refusal::BlockClosed)?;
    if !row.is_writer(&key) {
        return Err(Refusal::NotDrawn);
    }
    let signed =
        blocks::statement(&header.hash(&state.cluster_id), &statement.ticket, &statement.checked);
    if !blocks::is_signed(&key, &signed, &statement.signature) {
        return Err(Refusal::BadStatement);
    }
    if let Some(first) = row.statement_of(&key) {
        // After the cluster is restored from a snapshot, block numbers repeat, but with different
        // elections of block writers.
        let same_election = [first.header.alpha, header.alpha] == [row.header.alpha; 2];
        let in_time = ctx.now_ms.saturating_sub(row.ended_ms) < blocks::EQUIVOCATION_WINDOW_MS;
        let equivocates = first.header != header && same_election && in_time;
        if equivocates
            && state
                .blocks
                .rows
                .get_mut(&header.number)
                .is_some_and(|row| row.equivocators.insert(key))
        {
            let text = format!(
                "Machine {machine} signed two different blocks with number {}.",
                header.number
            );
            ctx.event("block.doubled", machine, text);
            weights::burn_deposit(
                state,
                ctx,
                machine,
                "it signed two different blocks with the same number",
            );
        }
        return Ok(());
    }
    if row.stage != BlockStage::Writing {
        return Err(Refusal::BlockClosed);
    }
    vrf::verify(&key, &row.header.alpha, &statement.ticket).ok_or(Refusal::BadTicket)?;
    let row = state.blocks.rows.get_mut(&header.number).ok_or(Refusal::BlockClosed)?;
    row.statements.push(statement);
    ctx.notify_machine(machine);
    if row.seats.iter().flatten().all(|seat| row.statement_of(&seat.key).is_some()) {
        advance(state, ctx, BlockStage::Attesting);
    }
    Ok(())
}

/// Records a voter's findings. A written block still accepts late votes, because a receipt proof
/// needs a majority of a coordinator set in the handover chain.
pub(super) fn attest(
    state: &mut State,
    ctx: &mut Context,
    block: u64,
    vote: BlockVote,
) -> Result<(), Refusal> {
    let node = state
        .node(vote.node)
        .filter(|node| node.status == NodeMembership::Voter)
        .ok_or(Refusal::Forbidden)?;
    let accepts_votes =
        |row: &&BlockRow| matches!(row.stage, BlockStage::Attesting | BlockStage::Written);
    let row = state.block(block).filter(accepts_votes).ok_or(Refusal::BlockClosed)?;
    let (findings, header) = (vote.findings, row.header_with(&vote.findings));
    if !blocks::is_signed(&node.key, &header.hash(&state.cluster_id), &vote.signature) {
        return Err(Refusal::BadStatement);
    }
    if let Some(earlier) = row.votes.iter().find(|earlier| earlier.node == vote.node) {
        return if earlier.findings == findings { Ok(()) } else { Err(Refusal::AlreadyAttested) };
    }
    let agree = |node| {
        node == vote.node || row.votes.iter().any(|of| of.node == node && of.findings == findings)
    };
    let decides = row.findings.is_none()
        && state.voters().filter(|node| agree(node.id)).count() >= state.majority();
    let row = state.blocks.rows.get_mut(&block).ok_or(Refusal::BlockClosed)?;
    row.votes.push(vote);
    if !decides {
        return Ok(());
    }
    (row.header, row.findings) = (header, Some(findings));
    for statement in row.statements.iter().filter(|statement| statement.header != header) {
        let machine = MachineId::of_key(&state.cluster_id, &statement.key);
        let text =
            format!("Machine {machine} computed a different block {block} than the coordinators.");
        ctx.event("block.disputed", machine, text);
    }
    let stage = if row.correct_statements().next().is_some() {
        BlockStage::Written
    } else {
        BlockStage::Unanswered
    };
    decide(state, ctx, stage);
    Ok(())
}
