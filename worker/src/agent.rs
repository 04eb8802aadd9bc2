//! What the worker does next: a pure core of events in and actions out. It holds the assignments by key, gives the one
//! compute slot to one of them at a time, and sends reports until they are acknowledged.
//!
//! The invariants: at most one task has the slot, but for the last tasks of an array, beside which its next lease begins; what a machine is to
//! show of its drilling results waits for no slot; a key that was finished is not run again, its reports are sent again instead;
//! nothing is sent without a session; what is withdrawn or past its deadline stops. Absent: clocks, disks, network,
//! keys. The shell (`shell.rs`) performs the actions and feeds back what came of them.

mod outbox;
mod task;
#[cfg(test)]
mod tests;

pub use outbox::{CommandId, FAILED_PART, Report, Verdict};
pub use task::{
    Array, Assignment, Begin, BlockWork, Checkpoint, Drill, Open, Part, Reduce, Replay, Return, Reveal, Rows, Show,
    State, Task, Train, Turn,
};

use crate::convert;
use outbox::Outbox;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::RangeBounds,
};

/// Most assignments held at a time, and most keys a coordinator takes in a hello; the ledger owes a machine far fewer. More
/// are passed over until the next reconnect.
const HELD_MAX: usize = 1_024;
/// Finished keys that are remembered.
const FINISHED_MAX: usize = 4_096;
/// Longest that a commitment waits for those of its set, and an opening for others, ms.
const SET_HELD_MS_MAX: u64 = 5_000;
const OPENING_HELD_MS_MAX: u64 = 250;
/// Lists of rows that are shown at a time, beside whatever has the slot.
const BESIDE_MAX: usize = 4;
/// Pause before what nobody else can do for this machine is tried again: a reduction whose inputs could not be had, rows that
/// could not be stored.
const AGAIN_MS: u64 = 1_000;
/// Leases of arrays that end so soon after each other, ms, hardly run at all.
const HURRY_MS_MAX: u64 = 1;

/// What happened.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // One lives at a time, on the stack.
pub enum Event {
    /// A coordinator welcomed us and said what ledger time it is.
    Connected { ledger_ms: u64 },
    /// The session ended.
    Disconnected,
    /// Something is owed.
    Assigned { assignment: Assignment, ledger_ms: u64 },
    /// It is not owed any more.
    Withdrawn { key: String },
    /// An envelope was answered; no verdicts when the relay failed.
    Acked { id: CommandId, verdicts: Vec<Verdict> },
    /// The running task made something to report; `done_e6` of it is done now.
    Produced { report: Report, done_e6: u32 },
    /// What this machine takes has changed.
    Declared { report: Report },
    /// Everything of an array's lease has begun: what still runs leaves room for another.
    Draining { key: String },
    /// The running task ended.
    Finished { key: String, end: End },
    /// What the journal held for a reveal or an opening; none when it held nothing.
    Recalled { key: String, report: Option<Report> },
    /// The worker is about to leave: nothing begins any more, and only tasks of arrays go on, which were told to end.
    Leaving,
    /// Time has passed.
    Tick,
}

/// How a task ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    /// Everything it had to report was produced before.
    Done,
    /// It was cancelled.
    Stopped,
    /// It could not be done. The report says so to the ledger, where the ledger wants to know; `retry` when it may help
    /// to try again.
    Failed { report: Option<Report>, retry: bool },
}

/// What is to be done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Start computing; `Finished` must follow.
    Run(Assignment),
    /// Stop it; `Finished` still follows.
    Cancel { key: String },
    /// Answer what needs no computing, with a secret of the journal if it asks for one; `Recalled` must follow.
    Recall(Assignment),
    /// Sign and send under this id. It may get lost.
    Send { id: CommandId, report: Report },
    /// The journal need not keep this report any more.
    Forget { key: String, part: u32 },
    /// For live views.
    Progress { key: String, done_e6: u32 },
    /// Everything of arrays that is here has begun since the first of these ledger times; the second is now, ms. If that leaves room for
    /// more tasks, the coordinators are to know.
    AllBegun { since_ms: u64, now_ms: u64 },
    /// No task of an array runs any more, and what came of them is acknowledged, if anybody listens: the worker may leave, as it wanted to.
    Parted,
    /// For the log.
    Note(Note),
}

