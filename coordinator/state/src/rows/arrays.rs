//! Stored rows of array jobs, their leases and reports, and machines' capacity for them.

use crate::{
    closing::CloseReason,
    command::{arrays::DependencyCondition, market::PlaceOrder},
    ids::{AccountId, Hash, JobId, MachineId},
    market::query::{Query, preference::Preference},
};
use matrixai_protocol::{
    array::{ArraySpec, Capacity, GangNetwork},
    cron::Cron,
};
use serde::{Deserialize, Serialize};

/// The maximum number of jobs on which an array job can depend.
pub const AFTER_MAX: usize = 64;
/// The number of a job's leases that a machine may fail to finish before it gets no more of them.
pub const FAILURES_MAX: u32 = 3;
/// The number of consecutive failed leases, on any machines, after which an array job fails.
pub const FAILURES_IN_A_ROW_MAX: u32 = 16;

/// The fixed-point shift of speeds, which are measured in tasks per 2²⁰ ms.
pub(crate) const SPEED_SHIFT: u32 = 20;

/// The half-life of the recorded usage of borrowed machines, in ms (one day).
pub(crate) const HALF_LIFE_MS: u64 = 86_400_000;
/// The additional time, in ms (ten minutes), for which cores in use are charged in the fair-share
/// order, so that an account that is using none goes first.
pub(crate) const RUNNING_PENALTY_MS: u64 = 600_000;
pub(crate) const HOUR_MS: u64 = 3_600_000;
/// The number of points per half-life (one every 15 minutes) at which decayed usage is compared
/// with a loan's limit. Usage is zero after `HALVINGS_MAX` half-lives.
pub(crate) const CHECKS_PER_HALF_LIFE: u64 = 96;
pub(crate) const CHECK_INTERVAL_MS: u64 = HALF_LIFE_MS / CHECKS_PER_HALF_LIFE;
pub(crate) const HALVINGS_MAX: u64 = 64;

/// The state of an array job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArrayState {
    /// No machine has leased any of the job's tasks yet.
    Waiting,
    /// At least one of the job's tasks has been leased.
    Running,
    /// Every task is done, and none failed.
    Completed,
    /// Some tasks failed, or the job cannot be run.
    Failed,
    /// The job was cancelled by its owner.
    Cancelled,
    /// The job is the template of a recurring job (`arrays/schedule.rs`).
    Scheduled,
}

impl ArrayState {
    /// Returns the name of this array job state as it appears in API messages.
    pub const fn as_str(self) -> &'static str {
        match self {
            ArrayState::Waiting => "waiting",
            ArrayState::Running => "running",
            ArrayState::Completed => "completed",
            ArrayState::Failed => "failed",
            ArrayState::Cancelled => "cancelled",
            ArrayState::Scheduled => "scheduled",
        }
    }

    /// Returns whether the job is in a final state.
    pub const fn closed(self) -> bool {
        match self {
            ArrayState::Waiting | ArrayState::Running | ArrayState::Scheduled => false,
            ArrayState::Completed | ArrayState::Failed | ArrayState::Cancelled => true,
        }
    }

    /// Returns whether the job has tasks that are to be run.
    pub const fn is_live(self) -> bool {
        match self {
            ArrayState::Waiting | ArrayState::Running => true,
            ArrayState::Completed
            | ArrayState::Failed
            | ArrayState::Cancelled
            | ArrayState::Scheduled => false,
        }
    }
}

