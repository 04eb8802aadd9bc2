//! The reports that every node submits, whether or not it is the leader: epoch attestations,
//! inquiry findings and its rules version. Each is resent until the state records it.

use super::{
    ANNOUNCE_INTERVAL_MS, Action, Core, DriverAction, STATUS_SESSIONS_MAX, due,
    inquiries::InquiryStep, own::Subject,
};
use matrixai_proto::v1::{self, AnnounceRules, HeldSession, PeerStatus, command::Kind};
use matrixai_state::{
    ids::{NodeId, UnitId},
    nodes::NodeMembership,
    rules,
};

impl Core {
    /// Builds the status that is periodically broadcast to the other coordinators.
    pub(super) fn own_status(&mut self, now: u64) -> PeerStatus {
        let (beat, share) = self.beacon_rounds.own_share();
        let sessions_for_ms = self.liveness.broadcast_due(self.dispatch.len(), now);
        let limit = if sessions_for_ms.is_some() { STATUS_SESSIONS_MAX } else { 0 };
        let sessions = self.dispatch.measured_sessions().take(limit);
        let sessions = sessions
            .map(|(machine, round_trip_us)| HeldSession {
                machine: machine.0.to_vec(),
                round_trip_us,
            })
            .collect();
        let sessions_for_ms = sessions_for_ms.unwrap_or(0);
        PeerStatus {
            clock_ms: self.wall_ms,
            beat,
            share,
            sessions,
            sessions_for_ms,
            rules: rules::NEWEST,
        }
    }

    pub(super) fn attest(&mut self, now: u64, actions: &mut Vec<Action>) {
        let Some(attestation) = self.roots.due(&self.state, now) else { return };
        self.submit_own(
            Subject::Root(attestation.epoch),
            Kind::AttestRoot(attestation),
            now,
            actions,
        );
    }

    /// Starts due inquiries, and reports their findings until the state records them.
    pub(super) fn inquire(&mut self, now: u64, actions: &mut Vec<Action>) {
        for step in self.inquiries.next(&self.state, now) {
            match step {
                InquiryStep::Recompute(case) => {
                    actions.push(Action::Driver(DriverAction::Inquire(case)))
                }
                InquiryStep::Report(finding) => {
                    let unit = UnitId(finding.unit.as_slice().try_into().unwrap_or_default());
                    self.submit_own(
                        Subject::Unit(unit),
                        Kind::ReportFinding(finding),
                        now,
                        actions,
                    );
                }
            }
        }
    }

    pub(super) fn submit_block_commands(&mut self, now: u64, actions: &mut Vec<Action>) {
        for (subject, kind) in self.blocks.due(&self.state, self.own.signer(), now) {
            self.submit_own(subject, kind, now, actions);
        }
    }

    /// Announces the rules version that this coordinator supports, until the state records it.
    pub(super) fn announce(&mut self, now: u64, actions: &mut Vec<Action>) {
        let known =
            self.state.node(NodeId(self.me)).filter(|row| row.status != NodeMembership::Removed);
        if known.is_none_or(|row| row.rules_version == self.rules)
            || !due(self.announced_at, ANNOUNCE_INTERVAL_MS, now)
        {
            return;
        }
        self.announced_at = Some(now);
        self.submit_own(
            Subject::Rules,
            Kind::AnnounceRules(AnnounceRules { version: self.rules }),
            now,
            actions,
        );
    }

    /// Submits one of this node's own commands: directly on the leader, and otherwise by forwarding
    /// it to the leader.
    fn submit_own(&mut self, subject: Subject, kind: Kind, now: u64, actions: &mut Vec<Action>) {
        let Some(stamp) = self.clock.stamp() else { return };
        let command = v1::Command { kind: Some(kind) };
        if self.is_leader() {
            self.own.queue(subject, command, now);
        } else if self.leader != 0 {
            actions.push(Action::Relay(self.own.seal(vec![command], stamp)));
        }
    }
}
