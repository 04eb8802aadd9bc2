//! Exchanges reports with all members, derives the commit index and the certified index from them, and
//! signs this node's share of each certificate.

use super::{Gate, Node};
use crate::{
    gate::{
        Committee, Position, Rule,
        messages::{Chain, Justification, Report, Signature, Signed, TermProof},
        statements::Statement,
    },
    output::{Message, Output},
    storage::{Batch, LogStore, SnapshotMeta},
    wire,
};
use prost::Message as _;
use raft::StateRole;

/// The interval at which a report is repeated, in ticks.
const REPORT_TICKS: u64 = 8;
/// The minimum interval between the snapshots that a leader can demand of a voter, in ticks.
const DEMANDED_SNAPSHOT_TICKS: u64 = 100;

impl<S: LogStore> Node<S> {
    /// Brings the gate up to date after a call of raft-rs. It seals new entries, and replaces the commit
    /// index that raft-rs has computed with the one that the reports prove.
    pub(in crate::node) fn after_raft(&mut self) {
        self.with_gate(|node, gate| {
            node.seal_entries(gate);
            if gate.enforced().is_none() || gate.skips(Rule::Commits) {
                gate.committed = gate.committed.max(node.committed_index());
            }
            if gate.enforced().is_some() {
                node.count_reports(gate);
                node.withhold_unsealed_entries(gate);
                node.raw.raft.raft_log.committed = gate.committed;
                // The followers no longer learn the commit index from their leader.
                node.raw.skip_bcast_commit(!gate.skips(Rule::Commits));
            }
        });
    }

    pub(in crate::node) fn tick_gate(&mut self) {
        self.with_gate(|node, gate| {
            gate.suspicion.tick(node.hears_leader());
            if gate.enforced().is_some() {
                let is_periodic = gate.suspicion.now % REPORT_TICKS == 0;
                (gate.is_report_due, gate.shares_certificate) =
                    (gate.is_report_due || is_periodic, gate.shares_certificate || is_periodic);
                node.lower_snapshot_request(gate);
                node.count_complaint(gate, node.config.id, gate.suspicion.complaint());
            }
        });
        if self.lacks_election() {
            self.step_down();
        }
    }

    /// Returns whether this node leads, or has heard from its leader within the longest election timeout. A distrusted
    /// node never starts an election, so raft-rs would remember its last leader for ever.
    fn hears_leader(&self) -> bool {
        let raft = &self.raw.raft;
        raft.leader_id != raft::INVALID_ID && raft.election_elapsed <= 2 * raft.election_timeout()
    }

    /// Returns whether this node was elected before the chain began, and has since certified its first
    /// barrier. Its votes were unsigned, so a node that joins later could never verify that it leads.
    fn lacks_election(&self) -> bool {
        let (Some(gate), raft) = (self.gate.as_deref(), &self.raw.raft) else { return false };
        let proof = gate.record.term.as_ref().filter(|proof| proof.term == raft.term);
        raft.state == StateRole::Leader
            && gate.enforced().is_some_and(|chain| gate.record.certified >= chain.start)
            && proof.and_then(TermProof::leader) != Some(self.config.id)
    }

