//! Array jobs (task arrays), which run one program for every index. Tasks run on the machines that
//! the account may use: its own machines that are not rented out, the machines that it rents, and
//! those that others lend to it (`arrays/loans.rs`). Nothing in this module costs money; payment
//! for a rented machine is handled by its agreement (`agreements.rs`).
//!
//! ```text
//! waiting ─ first tasks are leased → running ─ every chunk is reported → completed, or failed if tasks failed
//! ```
//! A waiting or running job can also be cancelled, or fail because too many of its tasks have
//! failed.
//!
//! # The life cycle of a task
//!
//! 1. **Submitted** (`submit.rs`): the job gets its row, and its tasks are divided into fixed
//!    chunks (`matrixai_protocol::array`). Dependencies between jobs are in `job_dependencies.rs`
//!    and per-task dependencies in `task_dependencies.rs`. Recurring jobs are in `schedule.rs`, and
//!    tasks appended later in `append.rs`.
//! 2. **Offered** (`offering.rs`): idle machines are woken for the job. Each takes the first job in
//!    the run queue (`run_queue.rs`) that fits it (`choice.rs`, `matching.rs`). If no machine is
//!    idle, busy machines return tasks that they have not started (`sharing.rs`) or, for an urgent
//!    job, lower-priority tasks are preempted (`preemption.rs`).
//! 3. **Leased** (`leasing.rs`, `lease.rs`): the machine gets a range of chunks in proportion to
//!    its speed, so that all machines finish together. A machine with spare capacity runs several
//!    jobs at once (`prefetch.rs`, `parallel_leases.rs`). All tasks of a gang are leased together
//!    (`gang.rs`). A job may limit its running tasks (`throttle.rs`). `views.rs` builds the assignment
//!    that is sent to the machine.
//! 4. **Run** by the machine's worker (`worker/src/run/array.rs`). The state records the task's
//!    checkpoints (`checkpoints.rs`) and gives it a grace period before it is stopped (`grace.rs`).
//!    If its program does not work on that machine, the task moves to other machines (`trials.rs`).
//! 5. **Reported** (`reports.rs`): the worker reports whole chunks in any order under the lease's
//!    fencing token, and large chunks also in parts (`partial_reports.rs`). Each chunk counts once.
//!    `remaining.rs` tracks a lease's unreported chunks. They are leased again (`lost_leases.rs`,
//!    `returns.rs`) if the machine stays unreachable (`outages.rs`) or has to return them.
//! 6. **Recorded**: the report's row refers to the artifact with the task records. Machines that
//!    find nothing more to lease steal work from those that will finish last (`stealing.rs`), and
//!    the job closes when its last chunk is reported (`close.rs`).
//!
//! An inference job completes only once a sample of its answers has been checked
//! (`verification.rs`, `verifiers.rs`, `verdicts.rs`). A verified program uses the same checks, in
//! which other machines rerun its tasks (`reruns.rs`, `rerun_verdicts.rs`).

pub(crate) mod append;
pub(crate) mod assignments;
pub(crate) mod authorisations;
pub(crate) mod capacity;
pub(crate) mod checkpoints;
mod choice;
pub(crate) mod close;
mod copies;
pub(crate) mod due;
mod explain;
mod failed_starts;
mod gang;
mod gang_failures;
mod gang_networks;
pub(crate) mod grace;
pub(crate) mod holds;
mod interactive;
pub(crate) mod invariants;
pub(crate) mod job_dependencies;
mod lease;
pub(crate) mod leasing;
pub(crate) mod lending;
pub(crate) mod loans;
pub(crate) mod lost_leases;
mod matching;
pub(crate) mod member_limits;
pub(crate) mod member_shares;
pub(crate) mod offering;
pub(crate) mod outages;
pub(crate) mod parallel_leases;
mod partial_reports;
pub(crate) mod pools;
mod preemption;
pub(crate) mod prefetch;
pub(crate) mod refereed;
mod remaining;
mod renting;
pub(crate) mod reports;
mod rerun_verdicts;
pub(crate) mod reruns;
mod resubmit;
pub(crate) mod returns;
mod run_queue;
mod schedule;
mod sharing;
pub(crate) mod stealing;
pub(crate) mod submit;
pub(crate) mod tables;
mod task_dependencies;
pub(crate) mod tenancy;
mod throttle;
pub(crate) mod trials;
mod unavailable;
pub(crate) mod usage;
mod verdicts;
pub(crate) mod verification;
pub(crate) mod verifiers;
pub(crate) mod views;

pub use crate::rows::arrays::{
    AFTER_MAX, ArrayLease, ArrayMember, ArrayRow, ArrayState, CapacityRow, CheckpointRow,
    FAILURES_IN_A_ROW_MAX, FAILURES_MAX, GangMesh, LeaseState, LoanRow, PartialReportRow,
    ReportRow, ScheduleRow, SpareCapacity, SpeculativeTwin, TaskRequirements, TrialRow,
    TrialStatus,
};
pub use crate::rows::reruns::RerunRow;
pub use crate::rows::verification::{AnswerCheck, CheckVerdict, ProverStanding, VerificationRow};
pub use explain::{CandidateMachine, TaskStatusGroup};
pub use reruns::Comparison;
pub use views::Eligibility;
