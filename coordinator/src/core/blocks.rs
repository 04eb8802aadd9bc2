//! A coordinator's role in block production (protocol.md §6): entering the election tickets that it
//! receives, and signing elections, blocks and handovers. Each command is resent until the state
//! records it.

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

/// The delay before a command that has not reached the log is resent.
const RESEND_MS: u64 = 1_000;
/// The number of recent blocks whose computed hashes are retained.
const FINDINGS_KEPT: usize = 4;

/// A block writer election ticket that a machine has presented and that [`State::ticket`] has
/// validated.
#[derive(Debug, Clone)]
pub struct PresentedTicket {
    pub ticket: v1::EnterTicket,
    /// The election ticket's candidacy for each of the block writer seats that it could win.
    pub runners: [Option<Contender>; SEATS],
}

#[derive(Debug)]
pub(super) struct BlockDuties {
    me: NodeId,
    /// The best ticket presented for each seat, for the newest block that has any.
    shown: [Option<(Contender, v1::EnterTicket)>; SEATS],
    findings: BTreeMap<u64, BlockFindings>,
    sent_at: BTreeMap<Subject, u64>,
}

impl BlockDuties {
    pub(super) fn new(me: u64) -> Self {
        Self {
            me: NodeId(me),
            shown: Default::default(),
            findings: BTreeMap::new(),
            sent_at: BTreeMap::new(),
        }
    }

    /// Records a ticket, unless it arrives too late to be entered. A late ticket would void the
    /// election, at a cost only to the winners.
    pub(super) fn shown(
        &mut self,
        state: &State,
        PresentedTicket { ticket, runners }: PresentedTicket,
    ) {
        if state.block(ticket.block).is_none_or(|row| state.beacon().0 >= row.times.shown) {
            return;
        }
        for (best, runner) in self.shown.iter_mut().zip(runners) {
            let other = best.as_ref().filter(|(_, other)| other.block >= ticket.block);
            if let Some(runner) =
                runner.filter(|runner| other.is_none_or(|(other, _)| runner.beats(other)))
            {
                *best = Some((runner, ticket.clone()));
            }
        }
    }

    /// Records the hashes that this coordinator computed for a complete block.
    pub(super) fn record_findings(&mut self, block: u64, findings: BlockFindings) {
        self.findings.insert(block, findings);
        while self.findings.len() > FINDINGS_KEPT {
            self.findings.pop_first();
        }
    }

    /// Returns this coordinator's commands that the log lacks and that were not sent recently.
    pub(super) fn due(&mut self, state: &State, signer: &Signer, now: u64) -> Vec<(Subject, Kind)> {
        self.sent_at.retain(|_, at| now.saturating_sub(*at) < RESEND_MS);
        let mut due = self.election_commands(state);
        if state.voters().any(|node| node.id == self.me) {
            due.extend(
                self.findings.iter().filter_map(|(block, of)| self.vote(state, signer, *block, of)),
            );
        }
        if let Some(hash) = state.handover_to_sign(&signer.public_key()) {
            let signature = signer.sign_raw(&hash).to_vec();
            due.push((Subject::Handover, Kind::SignHandover(v1::SignHandover { signature })));
        }
        due.retain(|(subject, _)| {
            !self.sent_at.contains_key(subject) && self.sent_at.insert(*subject, now).is_none()
        });
        due
    }

    /// Returns the tickets that beat those in the log. After the ticket stage, returns this node's
    /// signature on the election if no better ticket is missing.
    fn election_commands(&self, state: &State) -> Vec<(Subject, Kind)> {
        let Some(row) = state.open_block() else { return Vec::new() };
        let block = row.header.number;
        let mut missing_tickets = self.missing_tickets(state, row);
        if row.stage == BlockStage::Tickets {
            let enter = |(machine, ticket): (_, &v1::EnterTicket)| {
                (Subject::Ticket(machine), Kind::EnterTicket(ticket.clone()))
            };
            return missing_tickets.map(enter).collect();
        }
        let asked =
            !row.signed.contains(&self.me) && state.present(row).any(|node| node == self.me);
        if row.stage != BlockStage::Drawing || !asked || missing_tickets.next().is_some() {
            return Vec::new();
        }
        let writers = row.header.writers.map(Vec::from).to_vec();
        vec![(Subject::Election(block), Kind::SignDraw(v1::SignDraw { block, writers }))]
    }

    /// Returns the presented tickets that beat those in the log. A ticket whose machine has since
    /// left cannot be entered and is ignored.
    fn missing_tickets<'a>(
        &'a self,
        state: &'a State,
        row: &'a BlockRow,
    ) -> impl Iterator<Item = (MachineId, &'a v1::EnterTicket)> {
        self.shown.iter().enumerate().filter_map(|(seat, shown)| {
            let (runner, ticket) =
                shown.as_ref().filter(|(_, ticket)| ticket.block == row.header.number)?;
            let machine = MachineId::of_key(state.cluster_id(), &runner.key);
            (row.is_improved_by(seat, runner) && state.ticket_weight(machine).is_some())
                .then_some((machine, ticket))
        })
    }

    /// Builds this node's attestation of a block. It reveals the block's secret, so it is sent only
    /// after writers' statements are no longer accepted.
    fn vote(
        &self,
        state: &State,
        signer: &Signer,
        block: u64,
        findings: &BlockFindings,
    ) -> Option<(Subject, Kind)> {
        let row = state
            .block(block)
            .filter(|row| matches!(row.stage, BlockStage::Attesting | BlockStage::Written))?;
        if row.votes.iter().any(|vote| vote.node == self.me) {
            return None;
        }
        let signature =
            signer.sign_raw(&row.header_with(findings).hash(state.cluster_id())).to_vec();
        let [log, root, secret] = [findings.log, findings.root, findings.secret].map(Vec::from);
        Some((
            Subject::Block(block),
            Kind::AttestBlock(v1::AttestBlock { block, log, root, secret, signature }),
        ))
    }
}
