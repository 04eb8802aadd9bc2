//! The worker's decision logic: a pure state machine that takes events and returns actions. It
//! holds assignments by key, gives the single compute slot to one of them at a time, and resends
//! reports until they are acknowledged.
//!
//! Invariants: at most one task holds the slot, except that an array job's next lease may start
//! while its last tasks finish. Answers to drilling row challenges do not wait for the slot. A
//! finished key is never run again; its reports are resent instead. Nothing is sent without a
//! session. Withdrawn or expired work is stopped. The agent has no access to clocks, disks, the
//! network or signing keys: the shell (`shell.rs`) performs its actions and feeds back the results.

mod messages;
mod outbox;
mod task;
#[cfg(test)]
mod tests;

pub use messages::{Action, Event, LogEvent, TaskEnd};
pub use outbox::{CommandId, FAILED_PART, Report, Verdict};
pub use task::{
    Array, Assignment, BeginRental, BlockWork, Check, CheckAnswer, Checkpoint, Deliver, Dispute,
    Drill, Open, PartialChunk, PublishArtifacts, Reduce, Replay, Rerun, ReturnChunks, Reveal,
    RowChallenge, Steps, Task, TaskPriority, Train, TrainingState,
};

use crate::convert;
use outbox::Outbox;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::RangeBounds,
};

/// The maximum number of assignments held at once, which is also the most keys that a coordinator
/// accepts in a hello message. The ledger normally assigns far fewer. Any excess is ignored until
/// the next reconnect.
const HELD_MAX: usize = 1_024;
/// The maximum number of finished assignment keys that are remembered.
const FINISHED_MAX: usize = 4_096;
/// The maximum time in ms that a drilling commitment waits to be batched with the rest of its set,
/// and that an opening waits for other openings.
const SET_BATCH_MS_MAX: u64 = 5_000;
const OPENING_BATCH_MS_MAX: u64 = 250;
/// The maximum number of row challenges answered concurrently, in addition to the task that holds
/// the compute slot.
const CONCURRENT_ROW_CHALLENGES_MAX: usize = 4;
/// The delay in ms before retrying work that no other machine can do: a reduction whose inputs
/// could not be fetched, or rows that could not be stored.
const RETRY_DELAY_MS: u64 = 1_000;
/// Array leases that finish within this many ms of each other count as a burst of near-instant
/// leases.
const BURST_GAP_MS_MAX: u64 = 1;

#[derive(Debug)]
struct Queued {
    assignment: Assignment,
    /// The local time in ms before which the assignment must not start.
    not_before_ms: u64,
}

#[derive(Debug)]
struct Running {
    assignment: Assignment,
    cancelled: bool,
    draining: bool,
}

impl Running {
    fn has_slot(&self) -> bool {
        self.assignment.task.priority() != TaskPriority::Concurrent
    }
}

/// The worker's pure state machine.
#[derive(Debug)]
pub struct Agent {
    connected: bool,
    /// The most recently observed ledger time minus local time, in ms.
    clock_offset_ms: i64,
    /// The waiting assignments, ordered by priority and then by arrival.
    queue: BTreeMap<(TaskPriority, u64), Queued>,
    /// The position of each waiting assignment, by its key.
    positions: BTreeMap<String, (TaskPriority, u64)>,
    running: Vec<Running>,
    /// A ledger time in ms before which no assignment expires. It avoids scanning hundreds of
    /// assignments on each of thousands of events per second.
    earliest_deadline_ms: u64,
    /// The keys of the reveals, openings and start notifications that are being answered.
    recalling: BTreeSet<String>,
    finished: BTreeSet<String>,
    finished_order: VecDeque<String>,
    outbox: Outbox,
    arrivals: u64,
    /// The local time in ms at which the last array lease completed.
    array_done_ms: Option<u64>,
    /// The local time in ms since which array tasks have been running with none waiting to start.
    all_started_ms: Option<u64>,
    /// Whether a graceful shutdown is in progress and has not yet completed.
    shutting_down: bool,
    /// Whether new assignments may start.
    may_start: bool,
}

