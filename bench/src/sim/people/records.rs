//! Generates the commands around retired jobs: recalls as a coordinator proposes them, the commands of
//! the jobs' owners that follow, and enough short-lived jobs to fill tiles.

use super::{BUYERS, SimulatedUsers, admins::propose};
use crate::sim::{bootstrap, checks::records::RecordChecker, client::Request};
use matrixai_proto::v1::{self, admin_action::Kind as Action, command::Kind};
use matrixai_state::{
    State,
    ids::{JobId, Key},
    money::MAI,
};

/// The number of jobs in an envelope that only fills the records.
const SHORT_JOBS: usize = 24;

impl SimulatedUsers {
    /// Returns the request that makes everything retire as soon as it can.
    pub fn retire_at_once(now_ms: u64) -> Request {
        let policy = Action::SetRetirement(v1::RetirementPolicy::default());
        let commands = vec![propose(policy, now_ms)];
        Request { patient: true, ..Self::plain(bootstrap::key("admin", 0), commands, now_ms) }
    }

    /// Generates requests around retired jobs, which should arrive in their order.
    pub fn recalling(&mut self, state: &State, records: &RecordChecker) -> Vec<Request> {
        let now_ms = state.now_ms();
        if records.jobs().is_empty() || self.rng.one_in(4) {
            let job = v1::SubmitArray {
                name: "short".to_owned(),
                tasks: 1,
                program: Some(v1::Program::default()),
                held: true,
                within_s: 1,
                ..v1::SubmitArray::default()
            };
            let jobs = vec![Kind::SubmitArray(Box::new(job)); SHORT_JOBS];
            return vec![Self::plain(
                bootstrap::key("buyer", self.rng.below(BUYERS)),
                jobs,
                now_ms,
            )];
        }
        // The oldest jobs are chosen often, so that some are amended more than once.
        let known = if self.rng.one_in(3) { 4 } else { usize::MAX }.min(records.jobs().len());
        let job = *self.rng.pick(&records.jobs()[..known]);
        let voters: Vec<Key> = state.voters().map(|row| row.key).collect();
        let (mut recall, mut signer) = (records.recall(state, job), *self.rng.pick(&voters));
        match self.rng.below(12) {
            0 => recall.records[0].position ^= 1,
            1 => recall.records.clear(),
            2 => signer = bootstrap::key("buyer", 0),
            _ => {}
        }
        let owner = records.summary(job).map(|summary| summary.owner.as_slice());
        let buyers = (0..BUYERS).map(|number| bootstrap::key("buyer", number));
        let mut keys = buyers.chain((0..self.machines).map(|at| bootstrap::key("owner", at)));
        let owner = keys.find(|key| Some(&self.account(key).0[..]) == owner);
        let recall = Self::plain(signer, vec![Kind::Recall(recall)], now_ms);
        let command = owner.map(|key| Self::plain(key, vec![self.naming(job)], now_ms));
        [recall].into_iter().chain(command).collect()
    }

    /// Generates a command with which an owner names a retired job.
    fn naming(&mut self, job: JobId) -> Kind {
        let job = job.0.to_vec();
        let next = v1::SubmitArray {
            name: "next".to_owned(),
            tasks: 1,
            program: Some(v1::Program::default()),
            within_s: 20,
            ..v1::SubmitArray::default()
        };
        let submit = |job| Kind::SubmitArray(Box::new(job));
        match self.rng.below(7) {
            0 | 1 => Kind::DeleteJob(v1::DeleteJob { job }),
            2 => Kind::RenewUrls(v1::RenewUrls { job, signatures: vec![2; 32] }),
            3 => Kind::CancelJob(v1::CancelJob { job }),
            4 => submit(v1::SubmitArray { files_of: vec![job], ..next }),
            5 => submit(v1::SubmitArray { again: job, ..next }),
            _ => submit(v1::SubmitArray { after: vec![job], after_ending: "any".into(), ..next }),
        }
    }

    /// Generates a change of the policy for retirement or of the budgets, which is sometimes invalid.
    /// Customers keep their budgets, because their seeds would otherwise have too few verified jobs.
    pub(super) fn capacity_action(&mut self) -> Action {
        if self.has_customers || self.rng.one_in(2) {
            return Action::SetRetirement(v1::RetirementPolicy {
                after_s: *self.rng.pick(&[0, 0, 5, 600, u32::MAX]),
                count_max: *self.rng.pick(&[0, 4, 40]),
                bytes_max: *self.rng.pick(&[4 << 10, 1 << 20]),
            });
        }
        Action::SetBudgets(v1::Budgets {
            total_state_bytes: *self.rng.pick(&[0, 128 << 10, 1 << 30]),
            account_state_bytes: *self.rng.pick(&[0, 16 << 10, 1 << 20]),
            daily_log_bytes: 0,
            unfunded_state_bytes: *self.rng.pick(&[0, 64 << 10]),
            unfunded_daily_log_bytes: *self.rng.pick(&[0, 8 << 20]),
            funded_balance: MAI.to_string(),
        })
    }
}
