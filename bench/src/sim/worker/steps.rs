//! Follows a machine's leases and checks in step-synchronous jobs, whose reports depend on the
//! aggregator's progress.

use crate::sim::{aggregator::Aggregator, behaviour::Misbehaviour};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_protocol::Hash;
use matrixai_worker::agent::{Check, Steps, Task};
use std::collections::BTreeMap;

/// A report of a member.
#[derive(Debug)]
pub(crate) struct StepReport {
    /// The key of the assignment.
    pub(crate) key: String,
    /// The checkpoint that is reported, or `None` for the only report of a check.
    pub(crate) round: Option<u32>,
    pub(crate) command: Kind,
}

/// The running tasks of a member, by the keys of their assignments.
#[derive(Debug, Default)]
pub(crate) struct StepTasks {
    /// The leases, each with the next checkpoint to report.
    leases: BTreeMap<String, (Steps, u32)>,
    checks: BTreeMap<String, Check>,
}

impl StepTasks {
    /// Starts a task if it needs the aggregator, and returns whether it does.
    pub(crate) fn start(&mut self, key: &str, task: &Task) -> bool {
        match task {
            Task::Steps(lease) => {
                let next = lease.round + u32::from(lease.round > 0);
                self.leases.insert(key.to_owned(), (lease.clone(), next));
            }
            Task::Check(check) => _ = self.checks.insert(key.to_owned(), *check),
            _ => return false,
        }
        true
    }

    pub(crate) fn cancel(&mut self, key: &str) {
        self.leases.remove(key);
        self.checks.remove(key);
    }

    pub(crate) fn has_lease(&self) -> bool {
        !self.leases.is_empty()
    }

    /// Returns the reports that have become possible since the last call.
    pub(crate) fn reports(
        &mut self,
        aggregator: &Aggregator,
        member @ (_, behaviour): (&Hash, Misbehaviour),
    ) -> Vec<StepReport> {
        let mut reports = Vec::new();
        for (key, (lease, next)) in self.leases.iter_mut().filter(|_| !behaviour.unresponsive) {
            while let Some(command) = aggregator.checkpoint(member, lease, *next) {
                reports.push(StepReport { key: key.clone(), round: Some(*next), command });
                *next += 1;
            }
        }
        if !behaviour.unresponsive && !behaviour.ignores_checks {
            for (key, check) in std::mem::take(&mut self.checks) {
                let report = |command| StepReport { key, round: None, command };
                reports.extend(aggregator.check(member, &check).map(report));
            }
        }
        reports
    }

    /// Returns the command that reports the loss of the aggregator, if the machine has a lease.
    pub(crate) fn aggregator_lost(&self) -> Option<Kind> {
        let (lease, _) = self.leases.values().next()?;
        let (job, attempt) = (lease.context.job.into(), lease.attempt);
        Some(Kind::AggregatorLost(v1::AggregatorLost { job, attempt }))
    }
}