/// What the owner may want to read in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Note {
    /// The ledger refused a report.
    Refused { key: String, verdict: Verdict },
    /// The deadline passed before the work was done.
    TooLate { key: String },
    /// The journal has no secret for a reveal or an opening.
    NotInJournal { key: String },
    /// More assignments than are held.
    TooMany { key: String },
    /// A report was never acknowledged and gave way to newer ones.
    Unheard { key: String },
}

#[derive(Debug)]
struct Queued {
    assignment: Assignment,
    /// Own time before which it is not started.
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
        self.assignment.task.turn() != Turn::Beside
    }
}

/// The core.
#[derive(Debug)]
pub struct Agent {
    connected: bool,
    /// Ledger time minus own time, as last heard.
    ahead_ms: i64,
    /// By turn and arrival.
    queue: BTreeMap<(Turn, u64), Queued>,
    running: Vec<Running>,
    /// Ledger time before which no assignment is late, ms: hundreds of them wait at a time, and something happens thousands of times a second.
    none_late_ms: u64,
    /// Reveals, openings and beginnings that are being answered.
    recalling: BTreeSet<String>,
    finished: BTreeSet<String>,
    finished_order: VecDeque<String>,
    outbox: Outbox,
    arrivals: u64,
    /// When the last lease of an array was done, ms.
    array_done_ms: Option<u64>,
    /// Since when nothing of arrays waits to begin while some of them runs, ms.
    all_begun_ms: Option<u64>,
    /// Whether the worker is about to leave, until it may.
    leaving: bool,
    /// Whether anything begins.
    begins: bool,
}

impl Agent {
    /// A core that goes on with the reports of an earlier life.
    pub fn new(machine_key: [u8; 32], restored: Vec<Report>) -> Self {
        let mut agent = Self {
            connected: false,
            ahead_ms: 0,
            queue: BTreeMap::new(),
            running: Vec::new(),
            none_late_ms: 0,
            recalling: BTreeSet::new(),
            finished: BTreeSet::new(),
            finished_order: VecDeque::new(),
            outbox: Outbox::new(machine_key),
            arrivals: 0,
            array_done_ms: None,
            all_begun_ms: None,
            leaving: false,
            begins: true,
        };
        for report in restored {
            agent.outbox.add(report, 0);
        }
        agent
    }

    /// Takes an event at own time `now` (ms, never back) and says what to do, in this order.
    pub fn on(&mut self, event: Event, now: u64) -> Vec<Action> {
        let mut actions = Vec::new();
        let ticks = event == Event::Tick;
        match event {
            Event::Connected { ledger_ms } => {
                self.hear(ledger_ms, now);
                self.connected = true;
                self.outbox.make_due(now);
            }
            Event::Disconnected => self.connected = false,
            Event::Assigned { assignment, ledger_ms } => {
                self.hear(ledger_ms, now);
                self.assigned(assignment, now, &mut actions);
            }
            Event::Withdrawn { key } => self.withdrawn(&key, &mut actions),
            Event::Acked { id, verdicts } => self.acked(&id, &verdicts, now, &mut actions),
            Event::Produced { report, done_e6 } => {
                let key = report.key.clone();
                let due_ms = now + if self.drills_follow(&key) { SET_HELD_MS_MAX } else { 0 };
                self.report(report, due_ms, &mut actions);
                // Nobody could see how far it is.
                if self.connected && !self.arrays_hurry(now) {
                    actions.push(Action::Progress { key, done_e6 });
                }
            }
            Event::Declared { report } => self.report(report, now, &mut actions),
            Event::Draining { key } => {
                let drains = self.running.iter_mut().filter(|running| running.assignment.key == key);
                drains.for_each(|running| running.draining = true);
            }
            Event::Finished { key, end } => self.ended(&key, end, now, &mut actions),
            Event::Recalled { key, report } => self.recalled(key, report, now, &mut actions),
            Event::Leaving => {
                (self.leaving, self.begins) = (true, false);
                self.cancel_if(|running| !matches!(running.task, Task::Array(_)), &mut actions);
            }
            Event::Tick => {}
        }
        self.expire(now, &mut actions);
        if self.connected {
            let more = self.arrays_hurry(now);
            actions.extend(self.outbox.due(now, more).into_iter().map(|(id, report)| Action::Send { id, report }));
        }
        if self.begins {
            self.start_next(now, &mut actions);
        }
        self.see_begun(now);
        if self.leaving && !self.owes_arrays() {
            self.leaving = false;
            actions.push(Action::Parted);
        }
        if let Some(since) = self.all_begun_ms.filter(|_| ticks && self.connected) {
            actions.push(Action::AllBegun { since_ms: self.ledger(since), now_ms: self.ledger(now) });
        }
        actions
    }