/// An array job. Its program is in a separate table, because this row is written with every report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArrayRow {
    /// The job's id.
    pub id: JobId,
    /// The account that submitted the job, and on whose machines it runs.
    pub owner: AccountId,
    /// The job's display name.
    pub name: String,
    /// The number of tasks and their requirements, as submitted.
    pub spec: ArraySpec,
    /// Whether the tasks run a native program, directly or in a container, which a machine's owner
    /// must allow. It is false for WASI programs and built-in workloads.
    pub runs_program: bool,
    /// The query that a machine must satisfy.
    pub query: Query,
    /// The expression by which idle machines are ranked.
    pub prefer: Option<Preference>,
    /// The job's current state.
    pub state: ArrayState,
    /// The reason that the job closed, or `None` while it is open.
    pub closed: Option<CloseReason>,
    /// A sentence for users that explains why the job failed, if it did.
    pub reason: String,
    /// The index of the log entry that submitted the job, which orders jobs of equal priority.
    pub index: u64,
    /// The ledger time of the submission, in ms.
    pub submitted_ms: u64,
    /// The ledger time of the first lease, in ms, or 0 before it.
    pub started_ms: u64,
    /// The ledger time of the close, in ms, or 0 before it.
    pub closed_ms: u64,
    /// The number of the job's pending chunks of tasks, which are neither leased to a machine nor
    /// done.
    pub waiting: u32,
    /// The number of dependencies that must still end before any task is leased.
    pub after: u32,
    /// The required final state of the dependencies.
    pub after_ending: DependencyCondition,
    /// The job on which this job has a per-task dependency, while that job is open.
    pub each_of: Option<JobId>,
    /// The jobs that have a per-task dependency on this job.
    pub(crate) dependents: Vec<JobId>,
    /// Whether the owner has put the job on hold, so that no more tasks start.
    pub held: bool,
    /// Whether late tasks may be duplicated on idle machines (speculative execution).
    pub copies: bool,
    /// Whether tasks may still be appended. The job cannot complete until this is false.
    pub open: bool,
    /// Whether the job may preempt its owner's lower-priority tasks.
    pub urgent: bool,
    /// The number of finished tasks, including failed ones.
    pub done: u64,
    /// The number of failed tasks.
    pub failed: u64,
    /// The claimed total running time of the tasks, in microseconds.
    pub ran_us: u64,
    /// The number of fencing tokens issued so far for the job's leases.
    pub attempts: u32,
    /// The number of the job's leases that have failed since a machine last reported finished
    /// tasks.
    pub failures_in_a_row: u32,
    /// The number of times that a gang has restarted because one of its tasks failed.
    pub restarts: u32,
    /// The ledger time, in ms, at which a gang's task failure is counted, unless one of its
    /// machines is lost first. It is 0 if no task has failed.
    pub failure_due_ms: u64,
    /// The total speed of the machines that currently take part in the job.
    pub speed: u64,
    /// The ledger time at which idle machines reconsider the job for work stealing, in ms.
    pub recheck_ms: u64,
    /// The number of machines that work or have worked on the job.
    pub members: u32,
}

/// The statistics of a machine that works or has worked on an array job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArrayMember {
    /// The number of tasks that the machine has finished.
    pub tasks: u64,
    /// The time for which the machine has had tasks of the job, in ms.
    pub busy_ms: u64,
    /// The ledger time up to which the machine's time on this job has been added to `busy_ms`, in
    /// ms.
    pub counted_ms: u64,
    /// The machine's speed in tasks per 2²⁰ ms, or 0 before its first report.
    pub speed: u64,
    /// Whether the machine's speed is included in the job's total.
    pub counted: bool,
    /// The number of the job's leases that the machine holds.
    pub leases: u32,
    /// The number of leases that the machine failed to finish.
    pub failures: u32,
    /// The number of leases that were lost because the machine or its worker died.
    pub lost: u32,
    /// The number of cores that count against the job owner's loan while the machine holds leases.
    pub(crate) lent: u32,
}

/// A report of a range of chunks, stored under its first chunk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportRow {
    /// The number of consecutive chunks of tasks that the report covers.
    pub count: u32,
    /// The machine that ran the chunks.
    pub machine: MachineId,
    /// The number of tasks in these chunks that failed.
    pub failed: u64,
    /// The Merkle root over the hashes of the chunks' results.
    pub root: Hash,
    /// The artifact with the task records.
    pub records: Option<Hash>,
    /// The ledger time of the report, in ms.
    pub reported_ms: u64,
}