    /// Counts another member's report.
    pub(in crate::node) fn step_report(&mut self, from: u64, report: Report) {
        self.with_gate(|node, gate| {
            let Some(chain) = &gate.record.chain else { return };
            let is_member = |of: &Committee| of.voters.contains_key(&from);
            if !is_member(&chain.committee) && !chain.previous.as_ref().is_some_and(is_member) {
                return;
            }
            let members = chain.committee.voters.len();
            let is_own = |of: &Signed| of.by.voter == from && is_small(of);
            let by = Signature { voter: from, bytes: Vec::new() };
            let stored = report.stored.map(|position| Signed { position, by }).filter(is_own);
            if let Some(stored) = stored.filter(|of| gate.stored.is_new(from, &of.position)) {
                gate.stored.add(stored);
            }
            let forwarded = report.certificate.into_iter().filter(is_small).take(2 * members);
            for share in report.finality.filter(is_own).into_iter().chain(forwarded) {
                node.count_final(gate, share);
            }
            gate.vouchers.extend(report.voucher.filter(is_own).map(|voucher| (from, voucher)));
            let now = gate.suspicion.now;
            let is_welcome = |(index, at): (u64, u64)| {
                index != report.snapshot_at
                    && (now - at >= DEMANDED_SNAPSHOT_TICKS || index > gate.record.certified)
            };
            if report.snapshot_at > 0
                && from == node.raw.raft.leader_id
                && gate.snapshot_request.is_none_or(is_welcome)
            {
                (gate.snapshot_request, gate.snapshot_due) =
                    (Some((report.snapshot_at, now)), Some(report.snapshot_at));
            }
            if node.raw.raft.state == StateRole::Leader
                && report.refused_snapshot == node.latest_snapshot_index().max(1)
            {
                node.request_snapshots(gate);
            }
            for evidence in report.evidence.into_iter().take(members) {
                node.keep_evidence(gate, evidence);
            }
            node.count_complaint(
                gate,
                from,
                Some(report.complaint).filter(|accused| *accused != 0),
            );
        });
        self.after_raft();
    }

    fn count_complaint(&mut self, gate: &mut Gate, by: u64, accused: Option<u64>) {
        let chain = gate.record.chain.as_ref().filter(|_| !gate.skips(Rule::Complaints));
        if let Some((chain, accused)) = chain.zip(accused)
            && gate.suspicion.record_complaint(by, accused, &chain.committee)
        {
            self.distrust(gate, accused, "other coordinators complain that it omits commands");
        }
    }

    /// Counts a share of a certificate, if it is valid and can still matter.
    pub(super) fn count_final(&self, gate: &mut Gate, share: Signed) {
        let (Some(chain), index) = (&gate.record.chain, share.position.index) else { return };
        // A barrier needs the signatures on the last entry, even if that is already certified.
        let matters = index > gate.record.certified || index == self.last_index();
        let is_signed =
            |of: &Committee| gate.notary().verify(of, Statement::Final(&share.position), &share.by);
        if matters
            && gate.finals.is_new(share.by.voter, &share.position)
            && (is_signed(&chain.committee) || chain.previous.as_ref().is_some_and(is_signed))
        {
            gate.finals.add(share);
        }
    }

    fn count_reports(&self, gate: &mut Gate) {
        let (raft, me) = (&self.raw.raft, self.config.id);
        let (log, last) = (&raft.raft_log, self.last_index());
        // An entry of an earlier term may still be replaced although a quorum stores it (Ongaro, section 3.6.2).
        if log.term(log.persisted) == Ok(raft.term)
            && gate.reported.as_ref().is_none_or(|of| of.recency() != (raft.term, log.persisted))
            && let Some(Signed { position, .. }) = self.link(gate, log.persisted)
        {
            gate.stored.add(Signed {
                position: position.clone(),
                by: Signature { voter: me, bytes: Vec::new() },
            });
            (gate.reported, gate.is_report_due) = (Some(position), true);
        }
        let (mut stored, mut finals) =
            (std::mem::take(&mut gate.stored), std::mem::take(&mut gate.finals));
        stored.settle(last, |position| self.is_on_log(gate, position));
        finals.settle(last, |position| self.is_on_log(gate, position));
        (gate.stored, gate.finals) = (stored, finals);

        let Some(chain) = &gate.record.chain else { return };
        let is_pending = gate.record.certified < chain.barrier;
        let committees = || {
            std::iter::once(&chain.committee).chain(chain.previous.iter().filter(|_| is_pending))
        };
        let in_term =
            |term: u64| committees().map(|of| gate.stored.index(of.quorum(), of, Some(term))).min();
        let terms = gate.stored.reached().filter(|of| of.position.index > gate.committed);
        let by_storage = terms.filter_map(|of| in_term(of.position.term)).max().unwrap_or(0);
        // An honest voter signs only what is committed.
        let by_signatures =
            committees().map(|of| gate.finals.index(of.one_honest(), of, None)).max().unwrap_or(0);
        gate.committed = gate.committed.max(by_storage).max(by_signatures);

        let (certified, barrier) = (self.certified_by(gate), chain.barrier);
        let is_voter = committees().any(|of| of.voters.contains_key(&me));
        if certified > gate.record.certified {
            gate.record.certified = certified;
            gate.record.certificate = gate.finals.reached().cloned().collect();
            gate.certified_at = gate.suspicion.now;
            gate.suspicion.record_progress();
        }
        // A signature beyond a barrier tells a lagging node that the old committee has certified the barrier.
        let limit = if gate.record.certified < barrier { barrier } else { u64::MAX };
        let (index, signed) = (gate.committed.min(limit), gate.record.signed.as_ref());
        let is_extended = |of: &Position| {
            of.index < index && (of.index < log.first_index() || self.is_on_log(gate, of))
        };
        if is_voter
            && index > 0
            && signed.is_none_or(is_extended)
            && let Some(Signed { position, .. }) = self.link(gate, index)
        {
            if gate.skips(Rule::SyncBeforeSigning) {
                self.release_final(gate, position.clone());
            }
            gate.is_dirty |= !gate.skips(Rule::SyncBeforeSigning);
            gate.record.signed = Some(position);
        }
    }

