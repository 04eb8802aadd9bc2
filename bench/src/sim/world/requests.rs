//! Handles the simulated clients' requests, replies and reads.

use super::{
    BURST_EVERY_US, BURST_REQUESTS, Event, FAULT_PHASE_US, READ_EVERY_US, READERS, Requester,
    START_MS, World,
};
use crate::sim::{
    bootstrap,
    checks::{CheckResult, ensure},
    client::{PendingRead, Request},
    clock::Micros,
    people::{TELLER_START, TELLERS},
};
use matrixai_coordinator::core::Reply;
use matrixai_state::{Outcome, ids::AccountId};

/// The timeout after which a client resends an unanswered request.
const REQUEST_TIMEOUT_US: Micros = 3_000_000;
/// The range of the pause before a refused request is resent, in microseconds.
const RETRY_PAUSE_US: (u64, u64) = (30_000, 300_000);
/// One client message in this many is lost, in each direction.
const LOST_ONE_IN: u64 = 200;
/// One burst in this many also has requests around retired jobs.
const RECALL_ONE_IN: u64 = 16;
/// The time by which a recall precedes the command that needs it.
const RECALL_LEAD_US: Micros = 50_000;

impl World {
    /// Creates a request and schedules it to be sent after a delay.
    pub(super) fn schedule_request(&mut self, request: Request, after: Micros) -> u64 {
        let call = self.logical_time();
        let number = self.clients.submit(request, call);
        self.after(after, Event::Send { requests: vec![number] });
        number
    }

    pub(super) fn burst(&mut self) -> CheckResult {
        if self.now < FAULT_PHASE_US {
            let pause = self.rng.between(BURST_EVERY_US / 2, BURST_EVERY_US * 3 / 2);
            self.after(pause, Event::Burst);
        }
        if !self.all_tellers_watched() {
            return Ok(());
        }
        if self.rng.one_in(RECALL_ONE_IN) {
            let requests = self.users.recalling(&self.newest, &self.checks.records);
            for (position, request) in (0..).zip(requests) {
                self.schedule_request(request, position * RECALL_LEAD_US);
            }
        }
        let mut requests = Vec::new();
        for _ in 0..BURST_REQUESTS {
            let newest = self.clients.newest();
            let request = self.users.next_request(&self.newest, newest);
            let call = self.logical_time();
            requests.push(self.clients.submit(request, call));
        }
        // In half of the bursts, the requests share a connection and arrive together.
        if self.rng.one_in(2) {
            self.after(0, Event::Send { requests });
        } else {
            for request in requests {
                let after = self.rng.below(BURST_EVERY_US);
                self.after(after, Event::Send { requests: vec![request] });
            }
        }
        Ok(())
    }

    pub(super) fn send(&mut self, requests: &[u64]) -> CheckResult {
        let mut envelopes = Vec::new();
        let mut node = 0;
        for request in requests {
            let Some(asked) = self.clients.send(*request, &mut self.checks.linear) else {
                continue;
            };
            node = asked.node;
            let (tries, waiting) = (asked.tries, asked.waiting());
            envelopes.push((Requester::Client(*request), waiting));
            self.after(REQUEST_TIMEOUT_US, Event::RequestTimeout { request: *request, tries });
        }
        if !envelopes.is_empty() && !self.rng.one_in(LOST_ONE_IN) {
            let delay = self.net.delay();
            self.after(delay, Event::Submit { node, envelopes });
        }
        Ok(())
    }

    pub(super) fn on_request_timeout(&mut self, request: u64, tries: u32) -> CheckResult {
        if self.clients.tries(request) == Some(tries) {
            let nodes = self.present();
            self.clients.redirect(request, 0, &nodes);
            self.after(0, Event::Send { requests: vec![request] });
        }
        Ok(())
    }

