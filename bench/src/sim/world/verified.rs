//! Drives the jobs that have seeds of their own: verified jobs, and the training and serving of
//! language models.

use super::{Event, World};
use crate::sim::{
    behaviour::Misbehaviour,
    checks::CheckResult,
    clock::{Micros, START_MS},
    rng::Rng,
    verified::{MACHINES, SeedWorkload},
};
use matrixai_proto::envelope::Signer;
use matrixai_state::{ids::JobId, steps::StepJob};

/// The interval at which customers act, and at which an aggregator completes a segment.
const STEP_US: Micros = 400_000;

impl World {
    pub(super) fn begin_customers(&mut self) {
        self.users.leave_machines_to_customers();
        for (number, worker) in (0..).zip(&mut self.workers) {
            worker.accept_customers(number);
            self.checks.verified.add_machine(worker.machine, number);
        }
        for request in self.users.open_customers(START_MS) {
            self.schedule_request(request, 1_500_000);
        }
        self.after(3_000_000, Event::Customers);
    }

    pub(super) fn step_customers(&mut self) -> CheckResult {
        self.after(STEP_US, Event::Customers);
        let has_models = self.workload == SeedWorkload::LanguageModels;
        if !self.healing && self.newest.trade_count() > 0 {
            if self.rng.one_in(100) {
                self.corrupt_worker(Misbehaviour::sample);
            } else if has_models && self.rng.one_in(80) {
                self.corrupt_worker(Misbehaviour::sample_liar);
            }
        }
        let requests = if has_models {
            self.users.model_requests(&self.newest, self.healing)
        } else {
            self.users.customer_requests(&self.newest, self.healing)
        };
        for (position, request) in (0..).zip(requests) {
            self.schedule_request(request, position * 5_000);
        }
        let state = self.newest.clone();
        for row in state.jobs().filter(|_| has_models) {
            state.step_job(row.id).into_iter().for_each(|view| self.aggregate(row.id, view));
        }
        Ok(())
    }

    fn corrupt_worker(&mut self, sample: fn(&mut Rng) -> Misbehaviour) {
        let worker = &mut self.workers[self.rng.below(MACHINES) as usize];
        worker.set_behaviour(sample(&mut self.rng));
        if worker.behaviour().lies_in_jobs() {
            self.checks.disputes.add_liar(worker.machine);
        }
    }

    /// Advances a step-synchronous job by one segment if its aggregator runs, and has its members
    /// report their progress or the loss of the aggregator.
    fn aggregate(&mut self, job: JobId, view: StepJob) {
        let (now, members) = (self.now, view.members.clone());
        let host = self.host(view.aggregator);
        let is_running = host.process.is_some() && host.stopped_until <= now;
        let signer = Signer::from_seed(host.identity.key_seed).ok().filter(|_| is_running);
        self.aggregator.follow(job, view);
        if let Some(signer) = signer {
            self.aggregator.compute(job, &signer, |machine| {
                let worker = self.workers.iter().find(|worker| worker.machine == machine)?;
                worker.follows_steps().then(|| worker.behaviour())
            });
        }
        for worker in 0..self.workers.len() {
            if members.iter().any(|member| member.machine == self.workers[worker].machine) {
                let aggregator = is_running.then_some(&self.aggregator);
                let actions = self.workers[worker].report_steps(aggregator, now / 1_000);
                self.perform_actions(worker, actions);
            }
        }
    }
}