impl Agent {
    /// Creates an agent that resumes sending the unacknowledged reports restored from a previous
    /// run.
    pub fn new(machine_key: [u8; 32], restored: Vec<Report>) -> Self {
        let mut agent = Self {
            connected: false,
            clock_offset_ms: 0,
            queue: BTreeMap::new(),
            positions: BTreeMap::new(),
            running: Vec::new(),
            earliest_deadline_ms: 0,
            recalling: BTreeSet::new(),
            finished: BTreeSet::new(),
            finished_order: VecDeque::new(),
            outbox: Outbox::new(machine_key),
            arrivals: 0,
            array_done_ms: None,
            all_started_ms: None,
            shutting_down: false,
            may_start: true,
        };
        for report in restored {
            agent.outbox.add(report, 0);
        }
        agent
    }

    /// Handles an event at the monotonic local time `now` (ms), and returns the actions to perform
    /// in order.
    pub fn on(&mut self, event: Event, now: u64) -> Vec<Action> {
        let mut actions = Vec::new();
        let is_tick = event == Event::Tick;
        match event {
            Event::Connected { ledger_ms } => {
                self.sync_clock(ledger_ms, now);
                self.connected = true;
                self.outbox.make_due(now);
            }
            Event::Disconnected => self.connected = false,
            Event::Assigned { assignment, ledger_ms } => {
                self.sync_clock(ledger_ms, now);
                self.assigned(assignment, now, &mut actions);
            }
            Event::Withdrawn { key } => self.withdrawn(&key, &mut actions),
            Event::Acked { id, verdicts } => self.acked(&id, &verdicts, now, &mut actions),
            Event::Produced { report, done_e6 } => {
                let key = report.key.clone();
                let due_ms = now + if self.drills_follow(&key) { SET_BATCH_MS_MAX } else { 0 };
                self.report(report, due_ms, &mut actions);
                // Skip progress updates during a burst of near-instant leases, because no user
                // could see them.
                if self.connected && !self.in_array_burst(now) {
                    actions.push(Action::Progress { key, done_e6 });
                }
            }
            Event::Declared { report } => self.report(report, now, &mut actions),
            Event::Draining { key } => {
                let drains =
                    self.running.iter_mut().filter(|running| running.assignment.key == key);
                drains.for_each(|running| running.draining = true);
            }
            Event::Finished { key, end } => self.ended(&key, end, now, &mut actions),
            Event::Recalled { key, report } => self.recalled(key, report, now, &mut actions),
            Event::ShuttingDown => {
                (self.shutting_down, self.may_start) = (true, false);
                self.cancel_if(|running| !matches!(running.task, Task::Array(_)), &mut actions);
            }
            Event::Tick => {}
        }
        self.expire(now, &mut actions);
        if self.connected {
            let more = self.in_array_burst(now);
            actions.extend(
                self.outbox
                    .due(now, more)
                    .into_iter()
                    .map(|(id, report)| Action::Send { id, report }),
            );
        }
        if self.may_start {
            self.start_next(now, &mut actions);
        }
        self.update_all_started(now);
        if self.shutting_down && !self.has_pending_array_work() {
            self.shutting_down = false;
            actions.push(Action::Drained);
        }
        if let Some(since) = self.all_started_ms.filter(|_| is_tick && self.connected) {
            actions.push(Action::AllStarted {
                since_ms: self.ledger(since),
                now_ms: self.ledger(now),
            });
        }
        actions
    }

    /// Whether a session with a coordinator is open.
    pub const fn is_connected(&self) -> bool {
        self.connected
    }

    /// Returns the assignment keys to announce to a new session: those held, and those finished but
    /// not yet acknowledged.
    pub fn held_keys(&self) -> Vec<String> {
        let mut keys: BTreeSet<&str> = self.positions.keys().map(String::as_str).collect();
        keys.extend(
            self.running
                .iter()
                .filter(|running| !running.cancelled)
                .map(|r| r.assignment.key.as_str()),
        );
        keys.extend(self.recalling.iter().map(String::as_str));
        for key in self.outbox.keys() {
            // Reports whose keys do not fit are still sent; they are only not announced.
            if keys.len() >= HELD_MAX {
                break;
            }
            keys.insert(key);
        }
        keys.into_iter().take(HELD_MAX).map(str::to_owned).collect()
    }