    /// Returns the highest index that the signatures which this node holds certify.
    pub(super) fn certified_by(&self, gate: &Gate) -> u64 {
        let Some(chain @ Chain { committee, barrier, previous, .. }) = &gate.record.chain else {
            return 0;
        };
        let by = |committee: &Committee| gate.finals.index(committee.quorum(), committee, None);
        match previous {
            Some(_) if by(committee) == *barrier && chain.has_shrunk() => *barrier,
            Some(previous) if by(committee) <= *barrier => by(previous).min(*barrier),
            _ => by(committee),
        }
    }

    /// Adds the gate's record to the write with this number, if anything in it has changed.
    pub(in crate::node) fn stage_gate(&mut self, number: u64, batch: &mut Batch) {
        self.with_gate(|node, gate| {
            if let Some(boundary) = batch.compact.filter(|_| gate.record.chain.is_some()) {
                (gate.record.base, gate.is_dirty) = (node.link(gate, boundary.index), true);
                gate.elections = gate.elections.split_off(&boundary.term);
            }
            if !std::mem::take(&mut gate.is_dirty) {
                return;
            }
            batch.gate_record = Some(gate.record.encode_to_vec());
            let newest = gate
                .syncing
                .back()
                .map(|(_, of)| of)
                .or(gate.finality.as_ref().map(|of| &of.position));
            if let Some(signed) =
                gate.record.signed.as_ref().filter(|signed| newest != Some(signed))
            {
                gate.syncing.push_back((number, signed.clone()));
            }
        });
    }

    /// Releases the share of a certificate whose record the write with this number has made durable.
    pub(in crate::node) fn gate_written(&mut self, number: u64) {
        self.with_gate(|node, gate| {
            let durable = gate.syncing.partition_point(|(write, _)| *write <= number);
            let newest = gate.syncing.drain(..durable).next_back();
            if let Some((_, position)) = newest {
                node.release_final(gate, position);
            }
        });
        self.after_raft();
    }

    fn release_final(&self, gate: &mut Gate, position: Position) {
        let share = Signed {
            by: gate.notary().sign(self.config.id, Statement::Final(&position)),
            position,
        };
        gate.finals.add(share.clone());
        (gate.finality, gate.is_report_due) = (Some(share), true);
    }

    /// Signs a snapshot that the caller has taken, so that a leader can offer the same one.
    pub(in crate::node) fn vouch(&mut self, snapshot: &SnapshotMeta) {
        self.with_gate(|node, gate| {
            if let Some(anchor) = node.anchor(gate, snapshot) {
                // The certificate of a state from which this node may restart must outlive it too.
                gate.is_dirty = true;
                let by = gate.notary().sign(node.config.id, Statement::Snapshot(&anchor, snapshot));
                gate.vouchers.insert(by.voter, Signed { position: anchor.link.position, by });
                gate.is_report_due = true;
            }
            // A large snapshot takes long, and the other voters get the same time again.
            if let Some((_, at)) =
                gate.snapshot_request.as_mut().filter(|(index, _)| *index == snapshot.index)
            {
                *at = gate.suspicion.now;
            }
        });
    }