    /// Whether a session is open.
    pub const fn is_connected(&self) -> bool {
        self.connected
    }

    /// Keys that a new session is told: what is held, and what is finished but not acknowledged.
    pub fn holding(&self) -> Vec<String> {
        let mut keys: BTreeSet<&str> = self.queue.values().map(|queued| queued.assignment.key.as_str()).collect();
        keys.extend(self.running.iter().filter(|running| !running.cancelled).map(|r| r.assignment.key.as_str()));
        keys.extend(self.recalling.iter().map(String::as_str));
        for key in self.outbox.keys() {
            // What does not fit is reported anyway, only not announced.
            if keys.len() >= HELD_MAX {
                break;
            }
            keys.insert(key);
        }
        keys.into_iter().take(HELD_MAX).map(str::to_owned).collect()
    }

    fn hear(&mut self, ledger_ms: u64, now: u64) {
        self.ahead_ms = i64::try_from(ledger_ms).unwrap_or(i64::MAX).saturating_sub_unsigned(now);
    }

    fn assigned(&mut self, mut assignment: Assignment, now: u64, actions: &mut Vec<Action>) {
        let key = &assignment.key;
        if self.finished.contains(key) {
            self.outbox.revive(key, now);
            return;
        }
        let deadline_ms = assignment.deadline_ms;
        if let Some(held) = self.held(key) {
            // The same work, perhaps with more time for it.
            held.deadline_ms = deadline_ms;
            self.minds(deadline_ms);
            return;
        }
        if self.recalling.contains(key) {
            return;
        }
        if self.queue.len() >= HELD_MAX {
            actions.push(Action::Note(Note::TooMany { key: key.clone() }));
            return;
        }
        // What an earlier life, or an earlier run of a lease that was withdrawn and came back, has reported already.
        let reported = self.outbox.parts(key);
        let nothing_left = match &mut assignment.task {
            Task::Train(train) => {
                train.virtual_workers.retain(|v| !reported.contains(v));
                train.virtual_workers.is_empty()
            }
            Task::Array(array) => {
                array.reported.extend(self.outbox.of(key).filter_map(convert::blocks));
                array.left().is_empty()
            }
            _ => !reported.is_empty(),
        };
        if nothing_left || reported.contains(&FAILED_PART) {
            self.outbox.revive(key, now);
            self.finish(assignment.key);
            return;
        }
        match assignment.task.turn() {
            Turn::AtOnce => {
                self.recalling.insert(assignment.key.clone());
                actions.push(Action::Recall(assignment));
            }
            turn => {
                self.minds(deadline_ms);
                self.enqueue(turn, assignment, now);
            }
        }
    }

    /// Something is late from this ledger time on; 0: it has no deadline.
    fn minds(&mut self, deadline_ms: u64) {
        if deadline_ms != 0 {
            self.none_late_ms = self.none_late_ms.min(deadline_ms);
        }
    }