/// A machine's capacity for array jobs, and the leases that it holds in addition to its main one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapacityRow {
    /// The resources that tasks may use.
    pub room: Capacity,
    /// The host name or address at which other machines reach this one. It is empty if unknown.
    pub host: String,
    /// The machine's free memory at the time of the declaration, in bytes.
    pub free_bytes: u64,
    /// The time of the declaration by the machine's own clock, in ms.
    pub(crate) declared_ms: u64,
    /// The machine's leases besides the one in its slot, in order. They keep its cores busy while
    /// the last tasks of that lease finish.
    pub(crate) additional: Vec<(JobId, u32)>,
    /// The number of additional leases that have started. These come first in the list.
    pub(crate) started: u16,
    /// The maximum number of queued leases that have not started. The effective value is at
    /// least 1.
    pub(crate) queued_max: u8,
    /// The spare capacity once all leases have started, or `None` until the machine reports it.
    pub(crate) spare: Option<Box<SpareCapacity>>,
    /// The ledger time at which the machine last finished a lease, in ms.
    pub(crate) finished_ms: u64,
    /// The account under which the machine is indexed: its current user, if it is available and
    /// accepts array jobs.
    pub(crate) user: Option<AccountId>,
    /// Whether the machine is also listed in the index of idle machines.
    pub(crate) idle: bool,
}

/// A job's key in the run queue: its owner, its inverted priority, the log index of its submission,
/// and its id.
pub(crate) type RunQueueKey = (AccountId, u32, u64, JobId);

impl ArrayRow {
    /// Returns the requirements that the job's tasks place on a machine.
    pub const fn requirements(&self) -> TaskRequirements<'_> {
        TaskRequirements {
            job: self.id,
            owner: self.owner,
            runs_program: self.runs_program,
            spec: &self.spec,
            query: &self.query,
        }
    }

    /// Estimates the job's remaining time with its current machines, in ms. Returns 0 if it is
    /// unknown.
    pub fn remaining_ms(&self) -> u64 {
        let tasks =
            if self.state.is_live() { self.spec.tasks.saturating_sub(self.done) } else { 0 };
        expected_ms(tasks, self.speed)
    }

    /// Returns the ledger time, in ms, at which the job expires if it has not completed, or `None`
    /// if it has no deadline.
    pub fn ends_ms(&self) -> Option<u64> {
        let within_ms = u64::from(self.spec.within_s).saturating_mul(1_000);
        (within_ms > 0 && self.state.is_live()).then(|| self.submitted_ms.saturating_add(within_ms))
    }

    /// Returns whether the job's pending tasks may be leased.
    pub const fn may_run(&self) -> bool {
        self.after == 0 && !self.held && self.state.is_live()
    }

    /// Returns the job's key in its owner's run queue.
    pub(crate) fn queue_key(&self) -> RunQueueKey {
        (self.owner, u32::MAX.saturating_sub(self.spec.priority), self.index, self.id)
    }
}

/// One checkpoint of a task, which is a set of files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointRow {
    /// The manifest artifact that lists the files.
    pub manifest: Hash,
    /// The total size of the files, in bytes.
    pub bytes: u64,
    /// The start of the interval of ledger time, in ms, during which the checkpoint directory held
    /// exactly these files.
    pub(crate) from_ms: u64,
    /// The end of that interval, which advances whenever the machine confirms the checkpoint.
    pub until_ms: u64,
    /// The ledger time at which the checkpoint was stored, in ms.
    pub saved_ms: u64,
}

impl CheckpointRow {
    pub(crate) const fn covers(&self, at_ms: u64) -> bool {
        self.from_ms <= at_ms && at_ms <= self.until_ms
    }
}

