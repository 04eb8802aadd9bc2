//! What this node says of its own accord, leading or not: roots of epochs, findings about units, the rules of its build. Each is
//! said again until the state has it.

use super::{ANNOUNCE_EVERY_MS, Action, Core, Errand, STATUS_SESSIONS_MAX, due, inquiries::Step, own::Subject};
use matrixai_proto::v1::{self, AnnounceRules, HeldSession, PeerStatus, command::Kind};
use matrixai_state::{
    ids::{NodeId, UnitId},
    nodes::NodeMembership,
    rules,
};

impl Core {
    /// What the other coordinators are told now and then.
    pub(super) fn own_status(&mut self, now: u64) -> PeerStatus {
        let (beat, share) = self.beats.own_share();
        let sessions_for_ms = self.liveness.tell(self.dispatch.len(), now);
        let most = if sessions_for_ms.is_some() { STATUS_SESSIONS_MAX } else { 0 };
        let sessions = self.dispatch.measured_sessions().take(most);
        let sessions = sessions
            .map(|(machine, round_trip_us)| HeldSession { machine: machine.0.to_vec(), round_trip_us })
            .collect();
        let sessions_for_ms = sessions_for_ms.unwrap_or(0);
        PeerStatus { clock_ms: self.wall_ms, beat, share, sessions, sessions_for_ms, rules: rules::NEWEST }
    }

    pub(super) fn attest(&mut self, now: u64, actions: &mut Vec<Action>) {
        let Some(attestation) = self.roots.due(&self.state, now) else { return };
        self.tell_leader(Subject::Root(attestation.epoch), Kind::AttestRoot(attestation), now, actions);
    }

    /// Looks into units, and reports what was found until the state has it.
    pub(super) fn inquire(&mut self, now: u64, actions: &mut Vec<Action>) {
        for step in self.inquiries.next(&self.state, now) {
            match step {
                Step::Look(case) => actions.push(Action::Errand(Errand::Inquire(case))),
                Step::Report(finding) => {
                    let unit = UnitId(finding.unit.as_slice().try_into().unwrap_or_default());
                    self.tell_leader(Subject::Unit(unit), Kind::ReportFinding(finding), now, actions);
                }
            }
        }
    }

    pub(super) fn mind_blocks(&mut self, now: u64, actions: &mut Vec<Action>) {
        for (subject, kind) in self.blocks.due(&self.state, self.own.signer(), now) {
            self.tell_leader(subject, kind, now, actions);
        }
    }

    /// Announces the rules that this coordinator applies, until the state has it.
    pub(super) fn announce(&mut self, now: u64, actions: &mut Vec<Action>) {
        let known = self.state.node(NodeId(self.me)).filter(|row| row.status != NodeMembership::Removed);
        if known.is_none_or(|row| row.rules_version == self.rules) || !due(self.announced_at, ANNOUNCE_EVERY_MS, now) {
            return;
        }
        self.announced_at = Some(now);
        self.tell_leader(Subject::Rules, Kind::AnnounceRules(AnnounceRules { version: self.rules }), now, actions);
    }

    /// Has one of this node's own commands applied, wherever the leader is.
    fn tell_leader(&mut self, subject: Subject, kind: Kind, now: u64, actions: &mut Vec<Action>) {
        let Some(stamp) = self.clock.stamp() else { return };
        let command = v1::Command { kind: Some(kind) };
        if self.leads() {
            self.own.queue(subject, command, now);
        } else if self.leader != 0 {
            actions.push(Action::Relay(self.own.seal(vec![command], stamp)));
        }
    }
}