    /// The assignment of this key that runs or waits for its turn.
    fn held(&mut self, key: &str) -> Option<&mut Assignment> {
        let running = self.running.iter_mut().filter(|running| !running.cancelled);
        let running = running.map(|running| &mut running.assignment);
        let queued = self.queue.values_mut().map(|queued| &mut queued.assignment);
        running.chain(queued).find(|assignment| assignment.key == key)
    }

    fn enqueue(&mut self, turn: Turn, assignment: Assignment, not_before_ms: u64) {
        self.arrivals += 1;
        self.queue.insert((turn, self.arrivals), Queued { assignment, not_before_ms });
    }

    fn withdrawn(&mut self, key: &str, actions: &mut Vec<Action>) {
        self.queue.retain(|_, queued| queued.assignment.key != key);
        self.cancel_if(|running| running.key == key, actions);
        if self.finished.remove(key) {
            self.finished_order.retain(|other| other != key);
        }
        // What waits for its acknowledgement stays: it may be why the assignment is not owed any more.
        self.outbox.forget(key);
    }

    /// Whether tasks of arrays run, or what came of some is not acknowledged, and could be.
    fn owes_arrays(&self) -> bool {
        let runs = |running: &Running| !running.cancelled && matches!(running.assignment.task, Task::Array(_));
        let waits = || self.outbox.keys().any(|key| key.starts_with(outbox::ARRAY));
        self.running.iter().any(runs) || self.connected && waits()
    }

    /// Whether a drill was computed whose set goes on: its commitment goes with the last one.
    fn drills_follow(&self, key: &str) -> bool {
        let drills = |running: &Running| running.assignment.key == key && running.assignment.task.turn() == Turn::Drill;
        self.running.iter().any(drills) && self.queue.keys().any(|(turn, _)| *turn == Turn::Drill)
    }

    /// Whether a lease of an array was done a moment ago and another one waits: their reports go together.
    fn arrays_hurry(&self, now: u64) -> bool {
        let next = self.queue.values().map(|queued| &queued.assignment.task).find(|task| task.turn() != Turn::Beside);
        matches!(next, Some(Task::Array(_))) && self.array_done_ms.is_some_and(|done_ms| now <= done_ms + HURRY_MS_MAX)
    }

    fn cancel_if(&mut self, matches: impl Fn(&Assignment) -> bool, actions: &mut Vec<Action>) {
        for running in self.running.iter_mut().filter(|running| !running.cancelled && matches(&running.assignment)) {
            running.cancelled = true;
            actions.push(Action::Cancel { key: running.assignment.key.clone() });
        }
    }

    fn acked(&mut self, id: &CommandId, verdicts: &[Verdict], now: u64, actions: &mut Vec<Action>) {
        for (Report { key, part, .. }, refused) in self.outbox.acked(id, verdicts, now) {
            actions.push(Action::Forget { key: key.clone(), part });
            if let Some(verdict) = refused {
                actions.push(Action::Note(Note::Refused { key, verdict }));
            }
        }
    }

    fn report(&mut self, report: Report, due_ms: u64, actions: &mut Vec<Action>) {
        for lost in self.outbox.add(report, due_ms) {
            actions.push(Action::Forget { key: lost.key.clone(), part: lost.part });
            actions.push(Action::Note(Note::Unheard { key: lost.key }));
        }
    }

    fn ended(&mut self, key: &str, end: End, now: u64, actions: &mut Vec<Action>) {
        let Some(at) = self.running.iter().position(|running| running.assignment.key == key) else { return };
        let running = self.running.swap_remove(at);
        if running.cancelled {
            // Whatever it made in its last moment was withdrawn or is too late.
            return;
        }
        if let Task::Array(_) = running.assignment.task {
            self.array_done_ms = Some(now);
        }
        let turn = running.assignment.task.turn();
        match end {
            End::Done => self.finish(running.assignment.key),
            End::Stopped => {}
            End::Failed { retry: true, .. } if matches!(turn, Turn::Reduce | Turn::Beside) => {
                self.enqueue(turn, running.assignment, now + AGAIN_MS);
            }
            End::Failed { report, .. } => {
                if let Some(report) = report {
                    self.report(report, now, actions);
                }
                self.finish(running.assignment.key);
            }
        }
    }