/// The state of an array lease.
///
/// ```text
/// running ─ another machine is idle → asked ─ unstarted chunks are returned → running, or begun if all had started
/// ```
/// From each of these a lease can move to ending, because its job has closed or its machine has a
/// new user (`arrays/grace.rs`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseState {
    /// The machine is running the lease, and starts more of its tasks as capacity becomes free.
    Running,
    /// The machine has been asked to return the unstarted chunks from `from` onwards.
    Asked {
        /// The first chunk of leased tasks that the machine may give back.
        from: u32,
        /// The machine that gets the first chance to take over the chunks of tasks that are given
        /// back.
        by: MachineId,
    },
    /// The machine was asked to return chunks, and has started all of those that it kept.
    Begun,
    /// The lease is in its grace period: no more tasks start, and running tasks are told to stop.
    Ending {
        /// The first chunk of tasks that was still unreported when the machine was told that its
        /// lease is ending.
        from: u32,
        /// The ledger time at which the lease is taken away, in ms.
        at_ms: u64,
    },
    /// The lease's tasks have stopped, but those of the rest of its gang have not.
    Ended {
        /// The ledger time at which the lease is taken away, in ms.
        at_ms: u64,
    },
}

/// The link between a lease and its speculative copy. The first one to report a chunk wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpeculativeTwin {
    /// The fencing token of another machine's speculative copy of some of this lease's chunks.
    Copy(u32),
    /// The fencing token of the original lease, of which this lease is a speculative copy.
    Original(u32),
}

/// A lease of a range of an array job's chunks to one machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArrayLease {
    /// The machine that holds the lease.
    pub machine: MachineId,
    /// The first chunk that the machine has not reported itself. Later chunks of the range may
    /// already be reported.
    pub first: u32,
    /// The exclusive end of the range of task chunks that the lease covers.
    pub end: u32,
    /// The ledger time by which the lease must be reported, in ms, or 0 if it has no deadline.
    pub deadline_ms: u64,
    /// The ledger time at which the lease was assigned or last reported, in ms.
    pub since_ms: u64,
    /// The ledger time at which the lease is expected to finish, in ms.
    pub expected_ms: u64,
    /// The lease's current state.
    pub state: LeaseState,
    /// The lease that runs some of the same chunks speculatively, if any.
    pub twin: Option<SpeculativeTwin>,
}

impl ArrayLease {
    /// Returns the fencing token of this lease's oldest speculative copy, if it has any.
    pub const fn copy(&self) -> Option<u32> {
        match self.twin {
            Some(SpeculativeTwin::Copy(copy)) => Some(copy),
            Some(SpeculativeTwin::Original(_)) | None => None,
        }
    }

    /// Returns the fencing token of the original lease, if this lease is a speculative copy.
    pub const fn original(&self) -> Option<u32> {
        match self.twin {
            Some(SpeculativeTwin::Original(original)) => Some(original),
            Some(SpeculativeTwin::Copy(_)) | None => None,
        }
    }

    /// Returns the ledger time, in ms, at which the lease is taken away, or `None` if its grace
    /// period has not started.
    pub const fn ends_ms(&self) -> Option<u64> {
        match self.state {
            LeaseState::Ending { at_ms, .. } | LeaseState::Ended { at_ms } => Some(at_ms),
            LeaseState::Running | LeaseState::Asked { .. } | LeaseState::Begun => None,
        }
    }
}