    /// Returns whether the gate lets raft-rs install the fetched snapshot at this index.
    pub(in crate::node) fn may_install(&mut self, index: u64) -> bool {
        let may_install = |node: &mut Self, gate: &mut Gate| match gate.record.offered.clone() {
            Some(anchor) => {
                anchor.link.position.index == index && !node.clashes(gate, &anchor.link)
            }
            None => gate.enforced().is_none(),
        };
        self.with_gate(may_install).unwrap_or(true)
    }

    /// Continues the chain from the snapshot at this index, if raft-rs has replaced the log with it.
    pub(in crate::node) fn note_installed(&mut self, index: u64) {
        self.with_gate(|node, gate| {
            let anchor = gate.record.offered.take();
            if node
                .raw
                .raft
                .raft_log
                .unstable
                .snapshot
                .as_ref()
                .is_none_or(|of| of.get_metadata().index != index)
            {
                return;
            }
            gate.is_dirty |= anchor.is_some() || gate.record.chain.is_some();
            (gate.record.base, gate.record.chain) = anchor
                .map(|of| (of.link, Chain { committee: of.committee, ..Chain::default() }))
                .unzip();
            (gate.committed, gate.elections_from) = (index, u64::MAX);
            gate.record.certified = if gate.record.chain.is_some() { index } else { 0 };
            gate.stored.truncate(0);
            gate.finals.truncate(0);
        });
        self.after_raft();
    }

    /// Completes a cycle's output, and sends this node's report if it has changed or is due again.
    pub(in crate::node) fn finish_gate_cycle(
        &mut self,
        output: &mut Output,
        send: &mut dyn FnMut(Vec<Message>),
    ) {
        self.with_gate(|node, gate| {
            let Some(chain) = gate.enforced().cloned() else {
                return (gate.is_report_due, gate.snapshot_due) = (false, None);
            };
            // A leader could answer a read with an old index, but it cannot hide the other voters' signatures.
            let floor = gate.finals.announced(&chain.committee);
            output.reads.iter_mut().for_each(|(_, index)| *index = floor.max(*index));
            if std::mem::take(&mut output.snapshot_wanted) {
                node.request_snapshots(gate);
            }
            output.snapshot_due = gate.snapshot_due.take();
            if !std::mem::take(&mut gate.is_report_due) {
                return;
            }
            let (me, leads) = (node.config.id, node.raw.raft.state == StateRole::Leader);
            let report = Report {
                stored: gate.reported.clone(),
                finality: gate.finality.clone(),
                complaint: gate.suspicion.complaint().unwrap_or(0),
                voucher: gate.vouchers.get(&me).cloned(),
                snapshot_at: gate.snapshot_request.filter(|_| leads).map_or(0, |(index, _)| index),
                refused_snapshot: gate.refused_snapshot.take().unwrap_or(0),
                evidence: gate.record.evidence.clone(),
                certificate: if std::mem::take(&mut gate.shares_certificate) {
                    gate.record.certificate.clone()
                } else {
                    Vec::new()
                },
            };
            let report =
                Justification { report: Some(report), ..Justification::default() }.encode_to_vec();
            let mut members = node.members.ids();
            members.extend(
                chain.committee.voters.keys().filter(|voter| !node.members.contains(**voter)),
            );
            let others = members.into_iter().filter(|to| *to != me);
            send(
                others
                    .map(|to| Message { to, bytes: wire::encode_report(me, to, &report) })
                    .collect(),
            );
        });
    }
}

/// Returns whether a statement is small enough to be kept without having been verified.
fn is_small(statement: &Signed) -> bool {
    statement.position.hash.len() + statement.by.bytes.len() <= 128
}