    fn sync_clock(&mut self, ledger_ms: u64, now: u64) {
        self.clock_offset_ms =
            i64::try_from(ledger_ms).unwrap_or(i64::MAX).saturating_sub_unsigned(now);
    }

    fn assigned(&mut self, mut assignment: Assignment, now: u64, actions: &mut Vec<Action>) {
        let key = &assignment.key;
        if self.finished.contains(key) {
            self.outbox.resend(key, now);
            return;
        }
        let deadline_ms = assignment.deadline_ms;
        if let Some(held) = self.held(key) {
            // The coordinator has sent an assignment that the worker already holds, possibly with a
            // later deadline, or with a key that it lacked.
            (held.deadline_ms, held.encrypted) = (deadline_ms, assignment.encrypted.clone());
            self.track_deadline(deadline_ms);
            return;
        }
        if self.recalling.contains(key) {
            return;
        }
        if self.queue.len() >= HELD_MAX {
            actions.push(Action::Log(LogEvent::QueueFull { key: key.clone() }));
            return;
        }
        // Skip the parts already reported before a restart, or before this lease was withdrawn and
        // reassigned.
        let reported = self.outbox.parts(key);
        let nothing_left = match &mut assignment.task {
            Task::Train(train) => {
                train.virtual_workers.retain(|v| !reported.contains(v));
                train.virtual_workers.is_empty()
            }
            Task::Array(array) => {
                array
                    .reported
                    .extend(self.outbox.reports_for(key).filter_map(convert::completed_chunks));
                array.unreported().is_empty()
            }
            // The lease lasts until it is withdrawn, however many checkpoints have been reported.
            Task::Steps(_) => false,
            _ => !reported.is_empty(),
        };
        if nothing_left || reported.contains(&FAILED_PART) {
            self.outbox.resend(key, now);
            self.finish(assignment.key);
            return;
        }
        match assignment.task.priority() {
            TaskPriority::Immediate => {
                self.recalling.insert(assignment.key.clone());
                actions.push(Action::Recall(assignment));
            }
            priority => {
                self.track_deadline(deadline_ms);
                self.enqueue(priority, assignment, now);
            }
        }
    }

    /// Records a deadline in ledger time for the expiry check. A value of 0 means no deadline.
    fn track_deadline(&mut self, deadline_ms: u64) {
        if deadline_ms != 0 {
            self.earliest_deadline_ms = self.earliest_deadline_ms.min(deadline_ms);
        }
    }

    /// Returns the running or queued assignment with this key.
    fn held(&mut self, key: &str) -> Option<&mut Assignment> {
        let running = self.running.iter_mut().filter(|running| !running.cancelled);
        let running = running.map(|running| &mut running.assignment);
        let queued = self.positions.get(key).and_then(|position| self.queue.get_mut(position));
        let queued = queued.map(|queued| &mut queued.assignment);
        running.chain(queued).find(|assignment| assignment.key == key)
    }

    fn enqueue(&mut self, priority: TaskPriority, assignment: Assignment, not_before_ms: u64) {
        self.arrivals += 1;
        self.positions.insert(assignment.key.clone(), (priority, self.arrivals));
        self.queue.insert((priority, self.arrivals), Queued { assignment, not_before_ms });
    }

    fn withdrawn(&mut self, key: &str, actions: &mut Vec<Action>) {
        if let Some(position) = self.positions.remove(key) {
            self.queue.remove(&position);
        }
        self.cancel_if(|running| running.key == key, actions);
        // Assignments are mostly withdrawn in the order in which they finished, so this search is short.
        if self.finished.remove(key)
            && let Some(at) = self.finished_order.iter().position(|other| other == key)
        {
            self.finished_order.remove(at);
        }
        // Unacknowledged reports are kept, because one of them may be the reason for the
        // withdrawal.
        self.outbox.forget(key);
    }