/// A loan: an account's limits on, and usage of, another account's machines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoanRow {
    /// The borrower's fair-share weight. It is 0 if the loan has ended and the borrower is
    /// finishing its running tasks.
    pub weight: u32,
    /// The maximum number of cores that the borrower may use at once; 0 means no limit.
    pub cores_max: u32,
    /// The usage in core hours, as counted by [`LoanRow::used`], above which the borrower may not
    /// start new work; 0 means no limit.
    pub hours_max: u32,
    /// Whether the borrower has accepted the loan of machines.
    pub accepted: bool,
    /// The number of cores that the borrower is using now.
    pub cores: u32,
    /// The sum, over the cores in use, of the ledger time up to which their usage is recorded, in
    /// ms.
    pub(crate) since_ms: u128,
    /// The recorded usage in core milliseconds as of `used_ms`. It decays over time.
    pub(crate) used: u64,
    /// The ledger time at which the borrower's decaying usage total (`used`) was last updated, in
    /// ms.
    pub(crate) used_ms: u64,
}

impl LoanRow {
    /// Returns the borrower's usage in core milliseconds: the recorded usage, halved each day, plus
    /// the unrecorded time of the cores in use.
    pub fn used(&self, now_ms: u64) -> u64 {
        let running =
            u128::from(self.cores).saturating_mul(now_ms.into()).saturating_sub(self.since_ms);
        self.decayed(now_ms).saturating_add(u64::try_from(running).unwrap_or(u64::MAX))
    }

    pub(crate) fn decayed(&self, now_ms: u64) -> u64 {
        decay(self.used, now_ms.saturating_sub(self.used_ms))
    }

    pub(crate) fn add(&mut self, now_ms: u64, core_ms: u64) {
        (self.used, self.used_ms) = (self.decayed(now_ms).saturating_add(core_ms), now_ms);
    }

    /// Returns whether the borrower may take this many additional cores.
    pub(crate) fn allows_more(&self, cores: u32, now_ms: u64) -> bool {
        self.is_within(self.cores.saturating_add(cores)) && self.has_hours(now_ms)
    }

    /// Returns whether the loan is active and allows this many cores in total.
    pub(crate) const fn is_within(&self, cores: u32) -> bool {
        self.accepted && self.weight > 0 && (self.cores_max == 0 || cores <= self.cores_max)
    }

    pub(crate) fn has_hours(&self, now_ms: u64) -> bool {
        self.hours_max == 0 || self.used(now_ms) < u64::from(self.hours_max).saturating_mul(HOUR_MS)
    }

    /// Returns the ledger time, in ms, at which the usage has decayed below the limit, assuming no
    /// further use.
    pub(crate) fn under_limit_ms(&self, now_ms: u64) -> u64 {
        let limit = u64::from(self.hours_max).saturating_mul(HOUR_MS);
        let mut steps = (0..HALVINGS_MAX.saturating_mul(CHECKS_PER_HALF_LIFE))
            .map(|steps| steps.saturating_mul(CHECK_INTERVAL_MS));
        let is_below = |later_ms: &u64| self.decayed(now_ms.saturating_add(*later_ms)) < limit;
        now_ms.saturating_add(
            steps.find(is_below).unwrap_or(HALVINGS_MAX.saturating_mul(HALF_LIFE_MS)),
        )
    }

    /// Returns the borrower's fair-share rank. The account with the smallest rank goes first.
    pub(crate) fn fair_share_rank(&self, now_ms: u64) -> u128 {
        let penalty = u64::from(self.cores).saturating_mul(RUNNING_PENALTY_MS);
        let used = u128::from(self.used(now_ms).saturating_add(penalty)) << 10_u32;
        used.checked_div(self.weight.into()).unwrap_or(u128::MAX)
    }
}

/// Returns what remains of some usage after `since_ms` milliseconds, if it halves each day.
pub(crate) fn decay(used: u64, since_ms: u64) -> u64 {
    let halves = u32::try_from(since_ms.checked_div(HALF_LIFE_MS).unwrap_or(0)).unwrap_or(u32::MAX);
    let used = used.checked_shr(halves).unwrap_or(0);
    // Approximate the exponential decay by interpolating linearly between two whole half-lives.
    let part = u128::from(since_ms.checked_rem(HALF_LIFE_MS).unwrap_or(0));
    let less = u128::from(used)
        .saturating_mul(part)
        .checked_div(u128::from(HALF_LIFE_MS).saturating_mul(2));
    used.saturating_sub(less.and_then(|less| u64::try_from(less).ok()).unwrap_or(0))
}

