//! Simulates workers' sessions. A worker has a session with any one coordinator, which relays its
//! reports to the leader. Messages in a session stay in order, and when either side ends the
//! session, the worker connects again.

use super::{Event, Requester, WORKER_TICK_US, WorkerMessage, World};
use crate::sim::{checks::CheckResult, client::waiting, clock::Micros, worker::WorkerAction};
use matrixai_coordinator::{
    core::{self, Reply, ToWorker},
    pending::PendingEnvelope,
    replica::Input,
    wire_assignment, wire_outcome,
};
use matrixai_proto::v1::Envelope;
use matrixai_state::{Task, assignments::BlockTask};

/// The range of the pause before a worker reconnects.
const DIAL_US: (u64, u64) = (200_000, 2_000_000);
/// The time for which the signed envelope of a worker's report remains valid, in milliseconds of
/// ledger time.
const LIFE_MS: u64 = 60_000;
/// The timeout after which one side of a worker's session considers the unresponsive other side
/// gone.
const SESSION_TIMEOUT_US: Micros = 3_000_000;

impl World {
    /// Returns a worker's local time in milliseconds. Workers' clocks are simulated without drift.
    fn worker_ms(&self) -> u64 {
        self.now / 1_000
    }

    pub(super) fn perform_actions(&mut self, worker: usize, actions: Vec<WorkerAction>) {
        for action in actions {
            match action {
                WorkerAction::Later { after_us, number } => {
                    self.after(after_us, Event::WorkerLater { worker, number })
                }
                WorkerAction::Send { id, payload } => self.send_report(worker, id, payload),
            }
        }
    }

    fn send_report(&mut self, worker: usize, id: [u8; 16], payload: Vec<u8>) {
        let open =
            self.workers[worker].session.filter(|(_, session)| self.sessions.contains_key(session));
        let Some((node, session)) = open.filter(|_| !self.lacks_space_for(&payload)) else {
            return;
        };
        let envelope = Envelope {
            cluster_id: self.newest.cluster_id().to_vec(),
            key: self.workers[worker].key.to_vec(),
            method: "commands".to_owned(),
            command_id: id.to_vec(),
            expires_ms: self.newest.now_ms() + LIFE_MS,
            payload,
            signature: vec![0; 64],
        };
        let waiting = waiting(&envelope);
        let delay = self.net.delay();
        self.after(delay, Event::Report { node, worker, session, id, waiting });
    }

    /// Relays a worker's report from the session's coordinator to the leader that it knows.
    pub(super) fn report(
        &mut self,
        node: u64,
        worker: usize,
        session: u64,
        id: [u8; 16],
        waiting: PendingEnvelope,
    ) -> CheckResult {
        let Some(process) = &self.host(node).process else { return Ok(()) };
        let leader = process.leader();
        if leader == 0 || self.net.is_cut(node, leader) {
            self.send_to_worker(session, WorkerMessage::Ack { id, outcomes: Vec::new() });
            return Ok(());
        }
        let delay = self.net.delay();
        let envelopes = vec![(Requester::Worker { worker, session, id }, waiting)];
        self.after(delay, Event::Submit { node: leader, envelopes });
        Ok(())
    }

    /// Acknowledges to a worker the report that its coordinator relayed to the leader.
    pub(super) fn relayed(&mut self, worker: usize, session: u64, id: [u8; 16], reply: &Reply) {
        let outcomes = match reply {
            Reply::Decided { outcomes, .. } => outcomes.iter().map(wire_outcome).collect(),
            Reply::NotLeader
            | Reply::LeadershipLost
            | Reply::Full
            | Reply::Reused
            | Reply::TimedOut
            | Reply::Upgrading => Vec::new(),
        };
        if self.workers[worker].session.is_some_and(|(_, own)| own == session) {
            self.send_to_worker(session, WorkerMessage::Ack { id, outcomes });
        }
    }

    pub(super) fn worker_tick(&mut self, worker: usize) -> CheckResult {
        self.after(WORKER_TICK_US, Event::WorkerTick { worker });
        let now = self.worker_ms();
        let actions = self.workers[worker].tick(now);
        self.perform_actions(worker, actions);
        Ok(())
    }

    pub(super) fn worker_later(&mut self, worker: usize, number: u64) -> CheckResult {
        let now = self.worker_ms();
        let actions = self.workers[worker].later(number, now);
        self.perform_actions(worker, actions);
        Ok(())
    }

    /// Schedules a worker's next connection attempt, superseding any earlier one.
    pub(super) fn dial_after(&mut self, pause: Micros, worker: usize) {
        self.workers[worker].call += 1;
        let call = self.workers[worker].call;
        self.after(pause, Event::Dial { worker, call });
    }

    pub(super) fn dial(&mut self, worker: usize, call: u64) -> CheckResult {
        let caller = &self.workers[worker];
        if !caller.up || caller.session.is_some() || caller.call != call {
            return Ok(());
        }
        if caller.cut_until > self.now {
            self.dial_after(DIAL_US.1, worker);
            return Ok(());
        }
        let present = self.present();
        let node = *self.rng.pick(&present);
        self.next_session += 1;
        let session = self.next_session;
        let holding = self.workers[worker].holding();
        let delay = self.net.delay();
        self.after(delay, Event::Hello { node, session, worker, holding });
        // Try another coordinator if this one does not answer in time.
        self.dial_after(SESSION_TIMEOUT_US, worker);
        Ok(())
    }