    /// Whether array tasks are still running, or array reports are unacknowledged while a session
    /// is open.
    fn has_pending_array_work(&self) -> bool {
        let runs = |running: &Running| {
            !running.cancelled && matches!(running.assignment.task, Task::Array(_))
        };
        let waits = || self.outbox.keys().any(|key| key.starts_with(outbox::ARRAY_KEY_PREFIX));
        self.running.iter().any(runs) || self.connected && waits()
    }

    /// Whether `key` is a running drill and more drills are queued, in which case its commitment is
    /// batched with the last one.
    fn drills_follow(&self, key: &str) -> bool {
        let drills = |running: &Running| {
            running.assignment.key == key
                && running.assignment.task.priority() == TaskPriority::Drill
        };
        self.running.iter().any(drills)
            && self.queue.keys().any(|(priority, _)| *priority == TaskPriority::Drill)
    }

    /// Whether an array lease has just completed and another is waiting, in which case their
    /// reports are batched.
    fn in_array_burst(&self, now: u64) -> bool {
        let next = self
            .queue
            .values()
            .map(|queued| &queued.assignment.task)
            .find(|task| task.priority() != TaskPriority::Concurrent);
        matches!(next, Some(Task::Array(_)))
            && self.array_done_ms.is_some_and(|done_ms| now <= done_ms + BURST_GAP_MS_MAX)
    }

    fn cancel_if(&mut self, matches: impl Fn(&Assignment) -> bool, actions: &mut Vec<Action>) {
        for running in self
            .running
            .iter_mut()
            .filter(|running| !running.cancelled && matches(&running.assignment))
        {
            running.cancelled = true;
            actions.push(Action::Cancel { key: running.assignment.key.clone() });
        }
    }

    fn acked(&mut self, id: &CommandId, verdicts: &[Verdict], now: u64, actions: &mut Vec<Action>) {
        for (Report { key, part, .. }, refused) in self.outbox.acked(id, verdicts, now) {
            actions.push(Action::Forget { key: key.clone(), part });
            if let Some(verdict) = refused {
                actions.push(Action::Log(LogEvent::Refused { key, verdict }));
            }
        }
    }

    fn report(&mut self, report: Report, due_ms: u64, actions: &mut Vec<Action>) {
        for lost in self.outbox.add(report, due_ms) {
            actions.push(Action::Forget { key: lost.key.clone(), part: lost.part });
            actions.push(Action::Log(LogEvent::ReportDropped { key: lost.key }));
        }
    }

    fn ended(&mut self, key: &str, end: TaskEnd, now: u64, actions: &mut Vec<Action>) {
        let Some(at) = self.running.iter().position(|running| running.assignment.key == key) else {
            return;
        };
        let running = self.running.swap_remove(at);
        if running.cancelled {
            // Ignore the result of a cancelled task, which was withdrawn or has missed its
            // deadline.
            return;
        }
        if let Task::Array(_) = running.assignment.task {
            self.array_done_ms = Some(now);
        }
        let priority = running.assignment.task.priority();
        match end {
            TaskEnd::Done => self.finish(running.assignment.key),
            TaskEnd::Stopped => {}
            TaskEnd::Failed { retry: true, .. }
                if matches!(priority, TaskPriority::Reduce | TaskPriority::Concurrent) =>
            {
                self.enqueue(priority, running.assignment, now + RETRY_DELAY_MS);
            }
            TaskEnd::Failed { report, .. } => {
                if let Some(report) = report {
                    self.report(report, now, actions);
                }
                self.finish(running.assignment.key);
            }
        }
    }

    fn recalled(
        &mut self,
        key: String,
        report: Option<Report>,
        now: u64,
        actions: &mut Vec<Action>,
    ) {
        if !self.recalling.remove(&key) {
            return;
        }
        match report {
            Some(report) => {
                let held_ms = if outbox::is_batchable(&key) { OPENING_BATCH_MS_MAX } else { 0 };
                self.report(report, now + held_ms, actions);
            }
            None => actions.push(Action::Log(LogEvent::NotInJournal { key: key.clone() })),
        }
        self.finish(key);
    }

    fn finish(&mut self, key: String) {
        if self.finished.insert(key.clone()) {
            self.finished_order.push_back(key);
        }
        while self.finished.len() > FINISHED_MAX {
            let Some(oldest) = self.finished_order.pop_front() else { return };
            self.finished.remove(&oldest);
        }
    }

