//! Arrays: one program run for every index on the machines that an account may use: those it owns and nobody rents, those
//! it rents itself, and those that others lend it (`arrays/lending.rs`). What a rented machine earns is its agreement's business (`agreements.rs`); here nothing costs money.
//!
//! ```text
//! waiting ─ a machine took the first tasks → running ─ every block is reported → completed, or failed if tasks did
//! ```
//! and from both to cancelled, or to failed when too many tasks have failed.
//!
//! # The way of a task
//!
//! 1. **Submitted** (`submit.rs`): the array gets its row, and its tasks are cut into blocks once (`matrixai_protocol::array`). What they wait for is in
//!    `job_dependencies.rs` and, task by task, in `task_dependencies.rs`; arrays that come again are in `schedule.rs`, tasks that come later in `append.rs`.
//! 2. **Offered** (`offering.rs`): machines without work are to look at the array. A machine that looks takes the first array in turn (`turns.rs`) that fits it
//!    (`choice.rs`, `seeking.rs`). If none is free, others give back what they have not begun (`sharing.rs`) or, for an urgent array, stop what matters less (`preemption.rs`).
//! 3. **Leased** (`leasing.rs`, `lease.rs`): the machine gets a run of blocks, a part of what waits by its speed, so that all end together; several arrays at a time if it has
//!    room (`ahead.rs`, `parallel_leases.rs`). A gang's tasks are leased all at once (`gang.rs`). What the machine is sent is in `views.rs`.
//! 4. **Run** by its worker (`worker/src/run/array.rs`). Its checkpoints are named here (`checkpoints.rs`), and it hears before the end that it must end (`notice.rs`). If its program does not
//!    work there, the task goes to others (`trials.rs`).
//! 5. **Reported** (`reports.rs`): whole blocks under the lease's fencing number, in whatever order they are done, and large ones in part
//!    (`partial_reports.rs`). Each counts once. What a lease has left is in `remaining.rs`; if its machine stays unreachable (`outages.rs`) or has to give it back, that is leased again (`lost_leases.rs`, `returns.rs`).
//! 6. **Recorded**: the report's row names the artifact with the tasks' records. Machines that find nothing more to lease take over from those
//!    that will take longest (`stealing.rs`), and with the last block the array closes (`close.rs`).

mod absent;
mod again;
pub(crate) mod ahead;
pub(crate) mod append;
pub(crate) mod capacity;
pub(crate) mod checkpoints;
mod choice;
pub(crate) mod close;
pub(crate) mod crews;
pub(crate) mod due;
mod explain;
mod failed_starts;
mod gang;
mod gang_failures;
pub(crate) mod job_dependencies;
mod lease;
pub(crate) mod leasing;
pub(crate) mod lending;
pub(crate) mod lost_leases;
pub(crate) mod notice;
pub(crate) mod offering;
pub(crate) mod outages;
pub(crate) mod parallel_leases;
mod partial_reports;
mod preemption;
mod remaining;
mod renting;
pub(crate) mod reports;
pub(crate) mod returns;
mod schedule;
mod seeking;
mod sharing;
pub(crate) mod stealing;
pub(crate) mod submit;
pub(crate) mod tables;
mod task_dependencies;
pub(crate) mod trials;
mod turns;
pub(crate) mod views;

pub use crate::rows::arrays::{
    AFTER_MAX, ArrayLease, ArrayMember, ArrayRow, ArrayState, CapacityRow, CheckpointRow, FAILURES_IN_A_ROW_MAX,
    FAILURES_MAX, LeaseState, LoanRow, Needs, PartRow, ReportRow, ScheduleRow, Spare, Standing, TrialRow, Twin,
};
pub use explain::{Group, Place};
pub use views::Outlook;
