//! Drives the verified jobs of a simulation: the customers' requests and the leader's comparisons.

use super::{Event, Requester, World};
use crate::sim::{
    checks::CheckResult,
    client::waiting,
    clock::{Micros, START_MS},
    verified,
    worker::Misbehaviour,
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::{State, arrays::Comparison};
use prost::Message as _;

/// The interval at which customers act and leaders look for reruns to compare.
const STEP_US: Micros = 400_000;
/// The range of the duration of a comparison.
const COMPARISON_US: (Micros, Micros) = (1_000, 600_000);
/// The time after which a leader repeats a comparison that its state still lists.
const RETRY_US: Micros = 5_000_000;

impl World {
    pub(super) fn begin_verified_jobs(&mut self) {
        self.users.leave_machines_to_customers();
        for (number, worker) in (0..).zip(&mut self.workers) {
            // Machines misbehave only later, because few of them would otherwise be measured in time.
            worker.set_behaviour(Misbehaviour::none());
            worker.accept_verified_jobs(number);
            self.checks.verified.add_machine(worker.machine, number);
        }
        for request in self.users.open_customers(START_MS) {
            self.schedule_request(request, 1_500_000);
        }
        self.after(3_000_000, Event::VerifiedJobs);
    }

    pub(super) fn step_verified_jobs(&mut self) -> CheckResult {
        self.after(STEP_US, Event::VerifiedJobs);
        if !self.healing && self.newest.trade_count() > 0 && self.rng.one_in(100) {
            let worker = self.rng.below(verified::MACHINES) as usize;
            self.workers[worker].set_behaviour(Misbehaviour::sample(&mut self.rng));
        }
        let requests = self.users.customer_requests(&self.newest, self.healing);
        for (position, request) in (0..).zip(requests) {
            self.schedule_request(request, position * 5_000);
        }
        let now = self.now;
        self.comparisons.retain(|_, started| now < *started + RETRY_US);
        for node in self.running() {
            // A deposed leader that does not know it yet also compares, from its outdated view.
            let host = self.host(node);
            let leader =
                host.process.as_ref().filter(|of| of.is_leader() && host.stopped_until <= now);
            let Some(view) = leader.map(|process| process.view().clone()) else { continue };
            for due in view.comparisons() {
                let key = (node, due.job, due.check, due.attempt);
                if *self.comparisons.entry(key).or_insert(now) == now {
                    self.compare(node, &view, &due);
                }
            }
        }
        Ok(())
    }

    fn compare(&mut self, node: u64, view: &State, due: &Comparison) {
        let Some(signer) = view.nodes().find(|row| row.id.0 == node) else { return };
        let Some((finding, fuel)) = verified::compare(view, due) else { return };
        let (job, finding) = (due.job.0.into(), finding.as_str().to_owned());
        let compared =
            v1::RerunCompared { job, check: due.check, attempt: due.attempt, finding, fuel };
        let commands = vec![v1::Command { kind: Some(Kind::RerunCompared(compared)) }];
        let envelope = v1::Envelope {
            cluster_id: view.cluster_id().to_vec(),
            key: signer.key.to_vec(),
            method: "commands".to_owned(),
            command_id: self.rng.word().to_le_bytes().repeat(2),
            expires_ms: view.now_ms() + 60_000,
            payload: v1::Batch { commands, linked: false }.encode_to_vec(),
            signature: vec![0; 64],
        };
        let delay = self.rng.between(COMPARISON_US.0, COMPARISON_US.1);
        let envelopes = vec![(Requester::Nobody, waiting(&envelope))];
        self.after(delay, Event::Submit { node, envelopes });
    }
}