    fn recalled(&mut self, key: String, report: Option<Report>, now: u64, actions: &mut Vec<Action>) {
        if !self.recalling.remove(&key) {
            return;
        }
        match report {
            Some(report) => {
                let held_ms = if outbox::goes_along(&key) { OPENING_HELD_MS_MAX } else { 0 };
                self.report(report, now + held_ms, actions);
            }
            None => actions.push(Action::Note(Note::NotInJournal { key: key.clone() })),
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

    /// Ledger time at this own time.
    const fn ledger(&self, now: u64) -> u64 {
        now.saturating_add_signed(self.ahead_ms)
    }

    /// Notes since when nothing waits to begin while tasks of arrays run.
    fn see_begun(&mut self, now: u64) {
        let drains = |running: &Running| running.draining && matches!(running.assignment.task, Task::Array(_));
        let mut slot = self.running.iter().filter(|running| running.has_slot()).peekable();
        let nothing_waits = self.queue.keys().all(|(turn, _)| *turn == Turn::Beside);
        let all = slot.peek().is_some() && nothing_waits && slot.all(drains);
        self.all_begun_ms = self.all_begun_ms.or(Some(now)).filter(|_| all);
    }

    /// Drops what cannot be reported in time any more.
    fn expire(&mut self, now: u64, actions: &mut Vec<Action>) {
        let ledger = self.ledger(now);
        if ledger <= self.none_late_ms {
            return;
        }
        let late = |assignment: &Assignment| assignment.deadline_ms != 0 && assignment.deadline_ms < ledger;
        self.queue.retain(|_, queued| {
            let late = late(&queued.assignment);
            if late {
                actions.push(Action::Note(Note::TooLate { key: queued.assignment.key.clone() }));
            }
            !late
        });
        for running in self.running.iter().filter(|running| !running.cancelled && late(&running.assignment)) {
            actions.push(Action::Note(Note::TooLate { key: running.assignment.key.clone() }));
        }
        self.cancel_if(late, actions);
        let running = self.running.iter().filter(|running| !running.cancelled).map(|running| &running.assignment);
        let all = self.queue.values().map(|queued| &queued.assignment).chain(running);
        let deadlines = all.map(|assignment| assignment.deadline_ms).filter(|deadline_ms| *deadline_ms != 0);
        self.none_late_ms = deadlines.min().unwrap_or(u64::MAX);
    }

    fn start_next(&mut self, now: u64, actions: &mut Vec<Action>) {
        let beside = self.running.iter().filter(|running| !running.has_slot()).count();
        for _ in beside..BESIDE_MAX {
            self.start(now, ..(Turn::Reduce, 0), |_| true, actions);
        }
        let mut slot = self.running.iter().filter(|running| running.has_slot()).peekable();
        let free = slot.peek().is_none();
        if slot.all(|running| running.draining) {
            // Beside the last tasks of an array nothing is measured, and only arrays share the cores.
            self.start(now, (Turn::Reduce, 0).., |task| free || matches!(task, Task::Array(_)), actions);
        }
    }

    /// Starts the first of these turns that may begin now and fits, if one does.
    fn start(
        &mut self,
        now: u64,
        turns: impl RangeBounds<(Turn, u64)>,
        fits: impl Fn(&Task) -> bool,
        actions: &mut Vec<Action>,
    ) {
        let mut waiting = self.queue.range(turns);
        let next = waiting.find(|(_, queued)| queued.not_before_ms <= now && fits(&queued.assignment.task));
        let next = next.map(|(place, _)| *place);
        if let Some(queued) = next.and_then(|place| self.queue.remove(&place)) {
            actions.push(Action::Run(queued.assignment.clone()));
            self.running.push(Running { assignment: queued.assignment, cancelled: false, draining: false });
        }
    }
}
