//! The reports that every node submits, whether or not it is the leader: epoch attestations,
//! inquiry findings, observations of machines and its rules version. Each is resent until the state records it.

use super::{
    ANNOUNCE_INTERVAL_MS, Action, Core, DriverAction, due,
    inclusion::NOBODY,
    inquiries::InquiryStep,
    liveness,
    own::{COMMANDS_PER_ENVELOPE_MAX, Subject},
};
use crate::pending::PendingEnvelope;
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
        let sessions = self.liveness.next_list(|slice| self.dispatch.measured_sessions(slice), now);
        let sessions = sessions
            .into_iter()
            .map(|(machine, round_trip_us)| HeldSession {
                machine: machine.0.to_vec(),
                round_trip_us,
            })
            .collect();
        PeerStatus {
            clock_ms: self.wall_ms,
            beat,
            share,
            sessions,
            sessions_for_ms: liveness::validity_ms(self.dispatch.len()),
            rules: rules::NEWEST,
            overdue: self.inclusion.take_due(now),
        }
    }

    /// Refreshes the liveness of the local sessions in the next slice of machines, and reports those
    /// machines as online or lost. The leader reports alone, unless the cluster tolerates a dishonest
    /// coordinator.
    pub(super) fn check_machines(&mut self, now: u64, actions: &mut Vec<Action>) {
        let for_ms = liveness::validity_ms(self.liveness.len().max(self.dispatch.len()));
        let slice = self.liveness.next_slice(&self.state);
        for (machine, round_trip_us) in self.dispatch.measured_sessions(slice) {
            self.liveness.record_session(machine, round_trip_us, for_ms, now);
        }
        let is_shared = self.state.tolerates() > 0;
        let is_voter = || self.state.voters().any(|row| row.id.0 == self.me);
        let is_waiting = is_shared && !self.liveness.may_report(now);
        let since =
            if is_shared { (is_voter() && !is_waiting).then_some(0) } else { self.leader_since };
        if let (Some(since), Some(ledger_ms)) = (since, self.clock.stamp()) {
            let changes = self.liveness.changes(
                &self.state,
                slice,
                ledger_ms,
                since.max(self.responsive_since),
                now,
            );
            if !changes.is_empty() {
                self.liveness.on_reported(now);
            }
            let commands = changes
                .into_iter()
                .map(|change| (Subject::Machine(change.machine()), change.into_command()));
            self.submit_all_own(commands.collect(), now, actions);
        }
        self.liveness.forget(&self.state, slice, now);
        if !is_waiting {
            self.liveness.on_checked(slice);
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

    /// Submits this voter's next step in the maintenance of the beacon, until the state records it.
    pub(super) fn update_beacon(&mut self, now: u64, actions: &mut Vec<Action>) {
        let Some(stamp) = self.clock.stamp().filter(|_| self.leader != 0) else { return };
        if let Some(update) = self.beacon_rounds.due_update(&self.state, stamp, now) {
            self.submit_own(Subject::BeaconUpdate, Kind::UpdateBeacon(update), now, actions);
        }
    }

    /// Submits one of this node's own commands: directly on the leader, and otherwise by forwarding
    /// it to the leader.
    fn submit_own(&mut self, subject: Subject, kind: Kind, now: u64, actions: &mut Vec<Action>) {
        self.submit_all_own(vec![(subject, kind)], now, actions);
    }

    fn submit_all_own(
        &mut self,
        commands: Vec<(Subject, Kind)>,
        now: u64,
        actions: &mut Vec<Action>,
    ) {
        let Some(stamp) = self.clock.stamp().filter(|_| self.leader != 0 || self.is_leader())
        else {
            return;
        };
        let commands =
            commands.into_iter().map(|(subject, kind)| (subject, v1::Command { kind: Some(kind) }));
        if self.is_leader() {
            return commands.for_each(|(subject, command)| self.own.queue(subject, command, now));
        }
        for commands in commands
            .map(|(_, command)| command)
            .collect::<Vec<_>>()
            .chunks(COMMANDS_PER_ENVELOPE_MAX)
        {
            let envelope = self.own.seal(commands.to_vec(), stamp);
            match self.relays_and_waits().then(|| PendingEnvelope::of(&envelope)).flatten() {
                Some(envelope) => drop(self.relay_and_wait(NOBODY, envelope, now, actions)),
                None => actions.push(Action::Relay(envelope)),
            }
        }
    }
}