    /// Converts a local time to ledger time.
    const fn ledger(&self, now: u64) -> u64 {
        now.saturating_add_signed(self.clock_offset_ms)
    }

    /// Tracks the time since which array tasks have been running with none waiting to start.
    fn update_all_started(&mut self, now: u64) {
        let drains = |running: &Running| {
            running.draining && matches!(running.assignment.task, Task::Array(_))
        };
        let mut slot = self.running.iter().filter(|running| running.has_slot()).peekable();
        let nothing_waits =
            self.queue.keys().all(|(priority, _)| *priority == TaskPriority::Concurrent);
        let all = slot.peek().is_some() && nothing_waits && slot.all(drains);
        self.all_started_ms = self.all_started_ms.or(Some(now)).filter(|_| all);
    }

    /// Drops queued assignments and cancels running ones whose deadline has passed.
    fn expire(&mut self, now: u64, actions: &mut Vec<Action>) {
        let ledger = self.ledger(now);
        if ledger <= self.earliest_deadline_ms {
            return;
        }
        let late = |assignment: &Assignment| {
            assignment.deadline_ms != 0 && assignment.deadline_ms < ledger
        };
        self.queue.retain(|_, queued| {
            let late = late(&queued.assignment);
            if late {
                self.positions.remove(&queued.assignment.key);
                actions.push(Action::Log(LogEvent::DeadlinePassed {
                    key: queued.assignment.key.clone(),
                }));
            }
            !late
        });
        for running in
            self.running.iter().filter(|running| !running.cancelled && late(&running.assignment))
        {
            actions.push(Action::Log(LogEvent::DeadlinePassed {
                key: running.assignment.key.clone(),
            }));
        }
        self.cancel_if(late, actions);
        let running = self
            .running
            .iter()
            .filter(|running| !running.cancelled)
            .map(|running| &running.assignment);
        let all = self.queue.values().map(|queued| &queued.assignment).chain(running);
        let deadlines =
            all.map(|assignment| assignment.deadline_ms).filter(|deadline_ms| *deadline_ms != 0);
        self.earliest_deadline_ms = deadlines.min().unwrap_or(u64::MAX);
    }

    fn start_next(&mut self, now: u64, actions: &mut Vec<Action>) {
        // Checks mostly wait for their turn on the cores, and must not keep other tasks from
        // starting.
        let counts = |running: &&Running| {
            !running.has_slot()
                && !matches!(
                    running.assignment.task,
                    Task::Check(_) | Task::CheckAnswer(_) | Task::Rerun(_) | Task::Dispute(_)
                )
        };
        let concurrent = self.running.iter().filter(counts).count();
        for _ in concurrent..CONCURRENT_ROW_CHALLENGES_MAX {
            self.start(now, ..(TaskPriority::Reduce, 0), |_| true, actions);
        }
        let mut slot = self.running.iter().filter(|running| running.has_slot()).peekable();
        let free = slot.peek().is_none();
        if slot.all(|running| running.draining) {
            // Only another array lease may share the cores with an array's last tasks, because
            // other work is timed.
            self.start(
                now,
                (TaskPriority::Reduce, 0)..,
                |task| free || matches!(task, Task::Array(_)),
                actions,
            );
        }
    }

    /// Starts the first queued assignment in this priority range that is due and satisfies `fits`,
    /// if there is one.
    fn start(
        &mut self,
        now: u64,
        priorities: impl RangeBounds<(TaskPriority, u64)>,
        fits: impl Fn(&Task) -> bool,
        actions: &mut Vec<Action>,
    ) {
        let mut waiting = self.queue.range(priorities);
        let next = waiting
            .find(|(_, queued)| queued.not_before_ms <= now && fits(&queued.assignment.task));
        let next = next.map(|(position, _)| *position);
        if let Some(queued) = next.and_then(|position| self.queue.remove(&position)) {
            self.positions.remove(&queued.assignment.key);
            actions.push(Action::Run(queued.assignment.clone()));
            self.running.push(Running {
                assignment: queued.assignment,
                cancelled: false,
                draining: false,
            });
        }
    }
}