    pub(super) fn replied(&mut self, requester: Requester, node: u64, reply: Reply) -> CheckResult {
        let request = match requester {
            Requester::Client(request) => request,
            Requester::Worker { worker, session, id } => {
                self.relayed(worker, session, id, &reply);
                return Ok(());
            }
            Requester::Nobody => return Ok(()),
        };
        if self.rng.one_in(LOST_ONE_IN) {
            return Ok(());
        }
        let Reply::Decided { index, outcomes } = reply else {
            self.coverage.reply(&reply);
            if reply == Reply::Reused {
                // Another envelope with the same ID is in flight, so this one was never proposed.
                let outcome = Outcome::Refused(matrixai_state::Refusal::IdReused);
                let answer = self.logical_time();
                self.clients.decided(
                    request,
                    &outcome,
                    answer,
                    (&self.checks.roots, 0),
                    self.minimum,
                    &mut self.checks.linear,
                );
                return Ok(());
            }
            if matches!(reply, Reply::NotLeader | Reply::Full) {
                self.clients.not_proposed(request);
            }
            let nodes = self.present();
            let leader = self.host(node).process.as_ref().map_or(0, |process| process.leader());
            self.clients.redirect(request, leader, &nodes);
            let pause = self.rng.between(RETRY_PAUSE_US.0, RETRY_PAUSE_US.1);
            self.after(pause, Event::Send { requests: vec![request] });
            return Ok(());
        };
        let answer = self.logical_time();
        let Some(outcome) = outcomes.last().cloned() else { return Ok(()) };
        let Some(asked) = self.clients.decided(
            request,
            &outcome,
            answer,
            (&self.checks.roots, index),
            self.minimum,
            &mut self.checks.linear,
        ) else {
            return Ok(());
        };
        self.canary.retain(|canary| *canary != request);
        self.watch_new_teller(asked.id.0, &outcomes);
        self.checks.reads.on_acknowledged(self.now, index);
        self.checks.durable.on_acknowledged(
            &self.checks.roots,
            asked.id.0,
            asked.id.1,
            index,
            &outcomes,
        )
    }

    /// Starts recording a teller's history once its account has been opened and funded.
    fn watch_new_teller(&mut self, key: [u8; 32], outcomes: &[Outcome]) {
        let made = outcomes.len() == 2
            && outcomes.iter().all(|outcome| matches!(outcome, Outcome::Done { .. }));
        if made && (0..TELLERS).any(|at| bootstrap::key("teller", at) == key) {
            let account = self.users.account(&key);
            if !self.checks.linear.watches(&account) {
                self.checks.linear.watch(account, TELLER_START);
            }
        }
    }

    /// Returns whether all tellers' histories are being recorded. Load starts only then, because
    /// earlier transfers would be missing from a history.
    fn all_tellers_watched(&self) -> bool {
        let accounts = (0..TELLERS).map(|at| self.users.account(&bootstrap::key("teller", at)));
        accounts.into_iter().all(|account| self.checks.linear.watches(&account))
    }

    fn watched(&mut self) -> Option<AccountId> {
        let account = self.users.account(&bootstrap::key("teller", self.rng.below(TELLERS)));
        self.checks.linear.watches(&account).then_some(account)
    }

    pub(super) fn begin_read(&mut self) -> CheckResult {
        self.after(READ_EVERY_US, Event::Read);
        let Some(account) = self.watched() else { return Ok(()) };
        let call = self.logical_time();
        let reader = self.rng.below(READERS as u64) as usize;
        let bound_ms =
            if self.rng.one_in(3) { Some(*self.rng.pick(&[100, 1_000, 5_000])) } else { None };
        let read = self.clients.read(PendingRead { account, reader, bound_ms, call, at: self.now });
        let node = self.readers[reader];
        let delay = self.net.delay();
        self.after(delay, Event::View { node, read });
        Ok(())
    }

    pub(super) fn viewed(&mut self, read: u64, seen: Option<(Option<u128>, u64)>) -> CheckResult {
        let answer = self.logical_time();
        if let Some(reading) = self.clients.reading(read) {
            match seen {
                Some((_, index)) => self.checks.reads.read(reading.at, reading.bound_ms, index)?,
                None => {
                    let nodes = self.present();
                    self.readers[reading.reader] = *self.rng.pick(&nodes);
                }
            }
        }
        let linearizable =
            self.clients.reading(read).is_some_and(|reading| reading.bound_ms.is_none());
        let lost = linearizable && matches!(seen, Some((None, _)));
        ensure("acknowledged is durable", !lost, || {
            "a linearizable read did not find an account whose creation was acknowledged".to_owned()
        })?;
        self.clients.complete_read(
            read,
            seen.and_then(|(balance, index)| Some((balance?, index))),
            answer,
            &mut self.checks.linear,
        );
        Ok(())
    }

    /// Sends canary requests, which the recovered cluster must answer before the simulation ends.
    pub(super) fn send_canaries(&mut self) -> CheckResult {
        for _ in 0..BURST_REQUESTS {
            let request = self.users.canary(self.newest.now_ms().max(START_MS));
            let number = self.schedule_request(request, 0);
            self.canary.push(number);
        }
        Ok(())
    }
}