    pub(super) fn hello(
        &mut self,
        node: u64,
        session: u64,
        worker: usize,
        holding: Vec<String>,
    ) -> CheckResult {
        if !self.workers[worker].up || self.workers[worker].session.is_some() {
            return Ok(());
        }
        // A worker declares its capacity once, which is refused before its enrolment. Verified jobs
        // would stall on such a machine, and it would not play in disputes.
        let waits = self.has_customers() || self.workers[worker].plays_disputes();
        if waits && self.newest.machine(self.workers[worker].machine).is_none() {
            return Ok(());
        }
        let Some(process) = &self.host(node).process else {
            let pause = self.rng.between(DIAL_US.0, DIAL_US.1);
            self.dial_after(pause, worker);
            return Ok(());
        };
        let ledger_ms = process.view().now_ms();
        self.workers[worker].session = Some((node, session));
        self.sessions.insert(session, (worker, node, self.now));
        self.send_to_worker(session, WorkerMessage::Welcome { ledger_ms });
        self.after(2_000, Event::Measured { node, session });
        let machine = self.workers[worker].machine;
        self.on(node, [Input::Core(core::Event::SessionOpened { session, machine, holding })])
    }

    pub(super) fn measured(&mut self, node: u64, session: u64) -> CheckResult {
        if !self.sessions.contains_key(&session) {
            return Ok(());
        }
        let round_trip_us = self.rng.between(500, 3_000);
        self.on(node, [Input::Core(core::Event::SessionMeasured { session, round_trip_us })])
    }

    pub(super) fn hangup(&mut self, node: u64, session: u64) -> CheckResult {
        self.on(node, [Input::Core(core::Event::SessionClosed { session })])
    }

    /// Sends a message to a session's worker, ordered after all messages already in transit.
    pub(super) fn send_to_worker(&mut self, session: u64, message: WorkerMessage) {
        let delay = self.net.delay();
        let now = self.now;
        let Some((worker, _, last)) = self.sessions.get_mut(&session) else { return };
        *last = (*last + 1).max(now + delay);
        let (worker, at) = (*worker, *last);
        self.after(at - now, Event::WorkerMessage { worker, session, message });
    }

    pub(super) fn deliver_to_worker(
        &mut self,
        worker: usize,
        session: u64,
        message: WorkerMessage,
    ) -> CheckResult {
        if self.workers[worker].session.is_none_or(|(_, own)| own != session) {
            return Ok(());
        }
        let now = self.worker_ms();
        if let WorkerMessage::Message(ToWorker::Assign { assignment, .. }) = &message
            && let Task::Block(BlockTask::Write(header)) = &assignment.task
        {
            let found =
                self.hosts.iter().find_map(|host| host.process.as_ref()?.findings(header.number));
            self.workers[worker].set_findings(found);
        }
        let worker_of = &mut self.workers[worker];
        let actions = match message {
            WorkerMessage::Welcome { ledger_ms } => worker_of.connected(Some(ledger_ms), now),
            WorkerMessage::Message(ToWorker::Assign { assignment, now_ms }) => {
                worker_of.assigned(wire_assignment(*assignment, now_ms), now)
            }
            WorkerMessage::Message(ToWorker::Withdraw(key)) => worker_of.withdrawn(key, now),
            WorkerMessage::Ack { id, outcomes } => worker_of.acked(id, outcomes, now),
            WorkerMessage::End => {
                self.sessions.remove(&session);
                self.lose_session(worker);
                return Ok(());
            }
        };
        self.perform_actions(worker, actions);
        Ok(())
    }

    /// Disconnects a worker from its lost session and schedules a reconnection.
    fn lose_session(&mut self, worker: usize) {
        let now = self.worker_ms();
        self.workers[worker].session = None;
        let actions = self.workers[worker].connected(None, now);
        let pause = self.rng.between(DIAL_US.0, DIAL_US.1);
        self.dial_after(pause, worker);
        self.perform_actions(worker, actions);
    }

    /// Ends all workers' sessions with a coordinator.
    pub(super) fn drop_sessions(&mut self, node: u64) {
        let ended: Vec<(u64, usize)> = self
            .sessions
            .iter()
            .filter(|(_, (_, of, _))| *of == node)
            .map(|(id, (worker, ..))| (*id, *worker))
            .collect();
        for (session, worker) in ended {
            self.sessions.remove(&session);
            self.lose_session(worker);
        }
    }

    /// Kills a worker's process. Its coordinator notices after a timeout.
    pub(super) fn crash_worker(&mut self, worker: usize) {
        if let Some((node, session)) = self.workers[worker].session {
            self.sessions.remove(&session);
            self.after(SESSION_TIMEOUT_US, Event::Hangup { node, session });
        }
        self.workers[worker].crash();
    }

    /// Silently drops a worker's connection, which both ends notice after a timeout. New
    /// connections fail for `lasts` microseconds.
    pub(super) fn cut_worker(&mut self, worker: usize, lasts: Micros) {
        self.workers[worker].cut_until = self.now + lasts;
        let Some((node, session)) = self.workers[worker].session else { return };
        self.sessions.remove(&session);
        self.after(SESSION_TIMEOUT_US, Event::Hangup { node, session });
        self.after(
            SESSION_TIMEOUT_US,
            Event::WorkerMessage { worker, session, message: WorkerMessage::End },
        );
    }

    pub(super) fn restart_worker(&mut self, worker: usize) -> CheckResult {
        if !self.workers[worker].up {
            self.workers[worker].restart();
            self.dial_after(0, worker);
        }
        Ok(())
    }
}
