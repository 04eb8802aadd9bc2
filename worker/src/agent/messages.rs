//! The events that the agent receives and the actions that it returns.

use super::{
    outbox::{CommandId, Report, Verdict},
    task::Assignment,
};

/// An input to the worker's decision logic (the agent).
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // Only one event exists at a time, on the stack.
pub enum Event {
    /// A coordinator accepted the session and reported the current ledger time.
    Connected { ledger_ms: u64 },
    /// The worker's session with a coordinator ended.
    Disconnected,
    /// The ledger assigned work to this machine.
    Assigned { assignment: Assignment, ledger_ms: u64 },
    /// The ledger withdrew an assignment.
    Withdrawn { key: String },
    /// A coordinator answered an envelope. `verdicts` is empty if relaying it failed.
    Acked { id: CommandId, verdicts: Vec<Verdict> },
    /// The running task produced a report. `done_e6` is its progress in millionths.
    Produced { report: Report, done_e6: u32 },
    /// The capacity that this machine declares has changed.
    Declared { report: Report },
    /// All tasks of an array lease have started, so another lease may start while they finish.
    Draining { key: String },
    /// The running task ended.
    Finished { key: String, end: TaskEnd },
    /// The result of a journal lookup for a reveal or an opening, or `None` if the journal had no
    /// entry.
    Recalled { key: String, report: Option<Report> },
    /// The worker is shutting down gracefully. Nothing new starts, and only array tasks continue,
    /// having been asked to exit.
    ShuttingDown,
    /// A periodic timer tick.
    Tick,
}

/// The way in which the worker's computation of an assignment ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskEnd {
    /// The task completed, and has already produced all of its reports.
    Done,
    /// The task was cancelled.
    Stopped,
    /// The task failed. `report` notifies the ledger if it needs to know, and `retry` says whether
    /// another attempt may succeed.
    Failed { report: Option<Report>, retry: bool },
}

/// An action that the worker's decision logic (the agent) asks its I/O layer (the shell) to
/// perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Start computing an assignment. A `Finished` event must follow.
    Run(Assignment),
    /// Cancel a running task. A `Finished` event still follows.
    Cancel { key: String },
    /// Answer an assignment that needs no computation, using a secret from the journal if required.
    /// A `Recalled` event must follow.
    Recall(Assignment),
    /// Sign a report and send it under this ID. Delivery is not guaranteed.
    Send { id: CommandId, report: Report },
    /// Remove a report to the ledger from the worker's crash-safe journal.
    Forget { key: String, part: u32 },
    /// Send an assignment's progress to the coordinator, for live displays.
    Progress { key: String, done_e6: u32 },
    /// All array tasks on this machine have been started since ledger time `since_ms`; `now_ms` is
    /// the current ledger time. The shell notifies the coordinators if there is spare capacity for
    /// more tasks.
    AllStarted { since_ms: u64, now_ms: u64 },
    /// No array task is running, and all results are acknowledged or there is no session, so the
    /// graceful shutdown can complete.
    Drained,
    /// Write an entry to the worker's diagnostic log.
    Log(LogEvent),
}

/// An event that is logged for the machine's owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogEvent {
    /// The ledger refused a report.
    Refused { key: String, verdict: Verdict },
    /// The assignment's deadline passed before the work was done.
    DeadlinePassed { key: String },
    /// The worker's journal lacks the secret that is needed to open a commitment to a benchmark
    /// result or a training segment.
    NotInJournal { key: String },
    /// An assignment was ignored because the queue is full.
    QueueFull { key: String },
    /// A report was never acknowledged and was dropped to make space for newer ones.
    ReportDropped { key: String },
}