/// The capacity that a machine's running tasks leave free.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpareCapacity {
    /// The free cores, GPUs and named resources.
    pub(crate) room: Capacity,
    /// The free memory, in bytes.
    pub(crate) memory_bytes: u64,
}

/// A partial report, which covers the finished tasks in a chunk of tasks that is not complete yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartialReportRow {
    /// The machine that made the report.
    pub machine: MachineId,
    /// The number of finished tasks, including failed ones.
    pub tasks: u32,
    /// The number of failed tasks.
    pub failed: u32,
    /// The claimed total running time of the finished tasks, in microseconds.
    pub ran_us: u64,
    /// The hash of the finished tasks' results.
    pub root: Hash,
    /// The artifact with the finished tasks' records.
    pub records: Hash,
    /// The ledger time of the report, in ms.
    pub reported_ms: u64,
}

/// The schedule and run history of a recurring job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleRow {
    /// The cron expression as the user wrote it.
    pub every: String,
    pub(crate) cron: Cron,
    /// The ledger time of the next run, in ms.
    pub next_ms: u64,
    /// The number of runs that have been submitted.
    pub submitted: u64,
    /// The id of the recurring job's most recently submitted run.
    pub last: Option<JobId>,
    /// The number of scheduled runs of the recurring job that were skipped.
    pub skipped: u64,
    /// The reason that the last submission was refused. It is empty if the submission succeeded.
    pub refused: String,
    /// The order for the machines that are rented for each run. Its expiry is relative to the
    /// submission of the template.
    pub(crate) rent: Option<PlaceOrder>,
}

/// The status of a machine on which tasks of an array job have ended, but none has succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrialStatus {
    /// The failures are attributed to the tasks, so the machine is unaffected.
    Tried,
    /// The machine returned failed tasks, but may get more because no other machine can run them.
    Failed,
    /// The machine returned failed tasks, and gets no more of this job.
    Barred,
}

/// The record of a machine on which tasks of an array job have ended, but none has succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialRow {
    /// The consequence for the machine of the job's program having failed on it.
    pub status: TrialStatus,
    /// The worker's description of the last failed task that it returned.
    pub detail: String,
    /// Whether the machine has reported failures that count against the job's tasks.
    pub(crate) counts: bool,
}

/// The machines of a gang that connect to each other before its tasks start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GangMesh {
    /// The network that the gang has asked for.
    pub network: GangNetwork,
    /// The exclusive end of each machine's range of tasks, in ascending order.
    pub ends: Vec<u32>,
}

/// The requirements that a job's tasks place on a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskRequirements<'a> {
    /// The job to which the tasks belong.
    pub job: JobId,
    /// The account on whose machines the tasks run.
    pub owner: AccountId,
    /// Whether the tasks run a native program, directly or in a container, which a machine's owner
    /// must allow. It is false for WASI programs and built-in workloads.
    pub runs_program: bool,
    /// The resources that each task needs.
    pub spec: &'a ArraySpec,
    /// The query that a machine must satisfy.
    pub query: &'a Query,
}

/// Estimates the time, in ms, that a machine of this speed needs for this many tasks. Returns 0 if
/// the speed has not been measured.
pub(crate) fn expected_ms(tasks: u64, speed: u64) -> u64 {
    let ms = u128::from(tasks)
        .checked_shl(SPEED_SHIFT)
        .and_then(|tasks| tasks.checked_div(speed.into()))
        .unwrap_or(0);
    u64::try_from(ms).unwrap_or(u64::MAX)
}

/// A job's key in the run queue of its member: that of the account's queue, with the member after the account.
pub(crate) type MemberQueueKey = (AccountId, super::access::MemberNumber, u32, u64, JobId);
