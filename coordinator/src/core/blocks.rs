//! A coordinator's part in blocks (protocol.md §6): tickets that it was shown, its signature on draws, what it has found of blocks, and
//! handovers. Each is said again until the state has it.

use super::own::Subject;
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use matrixai_protocol::lottery::{Contender, SEATS};
use matrixai_state::{
    State,
    blocks::{BlockFindings, BlockRow, BlockStage},
    ids::{MachineId, NodeId},
};
use std::collections::BTreeMap;

/// Time after which what did not arrive is said again.
const AGAIN_MS: u64 = 1_000;
/// Blocks whose findings are kept.
const FINDINGS_KEPT: usize = 4;

/// A ticket that a machine has shown this coordinator, and [`State::ticket`] has found good.
#[derive(Debug, Clone)]
pub struct ShownTicket {
    pub ticket: v1::EnterTicket,
    /// In each race for which it is promising.
    pub runners: [Option<Contender>; SEATS],
}

#[derive(Debug)]
pub(super) struct Blocks {
    me: NodeId,
    /// The best ticket that was shown for each seat, of the newest block for which any was.
    shown: [Option<(Contender, v1::EnterTicket)>; SEATS],
    findings: BTreeMap<u64, BlockFindings>,
    said_at: BTreeMap<Subject, u64>,
}

impl Blocks {
    pub(super) fn new(me: u64) -> Self {
        Self { me: NodeId(me), shown: Default::default(), findings: BTreeMap::new(), said_at: BTreeMap::new() }
    }

    /// Notes a ticket, unless it comes too late to be entered: that would spoil the draw at no cost to anybody but the winners.
    pub(super) fn shown(&mut self, state: &State, ShownTicket { ticket, runners }: ShownTicket) {
        if state.block(ticket.block).is_none_or(|row| state.beacon().0 >= row.times.shown) {
            return;
        }
        for (best, runner) in self.shown.iter_mut().zip(runners) {
            let other = best.as_ref().filter(|(_, other)| other.block >= ticket.block);
            if let Some(runner) = runner.filter(|runner| other.is_none_or(|(other, _)| runner.beats(other))) {
                *best = Some((runner, ticket.clone()));
            }
        }
    }

    /// This coordinator has followed all entries of a block.
    pub(super) fn found(&mut self, block: u64, findings: BlockFindings) {
        self.findings.insert(block, findings);
        while self.findings.len() > FINDINGS_KEPT {
            self.findings.pop_first();
        }
    }

    /// What the log lacks of this coordinator, and was not said just now.
    pub(super) fn due(&mut self, state: &State, signer: &Signer, now: u64) -> Vec<(Subject, Kind)> {
        self.said_at.retain(|_, at| now.saturating_sub(*at) < AGAIN_MS);
        let mut due = self.draw(state);
        if state.voters().any(|node| node.id == self.me) {
            due.extend(self.findings.iter().filter_map(|(block, of)| self.vote(state, signer, *block, of)));
        }
        if let Some(hash) = state.handover_to_sign(&signer.public_key()) {
            let signature = signer.sign_raw(&hash).to_vec();
            due.push((Subject::Handover, Kind::SignHandover(v1::SignHandover { signature })));
        }
        due.retain(|(subject, _)| !self.said_at.contains_key(subject) && self.said_at.insert(*subject, now).is_none());
        due
    }

    /// Tickets that are better than the log's; once those are over, the signature on the draw if there are none.
    fn draw(&self, state: &State) -> Vec<(Subject, Kind)> {
        let Some(row) = state.open_block() else { return Vec::new() };
        let block = row.header.number;
        let mut lacking = self.lacking(state, row);
        if row.stage == BlockStage::Tickets {
            let enter = |(machine, ticket): (_, &v1::EnterTicket)| {
                (Subject::Ticket(machine), Kind::EnterTicket(ticket.clone()))
            };
            return lacking.map(enter).collect();
        }
        let asked = !row.signed.contains(&self.me) && state.present(row).any(|node| node == self.me);
        if row.stage != BlockStage::Drawing || !asked || lacking.next().is_some() {
            return Vec::new();
        }
        let writers = row.header.writers.map(Vec::from).to_vec();
        vec![(Subject::Draw(block), Kind::SignDraw(v1::SignDraw { block, writers }))]
    }

    /// One whose machine has left since cannot be entered, and counts for nothing.
    fn lacking<'a>(
        &'a self,
        state: &'a State,
        row: &'a BlockRow,
    ) -> impl Iterator<Item = (MachineId, &'a v1::EnterTicket)> {
        self.shown.iter().enumerate().filter_map(|(seat, shown)| {
            let (runner, ticket) = shown.as_ref().filter(|(_, ticket)| ticket.block == row.header.number)?;
            let machine = MachineId::of_key(state.cluster_id(), &runner.key);
            (row.is_improved_by(seat, runner) && state.ticket_weight(machine).is_some()).then_some((machine, ticket))
        })
    }

    /// The secret leaves this coordinator only when no writer's statement is taken any more.
    fn vote(&self, state: &State, signer: &Signer, block: u64, findings: &BlockFindings) -> Option<(Subject, Kind)> {
        let row = state.block(block).filter(|row| matches!(row.stage, BlockStage::Attesting | BlockStage::Written))?;
        if row.votes.iter().any(|vote| vote.node == self.me) {
            return None;
        }
        let signature = signer.sign_raw(&row.header_with(findings).hash(state.cluster_id())).to_vec();
        let [log, root, secret] = [findings.log, findings.root, findings.secret].map(Vec::from);
        Some((Subject::Block(block), Kind::AttestBlock(v1::AttestBlock { block, log, root, secret, signature })))
    }
}
